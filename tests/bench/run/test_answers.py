"""Each question's answer follows from the results, and is the same in the terminal and report."""

import re
from dataclasses import replace
from html import unescape
from importlib import import_module
from io import StringIO

import pytest
from rich.console import Console

from bench import cli
from bench.bounds.record import BoundRecord
from bench.curves.question import RowVerdict
from bench.fastest.record import SpeedupRecord
from bench.laws.record import LawRecord
from bench.output.schema import ExponentRecord, MachineRecord, RunSettings
from bench.perfmodel.cluster import NETWORKS
from bench.rates import table as rates
from bench.report.results import ResultFolder
from bench.run.page import page
from bench.run.questions import BADGES, COUNTED_IN_TERMINAL, NAMES, question
from bench.run.results import RunOutput
from bench.schedules.table import ScheduleRecord
from tests.source_files import ROOT

ROW = RowVerdict("data", "bsp", "HOLDS", "theory")
LAW = LawRecord("delay", "HOLDS", predicted=1, measured=0.97, ratios=[1], problem="data")
BOUND = BoundRecord(
    "d2",
    "HOLDS",
    "",
    workers=4,
    steps=8,
    step_size=0.1,
    isolated=1,
    measured=2,
    proved=3,
    backend="simulator",
)
EXPONENT = ExponentRecord(
    "SSP", "ssp:1", "a-theorem", "leading", "T", -0.5, "HOLDS", -0.49, values=[1, 4], errors=[2, 1]
)
WINNER = SpeedupRecord(
    "Signs", "", "low bandwidth", speedup=12.3, standing="wins", verdict="HOLDS", ranks=16
)
WITHOUT_OVERLAP = ScheduleRecord(
    model="Net",
    method="BSP-A2A",
    measured=3.0,
    predicted=3.0,
    verdict="HOLDS",
    reason="",
    least=1.0,
    compute=1.0,
    intensity=1.0,
    backend="simulator",
    workers=4,
    dedicated_servers=True,
    slowdown=1.0,
    stretch=1.0,
    alpha=1e-3,
    beta=1e-9,
)
OVERLAPPED = replace(WITHOUT_OVERLAP, method="MG-WFBP", measured=1.1)
RECORDS = {
    "laws": [LAW],
    "rates": [EXPONENT],
    "fastest": [WINNER],
    "schedules": [WITHOUT_OVERLAP, OVERLAPPED],
    "bounds": [BOUND],
}


def terminal(part, *batches, options=()):
    """Return what a run prints for batches of records, as one line, and its exit code."""
    console = Console(file=StringIO(), width=100)
    output = RunOutput(cli.parse([*options]), console, {}, NETWORKS["10gbe"])
    table = output.ask(part)
    for records in batches:
        table.add(*(("data", {}) if part == "laws" else ()), records)
    output.answer(part)
    code = output.finish([], [])
    return " ".join(console.file.getvalue().split()), code


def reported_answer(monkeypatch, part, records):
    """Return the answer with which the report opens, having followed its link."""
    monkeypatch.setattr(import_module("bench.run.page"), "can_draw", lambda: False)
    machine = MachineRecord(run=RunSettings(only=[part]))
    opening, sections = page(ResultFolder(machine, [], [], [], [], records={part: records})).split(
        "<nav"
    )

    text = re.escape(question(part).text)
    answer, target = re.search(rf'{text}</b>([^<]*) <a href="#([^"]*)"', opening).groups()
    assert f'id="{target}"' in sections
    return unescape(answer)


def test_every_question_is_listed_and_its_verdicts_are_counted():
    folders = {path.parent.name for path in ROOT.glob("bench/*/question.py")}
    assert folders == set(NAMES) == set(BADGES) - {"claims"} == {"curves", *COUNTED_IN_TERMINAL}


@pytest.mark.parametrize(
    ("part", "result", "source"),
    [
        ("laws", "with the delay", "under MPI"),
        ("rates", "0.49", "The library"),
        ("fastest", "One-bit", "the simulator"),
        ("schedules", "95%", "simulated"),
        ("bounds", "1.5 times the measured", "the simulator"),
    ],
)
def test_a_part_shows_its_result_where_it_ran_and_its_answer(monkeypatch, part, result, source):
    text, code = terminal(part, RECORDS[part])
    answer = reported_answer(monkeypatch, part, RECORDS[part])
    assert code == 0
    assert answer.startswith("Yes") or 'compression" wins with low bandwidth' in answer
    for expected in question(part).text, result, source, answer:
        assert expected in text


@pytest.mark.parametrize(("verdict", "verb"), [("FAILS", "fails"), ("UNDECIDED", "is undecided")])
@pytest.mark.parametrize(
    ("part", "name"),
    [("laws", "delay"), ("rates", "SSP"), ("schedules", "MG-WFBP"), ("bounds", "d2")],
)
def test_a_check_that_does_not_hold_changes_the_answer(monkeypatch, part, name, verdict, verb):
    *others, last = RECORDS[part]
    records = [*others, replace(last, verdict=verdict, reason="the [red]reason")]
    text, code = terminal(part, records)
    answer = reported_answer(monkeypatch, part, records)

    assert code == (verdict == "FAILS")
    assert "Yes" not in text
    assert re.search(f"{verb} for 1 of .*{name}", answer)
    assert answer in text
    assert "the [red]reason" in text


@pytest.mark.parametrize("part", NAMES)
def test_a_part_without_results_claims_nothing(part):
    assert "Not measured" in terminal(part)[0]


@pytest.mark.parametrize(
    ("part", "detail"),
    [
        ("laws", "error vs setting"),
        ("rates", "a-theorem"),
        ("schedules", "least possible"),
    ],
)
def test_only_and_verbose_print_the_full_tables(part, detail):
    for options in [], ["--verbose"], ["--only", part]:
        assert (detail in terminal(part, RECORDS[part], options=options)[0]) == bool(options)


@pytest.mark.parametrize(
    ("verdict", "evidence", "expected"),
    [
        ("HOLDS", "theory", "Yes, in the 2 rows"),
        ("HOLDS", "samples", "Yes.*weaker evidence"),
        ("HOLDS", "bound", "Yes, in the 1 row .* the other 1"),
        ("HOLDS", "recursion", "Yes, in the 1 row .* the other 1"),
        ("HOLDS", "", "Every row passes"),
        ("UNDECIDED", "", "Undecided.*1 of 2 rows: mine on data"),
        ("FAILS", "", "No.*1 of 2 rows: mine on data"),
    ],
)
def test_the_answer_about_curves_goes_as_far_as_the_evidence(verdict, evidence, expected):
    rows = [ROW, RowVerdict("data", "mine", verdict, evidence)]
    assert re.match(expected, question("curves").answer(rows))


def test_networks_alone_do_not_confirm_theory():
    assert question("curves").answer([ROW._replace(evidence="recursion")]).startswith("Not tested")


def test_one_seed_gives_no_finding():
    assert question("fastest").answer([replace(WINNER, speedups=[12.3])]).startswith("Undecided")


def test_a_tie_or_a_wrong_time_has_no_winner():
    tie, _ = terminal("fastest", [replace(WINNER, standing="ties")])
    assert "No method is clearly" in tie

    wrong = replace(WINNER, verdict="FAILS", round_time=2, predicted_round_time=1)
    text, code = terminal("fastest", [wrong])
    assert code == 1
    assert "its formula gives 1" in text
    assert "The simulated times cannot be trusted" in text


def test_a_users_name_stays_text_in_an_answer(monkeypatch):
    records = [replace(WINNER, method="<i>[/b]\x1b")]
    text, _ = terminal("fastest", records, options=["--only", "fastest"])
    assert r'"<i>[/b]\x1b" wins' in text
    assert "<i>[/b]" in reported_answer(monkeypatch, "fastest", records)


@pytest.mark.parametrize(
    ("seconds", "expected"), [(1, "Yes.* 100%"), (2, "Partly.* 50%"), (4, "No.* 0%")]
)
def test_overlap_is_compared_within_one_architecture(seconds, expected):
    on_servers = replace(OVERLAPPED, method="WFBP-PS")
    records = [WITHOUT_OVERLAP, replace(OVERLAPPED, measured=seconds), on_servers]
    assert re.match(expected, question("schedules").answer(records))


def test_x_has_only_what_is_proved_and_the_answer_only_what_is_measured():
    added = replace(EXPONENT, term="added")
    powers = {"T": -2 / 3, "delta": -2 / 3, "p": -4 / 3, "H": 0}
    row = [replace(added, variable=name, predicted=power) for name, power in powers.items()]
    assert "than proved" not in question("rates").answer(row)

    row.append(replace(added, variable="n", predicted=-1 / 3, faster_than_theorem=True))
    assert rates.x_formula(row) == "1/(δp²)"
    assert re.match(rf"Yes\. .* more than proved.*{added.method}", question("rates").answer(row))

    row.append(replace(EXPONENT, variable="Rw", verdict=rates.UNMEASURED))
    assert question("rates").answer(row).startswith("Yes, as far as measured")
