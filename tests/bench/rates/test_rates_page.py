"""The survey's table of rates is what its script derives and measures."""

import runpy
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SCRIPT = runpy.run_path(
    str(Path(__file__).resolve().parents[3] / "docs" / "scripts/survey_rates.py")
)


def test_the_page_of_the_table_is_current():
    assert SCRIPT["page"]() == SCRIPT["PAGE"].read_text("utf-8")
