"""The survey's table of rates says what the prover derives."""

import runpy
from pathlib import Path

import pytest

from tests.sampling import FULL

pytestmark = pytest.mark.slow

SCRIPT = runpy.run_path(
    str(Path(__file__).resolve().parents[3] / "docs" / "scripts/survey_rates.py")
)
TABLES = SCRIPT["PROVER_PAGE"].read_text("utf-8")
SMOOTH, IN_MU, ONE_MU = SCRIPT["HEADINGS"]
QUICK = {("ef21", SMOOTH), ("qsgd", SMOOTH), ("d2", ONE_MU), ("sgd", IN_MU)}


def written_row(name, classes):
    section = TABLES.partition(SCRIPT["HEADINGS"][classes])[2]
    return next(line for line in section.splitlines() if line.startswith(f"| `{name}` |"))


def test_the_page_of_the_table_is_current():
    assert SCRIPT["page"]() == SCRIPT["PAGE"].read_text("utf-8")


def test_the_reference_has_the_script_s_text_and_a_row_for_each_rule():
    assert SCRIPT["prover_page"](written_row) == TABLES


@pytest.mark.parametrize(
    ("name", "classes"),
    [
        (name, classes)
        for classes in SCRIPT["HEADINGS"]
        for name in SCRIPT["RULES"]
        if FULL or (name, classes) in QUICK
    ],
)
def test_a_row_is_current(name, classes):
    assert SCRIPT["row"](name, classes) == written_row(name, classes)


def test_classes_with_different_orders_share_no_row():
    def cells_of(name, losses):
        return SCRIPT["RuleCells"]((losses, "any", "any"), ("1", ""))

    with pytest.raises(ValueError, match="different results"):
        SCRIPT["row"]("sgd", SMOOTH, cells_of)
