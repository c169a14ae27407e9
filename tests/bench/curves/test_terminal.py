"""The output of the default run explains its own columns and verdicts."""

from dataclasses import replace
from io import StringIO
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from rich.console import Console

from bench.curves.terminal import RowPrinter
from bench.output.printer import Printer
from bench.perfmodel.cluster import NETWORKS
from bench.predictions.convergence import limit_at_largest_error
from bench.predictions.tables import LINEAR_ROWS
from mpiddl import stragglers
from tests.bench.tables import table_of


@pytest.fixture
def console():
    return Console(file=StringIO(), width=100, force_terminal=False)


@pytest.mark.parametrize(
    ("model", "ending"),
    [
        ("slow:1,factor=5", "takes 2 s on average, and 5 s on a step's slowest worker"),
        ("constant:1", "a gradient takes 1 s"),
        ("constant:0", "a gradient takes 0 s"),
    ],
)
def test_slow_workers_are_described_only_if_there_are_any(console, model, ending):
    table = replace(table_of(ranks=4), compute_times=stragglers.parse(model, 0))
    RowPrinter(Printer(console)).legend(
        [SimpleNamespace(table=table, record={"method": None})], NETWORKS["10gbe"]
    )
    assert console.file.getvalue().splitlines()[-1].endswith(ending)


def test_each_table_names_the_type_behind_its_bytes(console):
    printer = RowPrinter(Printer(console))
    for dtype in ("float64", "float32"):
        printer.heading(replace(table_of("iso"), options={"dtype": dtype}, _problems={}), None)
        assert f"this model is in {dtype}" in console.file.getvalue()


@pytest.mark.parametrize(("expected", "limit"), [([11, 1], 0.05), ([10.5, 1.2], 0.35)])
def test_the_limit_is_that_of_the_point_with_the_largest_relative_error(expected, limit):
    gaps = np.array([[10, 0.9], [10, 1.1]])  # with the standard errors 0 and 0.1
    study = SimpleNamespace(gaps=gaps, tolerance=0.05, loss_unit=1.0)
    assert limit_at_largest_error(study, np.array(expected)) == pytest.approx(limit)


def test_the_picture_in_the_manual_has_every_row():
    image = pytest.importorskip("PIL.Image")
    with image.open(Path(__file__).parents[3] / "docs/images/curves.png") as picture:
        drawn = picture.info.get("Rows", "").split()
    assert set(drawn) == set(LINEAR_ROWS.split()), "redraw it with docs/scripts/figures.py"
