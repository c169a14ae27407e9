"""Without --verbose a row takes one line, and nothing that fails is hidden."""

from dataclasses import replace
from io import StringIO
from math import nan

import pytest
from rich.console import Console

from bench import cli
from bench.curves.short_terminal import ShortRowPrinter
from bench.harness.targets import Target
from bench.output.printer import Printer
from bench.perfmodel.cluster import NETWORKS
from bench.predictions.checks import Check, Status
from bench.run.results import RunOutput
from tests.bench.curves.test_large_data import checked_row
from tests.bench.tables import table_of


def printed(method, *arguments):
    console = Console(file=StringIO(), width=100)
    printer = ShortRowPrinter(Printer(console, verbose=False))
    method(printer, *arguments)
    return console.file.getvalue().splitlines()


def table(printer, row):
    printer.start_table(row)
    printer.row(row)


def test_details_come_with_verbose_or_variant():
    assert not cli.parse([]).verbose
    for words in ["--verbose"], ["--variant", "bsp"]:
        assert cli.parse(words).verbose


@pytest.mark.slow
def test_a_row_has_one_line_unless_it_fails():
    row = checked_row(table_of(steps=8), "local-4")
    lines = printed(table, row)
    assert max(map(len, lines)) <= 100
    assert lines[-1].split()[:5] == ["Local", "SGD", "local:4", "/", "allreduce"]
    assert lines[-1].endswith("HOLDS")
    assert "ms to" in " ".join(lines)  # without a row bsp, costs have units

    row.checks["bytes"] = Check(Status.FAILED, "too many")
    row.checks["simulator"] = Check(Status.FAILED, "differs")
    failure = " ".join(printed(table, row))
    for text in "FAILS", "local:4 / allreduce", "too many", "differs":
        assert text in failure


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bsp_cost", "cost", "shown"),
    [
        ((0.002, 100), (0.001, 300), "0.50 3.00"),
        ((0.002, 100), (nan, nan), "never never"),
        ((0.002, 0), (0.001, 0), "1 0"),  # one rank
        ((nan, nan), (0.001, 300), "1 300"),  # bsp misses a given target
    ],
)
def test_costs_are_multiples_of_those_of_bsp_if_it_has_any(bsp_cost, cost, shown):
    row = replace(checked_row(table_of(steps=8), "bsp"), target=Target(0.3, "given"))
    console = Console(file=StringIO(), width=100)
    output = RunOutput(cli.parse([]), console, {}, NETWORKS["10gbe"]).ask("curves")
    for seconds, sent in bsp_cost, cost:
        row.record.update(seconds_to_target=seconds, bytes_to_target=sent)
        output.add(row)

    text = " ".join(console.file.getvalue().split())
    assert text.endswith(f" {shown} HOLDS")
    assert ("times and bytes are multiples" in text) == (bsp_cost[1] > 0)
    assert text.index("until it falls to 0.3") < text.index("simulated") < text.index("verdict")
