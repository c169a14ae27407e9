"""A variant is called what the table of rates calls its method, wherever it is shown."""

from itertools import product

import pytest

from bench.harness.families import OWN_NAMES, method_title
from bench.harness.variants import NAMED_VARIANTS, parse_spec
from bench.output.schema import LOSSES
from bench.predictions.table_rows import table_row
from bench.predictions.tables import LINEAR_ROWS, NEURAL_ROWS, default_specs
from bench.rates.methods import METHODS
from mpiddl_extras.claims.names import method_named
from mpiddl_extras.claims.show import main as show
from mpiddl_extras.rules.runs.lookup.matching import described_algorithm
from theory.rates.cells import order_of_cell

pytestmark = pytest.mark.slow


def row_of(text):
    return table_row(described_algorithm(parse_spec(text).parsed, workers=8))


@pytest.mark.parametrize("method", METHODS, ids=lambda method: method.name)
def test_the_variants_that_measure_a_row_belong_to_it(method):
    for text in filter(None, (method.leading, method.added)):
        assert row_of(text) == method.name.removesuffix(", IID data")


@pytest.mark.parametrize(
    "text",
    [
        "ps-2-top-k",
        "rand-k",
        "easgd-4",
        "sgp",
        "ps-2-backup",
        "asp-qsgd",
        "bsp / allreduce:reduce=scatter / ef+sign",
        "bsp / allreduce / identity / whole / momentum:0.1",
        "local:4 / gossip:ring,gamma=0.1 / diff+topk:0.5",
    ],
)
def test_a_variant_that_no_theorem_of_the_table_covers_has_no_row(text):
    assert row_of(text) is None


def test_every_default_row_has_a_name_on_which_claims_agree():
    names = {*LINEAR_ROWS.split(), *NEURAL_ROWS.split()}
    assert names >= OWN_NAMES.keys()
    for name in LINEAR_ROWS.split():
        row = row_of(name)
        assert method_title(name, row)
        if row:
            assert method_named(NAMED_VARIANTS[name]).subject.name == row
    assert method_title("fedavg-4", row_of("fedavg-4")) == "Federated averaging (Local SGD)"


def test_each_of_the_twelve_cells_has_a_default_row():
    variants = [spec.parsed for spec in default_specs(linear=True, quick=False)]
    cells = {(variant.sync.name, variant.architecture.name) for variant in variants}
    assert cells >= {*product(("bsp", "local", "ssp", "asp"), ("allreduce", "ps", "gossip"))}


@pytest.mark.parametrize("method", METHODS, ids=lambda method: method.name)
def test_show_prints_the_theorems_of_a_row(method, capsys):
    assert show([method.name]) == 0
    words = capsys.readouterr().out.replace(",", " ").split()
    for losses in LOSSES:
        assert order_of_cell(method.name, losses).theorem in words


@pytest.mark.parametrize(
    ("name", "method"),
    [("local_sgd", "Local SGD"), ("recipe:fedavg", "Local SGD"), ("bsp / gossip:ring", "Gossip")],
)
def test_show_names_the_method_of_a_variant(name, method, capsys):
    assert show([name]) == 0
    assert capsys.readouterr().out.split(";")[0].split(maxsplit=1) == ["method", method]
