"""Without --verbose a row takes one line, and nothing that fails is hidden."""

from dataclasses import replace
from io import StringIO
from math import nan
from types import SimpleNamespace

import pytest
from rich.cells import cell_len
from rich.console import Console

from bench import cli
from bench.harness.targets import Target
from bench.output.console import Progress
from bench.output.schema import BoundRecord
from bench.perfmodel.cluster import NETWORKS
from bench.predictions.checks import Check, Status
from bench.run.results import RunOutput
from bench.run.short_output import ShortPrinter
from tests.bench.curves.test_large_data import checked_row
from tests.bench.tables import table_of


def printed(method, *arguments):
    console = Console(file=StringIO(), width=100)
    printer = ShortPrinter(console)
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
    output = RunOutput(cli.parse([]), console, {}, NETWORKS["10gbe"])
    for seconds, sent in bsp_cost, cost:
        row.record.update(seconds_to_target=seconds, bytes_to_target=sent)
        output.add_row(row)

    text = " ".join(console.file.getvalue().split())
    assert text.endswith(f" {shown} HOLDS")
    assert ("times and bytes are multiples" in text) == (bsp_cost[1] > 0)
    assert text.index("until it falls to 0.3") < text.index("simulated") < text.index("verdict")


@pytest.mark.parametrize("verdict", ["FAILS", "UNDECIDED"])
def test_a_bound_is_printed_unless_it_holds(verdict):
    good = BoundRecord("sgd", "HOLDS", "", workers=4, steps=8, step_size=0.1, isolated=1)
    bad = replace(good, rule="d2", verdict=verdict, reason="the reason")
    assert "verdict" not in " ".join(printed(ShortPrinter.bounds, [good]))
    *_, line, reason = printed(ShortPrinter.bounds, [good, bad])
    assert (line.split()[0], line.split()[-1], reason) == ("d2", verdict, "  the reason")


@pytest.mark.parametrize("seconds", [1, 100, 3600, 86_400])
def test_a_wait_has_one_line_in_a_log_which_grows_while_it_lasts(monkeypatch, seconds):
    now = 0
    monkeypatch.setattr("bench.output.console.time", SimpleNamespace(monotonic=lambda: now))
    console = Console(file=StringIO(), force_terminal=False)
    progress = Progress(console)
    progress.prints_lines = False
    progress.stage("comparing methods on clusters", 1000)

    grown_at = 0
    for tick in range(1, 1001):
        now = tick * seconds / 1000
        length = console.file.tell()
        progress.stage("a part", 2)
        progress.advance()
        progress.estimate()
        progress._log_if_silent()
        if console.file.tell() > length:
            grown_at = now
        assert now - grown_at <= max(16, now / 6)

    progress.clear()
    now += 2 * seconds
    progress._log_if_silent()  # a table is being printed
    progress.clear()
    (line,) = console.file.getvalue().splitlines()
    assert line.startswith("  [comparing methods on clusters...")
    assert line.endswith(f" {seconds} s]")
    assert len(line) <= 100


def test_a_name_stays_text_and_keeps_the_columns_in_place():
    bound = BoundRecord("sgd", "FAILS", "", workers=4, steps=8, step_size=0.1, isolated=1)
    names = "sgd", "[/b]:smile:", "梯度", "a\x1b\n", "long name" * 20
    lines = printed(ShortPrinter.bounds, [replace(bound, rule=name) for name in names])
    rows = [line for line in lines if line.endswith("FAILS")]
    assert [row.split()[0] for row in rows[:4]] == [*names[:3], r"a\x1b\n"]
    assert len({cell_len(row) for row in rows}) == 1
    assert names[-1] in lines
