"""Every named variant and every law is described, and the default rows are in family order."""

import pickle
from itertools import groupby, product

import pytest

from bench.harness.families import DESCRIPTIONS, FAMILIES, family_of
from bench.harness.variants import NAMED_VARIANTS
from bench.laws.section import LAW_DESCRIPTIONS
from bench.output.numbers import compact
from bench.predictions.tables import default_specs
from bench.report.pictures import MIN_PLOTS_TO_SHARE, Axes, PlotLine, panel, with_renderer
from theory.curves.laws import LAWS


def test_all_names_have_a_description_that_fits_on_a_line():
    assert (DESCRIPTIONS.keys(), LAW_DESCRIPTIONS.keys()) == (NAMED_VARIANTS.keys(), LAWS.keys())
    assert max(map(len, [*DESCRIPTIONS.values(), *LAW_DESCRIPTIONS.values()])) <= 98


@pytest.mark.parametrize(("linear", "quick"), [*product((True, False), repeat=2)])
def test_each_family_of_a_default_table_is_printed_once(linear, quick):
    variants = (spec.parsed for spec in default_specs(linear, quick))
    families = [family_of(str(v.sync), str(v.architecture), str(v.channel)) for v in variants]
    assert [name for name, _ in groupby(families)] == [f for f in FAMILIES if f in families]


def test_short_numbers_keep_their_leading_zero():
    assert [*map(compact, (0.3, 0.0044, 30, 2e-5))] == ["0.3", "0.0044", "30", "2e-5"]


def test_a_renderer_gets_picklable_plots_which_return_to_their_places():
    def build_page():
        line = PlotLine("", [1, 2], [1, 2], "blue")
        numbers = range(MIN_PLOTS_TO_SHARE)
        return " ".join(panel([line], Axes("x", "y"), f"plot-{number}") for number in numbers)

    def renderer(drawings):
        return [drawing.args[2] for drawing in pickle.loads(pickle.dumps(drawings))]

    expected = [f"plot-{number}" for number in range(MIN_PLOTS_TO_SHARE)]
    assert with_renderer(build_page, renderer).split() == expected
