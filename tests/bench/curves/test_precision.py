"""A compressor that NumPy cannot vectorise gets a precise error, or else shows its interval."""

import re
from io import StringIO

import pytest
from rich.console import Console

from bench.curves.short_terminal import ShortRowPrinter
from bench.curves.terminal import RowPrinter
from bench.output.printer import Printer
from bench.predictions.adapters import ExternalCompressor
from bench.predictions.checks import Status
from tests.bench.curves.test_invariance import judged, raw_data

pytestmark = pytest.mark.slow
BUILT_IN = "bsp / allreduce / ef+topk:0.5"
ONE_AT_A_TIME = (
    "bsp / allreduce / ef+topk:0.5*bf16"  # the same but for rounding, as a plugin is run
)
IN_SIMULATOR = "bsp / allreduce:reduce=sum / fp16"  # it has no NumPy reference


@pytest.fixture(autouse=True)
def fewer_runs(monkeypatch):
    monkeypatch.setattr("bench.predictions.study.MAX_RUNS", 1024)


def printed(printer_class, rows):
    console = Console(file=StringIO(), width=100)
    printer = printer_class(Printer(console))
    printer.start_table(rows[0])
    for row in rows:
        printer.row(row)
    return console.file.getvalue()


@pytest.mark.parametrize("grid", [None, (0.02, 0.05, 0.1)])
def test_the_error_is_that_of_the_equal_built_in(grid):
    rows = built_in, copy = judged(raw_data(loss="logistic"), BUILT_IN, ONE_AT_A_TIME, grid=grid)
    assert copy.plan.algorithm.uplink.custom_compressor
    assert copy.record["gap_over_bsp"] == pytest.approx(built_in.record["gap_over_bsp"], rel=0.02)
    assert copy.gap.high < 1.07 * copy.gap.value
    assert not re.search(r"~|\btie\b", printed(RowPrinter, rows))


@pytest.mark.parametrize("variant", [ONE_AT_A_TIME, IN_SIMULATOR])
def test_too_few_runs_show_their_interval_and_their_ties(variant, monkeypatch):
    monkeypatch.setattr("bench.predictions.study.MAX_CALLS", 2000)
    rough, precise = judged(raw_data(loss="logistic"), variant, "bsp")
    assert 3 < rough.record["runs"] < 64
    assert rough.record["predicted_gap"] is None  # it would take more calls than the runs

    for printer in RowPrinter, ShortRowPrinter:
        text = printed(printer, [rough, precise])
        assert f"~{rough.record['gap_over_bsp']:.2f}" in text
        (limits,) = re.findall(r"([\d.]+) to ([\d.]+) times", text)
        expected = rough.gap.low / precise.gap.value, rough.gap.high / precise.gap.value
        assert [*map(float, limits)] == pytest.approx(expected, abs=0.006)
        assert re.search(rf"tie.*{re.escape(rough.name)}", text)


@pytest.mark.parametrize("variant", [ONE_AT_A_TIME, "bsp / allreduce / randk:0.5*bf16"])
def test_the_curve_is_predicted_by_calling_the_compressor(variant):
    (row,) = judged(raw_data(loss="logistic"), variant)
    assert row.plan.algorithm.uplink.is_opaque
    assert row.checks["prediction"].status is Status.PASSED
    assert row.record["predicted_gap"] == pytest.approx(row.gap.value, rel=0.1)


def test_a_compressor_that_changes_over_the_rounds_gets_no_curve_and_no_failure(monkeypatch):
    def weaker_later(self, v, stream, sender, seq, run):
        return v if seq < 2 else v / 2

    monkeypatch.setattr(ExternalCompressor, "compress", weaker_later)
    (row,) = judged(raw_data(loss="logistic"), "bsp / allreduce / topk:0.5*bf16")
    assert row.record["predicted_gap"] is None
    assert row.checks["prediction"].status is Status.NOT_APPLICABLE
