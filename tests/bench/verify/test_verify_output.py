"""What `make verify-theory` prints, given the results of its checks."""

import json
import re
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from rich.console import Console

from bench.cli import parse
from bench.verify import __main__ as verify_theory
from bench.verify import overview, report
from bench.verify.judging import LibraryResult
from mpiddl.errors import ConfigurationError
from theory.catalogue import THEOREMS
from theory.testbed.measured import CheckResult
from theory.verify import command
from theory.verify.check import SymbolicReport
from theory.verify.report import TheoremReport, TrialResult
from theory.verify.search.climb import SearchResult
from theory.verify.suite import TRIALS
from theory.verify.tightness import WorstCase

pytestmark = pytest.mark.slow

NAME = "local-sgd-nonconvex"
NAMES = (NAME, "async-weighted")


def run(name=NAME, ratio=0.25, mismatch=""):
    trial = next(x for x in TRIALS if x.theorem == name and not x.control)
    checks = (CheckResult("bound", ratio, ratio, ratio, 1.0),)
    if mismatch:
        return LibraryResult(trial, checks, None, mismatch=mismatch)
    return TrialResult(trial, checks, None)


def control(name=NAME, ratio=8.0):
    trial = next(x for x in TRIALS if x.theorem == name and x.control)
    check = CheckResult(trial.control.failing_check, ratio, ratio, ratio, 1.0)
    return TrialResult(trial, (check,), None)


def theorem_report(name=NAME, **changes):
    proof = SymbolicReport(name, True, (), (), True, True, 3, 3, (), (), search=SearchResult(0.5))
    proof = replace(proof, **changes)
    return TheoremReport(name, proof, (run(name),), (control(name),), slopes=(), worst=None)


@pytest.fixture
def output(monkeypatch, tmp_path, capsys):
    """Run the command on two theorems; all checks pass but those whose results are given."""
    monkeypatch.chdir(tmp_path)
    for module in verify_theory, command, report:
        monkeypatch.setattr(module, "THEOREMS", {name: THEOREMS[name] for name in NAMES})
    monkeypatch.setattr(verify_theory, "select", lambda *_: {})
    monkeypatch.setattr(verify_theory, "shutil", SimpleNamespace(which=str))

    def execute(*arguments, tasks=(), mpi=(), writes=True, exit_code=None, table_code=0):
        given = {name: theorem_report(name) for name in NAMES} | dict(tasks)

        def mpirun(words):
            options = parse(words[words.index("verify") :])
            theory = json.loads(options.theory.read_text("utf-8"))
            results = [*map(run, NAMES), *map(control, NAMES), *mpi]
            out = options.out if writes else None
            code = report.report(Console(), out, {}, theory, results, verbose=options.verbose)
            return nullcontext(SimpleNamespace(returncode=exit_code or code, wait=int))

        monkeypatch.setattr(
            command, "_run_in_parallel", lambda names: [(x, given.get(x, [])) for x in names]
        )
        monkeypatch.setattr(verify_theory, "subprocess", SimpleNamespace(Popen=mpirun))
        monkeypatch.setattr(verify_theory, "theory_command", lambda _: table_code)
        return verify_theory.main(arguments), capsys.readouterr().out

    return execute


def row(text, name=NAME):
    return re.search(rf"^ +{name} +gradient .*", text, re.MULTILINE)[0]


def verdicts(text):
    return " ".join(row(text, name).split()[-1] for name in NAMES)


def test_a_row_has_the_rate_the_largest_ratio_and_the_verdict(output):
    code, text = output()
    assert code == 0
    assert "1/√(nT) + (H/T)^(2/3) + H/T" in row(text)
    assert row(text).split()[-2:] == ["0.50", "HOLDS"]
    assert "FAILS" not in text
    assert "checks done" in text

    assert "0.75" in row(output(mpi=[run(ratio=0.75)])[1])
    assert "nan" in row(output(mpi=[run(ratio=float("nan"))])[1])


def test_the_bookkeeping_is_in_the_report_and_in_the_verbose_output(output):
    _, short = output()
    counts = json.loads(Path(report.NAME).read_text("utf-8"))["summary"]["counts"]
    _, verbose = output("--verbose")

    assert {count["description"] for count in counts} > {*verify_theory._groups_of_other_checks()}
    for text in "mutants", *(count["description"] for count in counts):
        assert text in verbose
        assert text not in short


@pytest.mark.slow
def test_the_file_of_rates_begins_with_the_table_of_the_methods(monkeypatch, tmp_path, capsys):
    monkeypatch.chdir(tmp_path)
    verify_theory.THEORY_FILE.parent.mkdir()
    verify_theory.THEORY_FILE.write_text("[]")
    assert verify_theory._write_rates() == []

    verify_theory.theory_command(["rates"])
    methods = capsys.readouterr().out
    written = verify_theory.RATES_FILE.read_text("utf-8")
    assert written.startswith(methods)
    assert "Local error feedback" in methods
    assert "bsp-nonconvex" in written.removeprefix(methods)


@pytest.mark.parametrize("name", ["theory-report.json", "out/theory.json", "out/theory-rates.txt"])
def test_an_output_that_cannot_be_written_is_refused_before_the_work(output, capsys, name):
    Path(name).mkdir(parents=True)
    with pytest.raises(ConfigurationError, match=name):
        output()
    assert not capsys.readouterr().out


def test_what_was_left_out_is_said(output):
    unsearched = theorem_report(search=SearchResult(untested="its runs are too long"))
    _, text = output("--quick", tasks={NAME: unsearched})
    assert f"{NAME} (its runs are too long)" in text
    assert re.search("1 of 2 +bounds withstood", text)
    assert "--quick" in text
    assert "--quick" not in output()[1]


def in_step_1(**changes):
    return {"tasks": {NAME: replace(theorem_report(), **changes)}}


OWN_FAILURES = {
    "is false: x_0 = [1]": {"tasks": {NAME: theorem_report(failures=("is false: x_0 = [1]",))}},
    "an axiom is violated": in_step_1(dependency_failures=("an axiom is violated",)),
    "an unknown graph": in_step_1(invalid_trials=("an unknown graph",)),
    "no trial was run": in_step_1(runs=()),
    "(1.5 exceeds 1)": in_step_1(runs=(run(ratio=1.5),)),
    "fault not detected": in_step_1(controls=(control(ratio=0.5),)),
    "worst case reaches 2": in_step_1(worst=WorstCase(NAME, "", 2.0)),
    "MPI: the library differs (by 3)": {"mpi": [run(mismatch="the library differs (by 3)")]},
    "(2.5 exceeds 1)": {"mpi": [run(ratio=2.5)]},
    "MPI: fault not detected": {"mpi": [control(ratio=0.5)]},
}


@pytest.mark.parametrize(
    ("reason", "results", "expected"),
    [
        *((reason, results, "FAILS HOLDS") for reason, results in OWN_FAILURES.items()),
        ("too small", {"tasks": {"compressor constants": ["too small"]}}, "UNDECIDED UNDECIDED"),
        ("exit code 9", {"exit_code": 9}, "UNDECIDED UNDECIDED"),
        ("exit code 0", {"writes": False}, "UNDECIDED UNDECIDED"),
        ("theory rates", {"table_code": 2}, "HOLDS HOLDS"),
        ("theory table", {"table_code": 2}, "HOLDS HOLDS"),
    ],
)
def test_a_failure_reaches_the_short_output_and_the_verdicts(output, reason, results, expected):
    output()  # leaves a report in which everything holds
    code, text = output(**results)

    assert code == 1
    assert reason in text.partition("\nFailures")[2]
    assert verdicts(text) == expected
    assert "FAILS" in text.splitlines()[-1]


def test_a_failure_of_a_simulated_run_fails_the_theorem_that_it_names(output):
    name = next(iter([*verify_theory._groups_of_other_checks().values()][-1]))
    _, text = output(tasks={name: [f"{NAME}: it diverges"]})
    assert verdicts(text) == "FAILS HOLDS"


def test_many_failures_keep_their_details(output):
    groups = verify_theory._groups_of_other_checks()
    tasks = {name: [f"wrong (by {len(name)})"] for group in groups.values() for name in group}
    code, text = output(tasks=tasks)

    assert code == 1
    assert all(f"{name}: {reason}" in text for name, (reason,) in tasks.items())
    assert verdicts(text) == "HOLDS FAILS"  # some are runs of async-weighted


def test_every_tuned_theorem_has_a_rate_whose_symbols_are_explained():
    for name, theorem in THEOREMS.items():
        statement = overview.statement_of(theorem)
        findings = {name: overview.Finding(1.0, overview.HOLDS)}
        explained = set()
        for line in overview.legend_lines([statement], findings):
            explained.update(line.strip().partition("  ")[0].split(", "))
        if theorem.tuned:
            formula = re.sub(" if | without .*", "", statement.rate)
            assert (
                {"T"} <= set(re.findall(r"π(?:max|.)|[A-Za-z\u03b1-\u03c9]", formula)) <= explained
            )


@pytest.mark.parametrize(
    ("name", "rate"),
    [
        ("bsp-sc-decreasing", "1/(nT) + 1/T²"),
        ("diana", "q/(nT) + q²/(nT²)"),
        ("ef21", "1/(Tδ) without gradient noise"),
        ("dcd-psgd", "√(H/(nTp)) + (H/(Tp))^(2/3) if q ≤ 1 + p/8"),
        ("delay-stability", "- (a condition for stability)"),
    ],
)
def test_a_rate_comes_with_its_restriction(name, rate):
    assert overview.statement_of(THEOREMS[name]).rate == rate


def test_the_help_lists_its_own_options_and_those_that_it_passes_on(capsys):
    def options(command, arguments):
        with pytest.raises(SystemExit):
            command(arguments)
        return set(re.findall(r"(?m)^ +(--[a-z-]+)", capsys.readouterr().out))

    passed_on = options(parse, ["verify", "--help"]) - {"--theory", "--no-table"}
    assert options(verify_theory.main, ["--help"]) == passed_on | {"--ranks", "--verbose"}
