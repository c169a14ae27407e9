"""The table of rates is measured on a function with true constants, and bugs make its rows fail.

tests/theory/rules/test_rates_page.py measures all twelve rows, and compares them with the manual.
"""

import json
from dataclasses import asdict, replace
from functools import cache
from io import StringIO

import numpy as np
import pytest
from rich.console import Console

from bench.commands.run.curves.terminal import Printer
from bench.commands.run.rates import measuring
from bench.commands.run.rates.command import library_jobs, measure_without_mpi
from bench.commands.run.rates.methods import ADDED, LEADING, METHODS, QUICK_METHODS, HardProblem
from bench.html import rates as report
from bench.output import rates
from bench.output.files import write
from bench.output.schema import ExponentRecord, build
from bench.predictions.translate import algorithm_of
from mpiddl import theory_of
from mpiddl.problems.synthetic import SyntheticProblem
from tests.sampling import full_if
from theory.catalogue import THEOREMS
from theory.curves import hard_function
from theory.curves.draws import Draws
from theory.curves.guarantees import VIRTUAL_THEOREMS, Guarantee, select_theorem
from theory.curves.hard_function import DIMENSION, HardFunction, slopes, values
from theory.questions.summary.table import gossip_convention, rate_of
from theory.symbols import symbol

BY_NAME = {method.name: method for method in METHODS}
GRID = np.linspace(-6, 6, 1201)


@cache
def correct_row(name):
    return measure_without_mpi(BY_NAME[name], seed=0)


def failures(name):
    """Measure a row, and return the reason of each exponent that fails."""
    row = measure_without_mpi(BY_NAME[name], seed=0)
    assert rates.row_verdict(row) == "FAILS"
    return {(one.term, one.variable): one.reason for one in row if one.verdict == "FAILS"}


def break_long_runs(monkeypatch, change):
    """Let the long runs use `change(algorithm)`, so that only exponents and bounds can notice."""

    def broken(algorithm, *args, **options):
        return hard_function.mean_squared_gradients(change(algorithm), *args, **options)

    monkeypatch.setattr(measuring, "mean_squared_gradients", broken)


def symbols_of(setting):
    algorithm = algorithm_of(setting.library_run(seed=0))
    name, specific = select_theorem(algorithm, replicated=not setting.term.shift)
    return name, {"n": algorithm.n, "H": algorithm.period, **algorithm.omega_delta(), **specific}


def test_the_function_is_nonconvex_and_has_one_stationary_point():
    assert np.gradient(values(GRID), GRID) == pytest.approx(slopes(GRID), abs=0.005)
    assert np.diff(slopes(GRID)).min() < 0
    assert (np.sign(slopes(GRID)) == np.sign(GRID)).all()
    assert values(GRID).min() == 0


@pytest.mark.parametrize(("workers", "shift"), [(2, 0), (4, 1), (5, 3)])
def test_the_constants_are_the_least_that_hold_everywhere(workers, shift):
    function = HardFunction(workers, sigma=0, shift=shift)
    points = np.tile(GRID[:, None], (workers, 1, 1))
    gradients = function.stochastic(points, np.arange(workers), None, None)[..., 0]

    assert gradients.mean(axis=0) == pytest.approx(slopes(GRID))
    assert function.constants == pytest.approx(
        {
            "L": np.abs(np.diff(gradients) / np.diff(GRID)).max(),
            "Delta": function.loss(function.x0) / DIMENSION,
            "sigma2": 0,
            "zeta2": gradients.var(axis=0).max(),
            "G2": (gradients**2).mean(axis=0).max(),
        }
    )


def test_the_noise_has_its_variance_and_is_independent_between_workers():
    function = HardFunction(2, sigma=3, shift=0)
    noise = function.stochastic(np.zeros((2, 500, DIMENSION)), np.arange(2), None, Draws(500, 0))
    assert np.cov(noise.reshape(2, -1)) == pytest.approx(9 * np.eye(2), abs=0.4)
    assert function.constants["sigma2"] == 9


@pytest.mark.parametrize("method", METHODS, ids=BY_NAME)
def test_each_comparison_changes_one_variable_under_one_theorem(method):
    follow = {
        "n": {"n", "Pw", "tau"},  # a server's delay grows with the workers
        "q": {"omega", "delta"},
        "delta": {"omega", "delta", "gc"},
        "p": {"lam", "gc", "bW"},
    }
    theorem, _ = symbols_of(method.settings[0])
    for variable, base, varied in method.comparisons:
        _, first = symbols_of(base)
        name, second = symbols_of(varied)
        changed = {key for key in first if first[key] != pytest.approx(second[key], abs=1e-9)}
        assert name == theorem
        assert changed <= follow.get(variable, {variable})
        assert changed or variable == "T"

        for step, formula in gossip_convention(THEOREMS[name]).items():
            known = {symbol(key): value for key, value in second.items()}
            assert second[step.name] == pytest.approx(float(formula.subs(known)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "name"),
    [
        ("Pipelined SGD", "recipe:pipe_sgd"),
        ("Gossip", "recipe:d_psgd"),
        ("Local gossip", "cooperative_sgd"),
        ("Local error feedback", "qsparse_local_sgd"),
        ("Compressed gossip", "choco_sgd:gamma=0.004"),
    ],
)
def test_a_row_measures_the_theorem_that_its_recipe_is_shown(method, name):
    assert symbols_of(BY_NAME[method].settings[0])[0] == theory_of(name).theorem.name


def test_predicted_exponents_are_those_of_the_slowest_term_that_remains():
    local = THEOREMS["local-sgd-nonconvex"]
    assert measuring.predicted_exponents(local, LEADING) == {"T": -1 / 2, "n": -1 / 2}
    assert measuring.predicted_exponents(local, ADDED) == {"T": -2 / 3, "H": 2 / 3}


def test_the_library_runs_under_mpi_where_the_ranks_suffice():
    jobs = library_jobs(METHODS, seed=0, ranks=4)
    assert {job.ranks for job in jobs if job.mpi} == {2, 3, 4}
    assert {job.ranks for job in jobs if not job.mpi} == {8, 9}
    assert min(job.run.rounds for job in jobs) >= 2
    assert {*QUICK_METHODS} < BY_NAME.keys()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "seed"),
    [
        pytest.param(name, seed, marks=full_if(seed > 11 or name != "Local error feedback"))
        for name in BY_NAME
        for seed in range(11, 21)
    ],
)
def test_other_seeds_raise_no_false_alarm(name, seed):
    assert rates.reasons(measure_without_mpi(BY_NAME[name], seed)) == []


@pytest.mark.slow
def test_shared_noise_loses_the_exponent_of_n(monkeypatch):
    def shared(self, workers, steps, size):
        return self.rng.standard_normal((1, self.runs, size))

    monkeypatch.setattr(Draws, "noise", shared)
    reasons = failures("Synchronous SGD")
    assert "exponent: n in the leading term has 0.00" in reasons["leading", "n"].replace(
        "-0.00", "0.00"
    )
    assert "times the bound of bsp-nonconvex" in reasons["leading", "T"]


@pytest.mark.slow
def test_an_ignored_period_loses_the_added_term(monkeypatch):
    break_long_runs(monkeypatch, lambda algorithm: replace(algorithm, period=1))
    assert failures("Local SGD").keys() == {("added", "T"), ("added", "H")}


@pytest.mark.slow
def test_a_dropped_residual_changes_the_exponents(monkeypatch):
    def drop(algorithm):
        return replace(algorithm, uplink=replace(algorithm.uplink, memory_options={"decay": 0}))

    break_long_runs(monkeypatch, drop)
    assert "exponent" in failures("Error feedback")["added", "T"]


@pytest.mark.slow
def test_an_order_that_is_too_pessimistic_fails(monkeypatch):
    def former_order(theorem, case):
        exact_average = {symbol("lam"): 0, symbol("mom"): 0, symbol("H"): 1, symbol("delta"): 1}
        return rate_of(THEOREMS["composition-G"], exact_average)

    monkeypatch.setattr(measuring, "rate_of", former_order)
    assert failures("Pipelined SGD").keys() == {("added", "T"), ("added", "tau")}


@pytest.mark.slow
def test_a_bound_that_is_a_fifth_too_low_fails(monkeypatch):
    bound = Guarantee.bound
    monkeypatch.setattr(Guarantee, "bound", lambda *args: 0.8 * bound(*args))
    assert all("times the bound" in reason for reason in failures("Synchronous SGD").values())


@pytest.mark.slow
def test_shared_noise_in_the_library_alone_fails(monkeypatch):
    normal = SyntheticProblem.normal
    monkeypatch.setattr(HardProblem, "normal", lambda self, worker, step: normal(self, 0, step))
    reasons = failures("Synchronous SGD")
    assert len(reasons) == 2
    assert all("differs" in reason and "exponent" not in reason for reason in reasons.values())


@pytest.mark.slow
def test_a_term_that_no_run_attains_is_an_upper_bound_and_not_counted():
    row = correct_row("SSP, one server")
    added = [one for one in row if one.term == "added"]
    assert {(one.variable, one.predicted) for one in added} == {("T", -1), ("s", 0.5)}
    assert {(one.measured, one.verdict) for one in added} == {(None, "UPPER BOUND")}
    assert rates.measured_verdicts(row) == ["HOLDS", "HOLDS"]
    assert rates.cells(row)[2:4] == ["upper bound:", "T^(-1) s^(1/2)"]
    assert {one.term for one in correct_row("Synchronous SGD")} == {"leading"}


def test_a_theorem_on_the_virtual_iterate_is_not_held_against_the_model():
    assert {"pipelined-sgd-nonconvex", "local-ef-nonconvex"} <= {*VIRTUAL_THEOREMS}


@pytest.mark.slow
def test_a_failed_row_shows_its_reason_as_text_after_saving(tmp_path):
    first, second = correct_row("Synchronous SGD")
    failed = replace(second, verdict="FAILS", reason="<b>[red]", measured=np.nan)
    write(tmp_path / "rates.json", [asdict(first), asdict(failed)])
    entries = json.loads((tmp_path / "rates.json").read_text("utf-8"))
    records = [build(ExponentRecord, entry, "rates.json") for entry in entries]
    assert records[0] == first

    page = report.section(records, with_plots=True)
    assert "FAILS" in page
    assert "&lt;b&gt;[red]" in page
    assert page.count("<svg") == 1

    terminal = StringIO()
    Printer(Console(file=terminal, width=100)).rates(records)
    *_, row, reason = terminal.getvalue().splitlines()
    assert row.split()[:6] == ["Synchronous", "SGD", "-0.50", "(-1/2)", "-", "(-1/2)"]
    assert row.endswith("FAILS")
    assert reason == "  <b>[red]"
