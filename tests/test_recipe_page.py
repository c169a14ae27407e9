"""The stored results behind the page of recipes are those of today's recipes."""

import csv
import runpy
from dataclasses import replace
from pathlib import Path

import pytest

from mpiddl.recipes import recipes

pytestmark = pytest.mark.slow

pytest.importorskip("matplotlib")


@pytest.fixture(scope="module")
def script():
    folder = Path(__file__).parents[1] / "docs/scripts"
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        return runpy.run_path(str(folder / "recipe_page.py"))


def test_every_recipe_was_measured_with_its_present_parts(script):
    lines = script["RESULTS"].read_text().splitlines()
    for name in recipes:
        (line,) = (line for line in lines if line.startswith(f"{name},iid,"))
        without_optimizer, _, _ = str(recipes[name]()).rpartition(" / ")
        assert without_optimizer in next(csv.reader([line]))[2]


def test_exactly_the_rows_that_fail_have_a_reason(script):
    rows = script["read_rows"]()
    dense = rows["s_sgd"]
    assert {text for text, row in rows.items() if not row.passes(dense)} == set(script["REASONS"])

    unexplained = replace(rows[script["CONTROL"]], text="fedavg")
    with pytest.raises(KeyError):
        script["table"]([unexplained], dense)
