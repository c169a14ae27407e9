"""The table of rates is measured on a function with true constants, and wrong theory fails.

test_rates_page.py measures all rows, and compares them with the manual.
test_rate_controls.py has the wrong libraries.
"""

import json
import re
from dataclasses import replace
from functools import cache

import numpy as np
import pytest
import sympy as sp

from bench.output.migrate import upgrade
from bench.output.schema import LOSSES, ExponentRecord, build, by_method
from bench.predictions.adapters import order_of
from bench.predictions.checks import Status
from bench.predictions.translate import algorithm_of
from bench.rates import arrivals, better_rates, bounds_picture, judging, recursions
from bench.rates import section as report
from bench.rates import table as rates
from bench.rates.cells import proved_term
from bench.rates.command import library_jobs, measure_without_mpi, plan_row
from bench.rates.experiments import EXPERIMENTS
from bench.rates.methods import ADDED, LEADING, METHODS, QUICK_METHODS, HardProblem
from bench.rates.question import answer
from bench.rates.training import simulate_training
from bench.run.report import read
from mpiddl import simulate, theory_of
from mpiddl.architecture.pairwise import PairwiseExchange
from mpiddl.compression.error_feedback import ErrorFeedbackState
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl_extras.claims import nonconvex
from tests.bench.outputs import run_output
from theory.catalogue import THEOREMS
from theory.curves.draws import Draws
from theory.curves.guarantees import Guarantee, select_for_any_order, select_theorem
from theory.curves.hard_function import DIMENSION, HardFunction, slopes, values
from theory.curves.orders import largest_lead
from theory.rates.cells import order_of_cell
from theory.rates.table import gossip_convention, rate_of
from theory.symbols import H, n, symbol

BY_NAME = {method.name: method for method in METHODS}
GRID = np.linspace(-6, 6, 1201)
ASYNCHRONOUS = [
    name for name, method in BY_NAME.items() if method.settings[0].library_run(0).replay_order
]
RELEASED_KEYS = {
    "method", "variant", "theorem", "term", "variable", "predicted", "verdict", "measured",
    "reason", "values", "errors", "step_sizes", "bound_ratio", "tuned_bound_ratio", "backend",
    "compressor", "tolerance", "library_backend", "library_steps", "faster_than_theorem",
}  # fmt: skip
cached_training = cache(simulate_training)


@cache
def correct_row(name):
    return measure_without_mpi(BY_NAME[name], seed=0)


def wrong_exponents(name):
    """Return the exponents that fail on the correct library, as (losses, term, variable)."""
    study = plan_row(BY_NAME[name], seed=0)
    row = study.exponents({training: cached_training(training) for training in study.trainings})
    return {(one.losses, one.term, one.variable) for one in row if one.verdict == "FAILS"}


def symbols_of(setting):
    algorithm = algorithm_of(setting.library_run(seed=0))
    if algorithm.asynchronous:
        name, _ = select_for_any_order(algorithm, replicated=not setting.term.shift)
        specific = {"s": setting.lead}
    else:
        name, specific = select_theorem(algorithm, replicated=not setting.term.shift)
    values = {"n": algorithm.n, "H": algorithm.period, **algorithm.omega_delta(), **specific}
    return name, values


def change_order(monkeypatch, change):
    """Apply `change` to each term of every order."""

    def wrong(row, losses):
        result = order_of_cell(row, losses)
        return replace(result, rate=tuple(map(change, result.rate)))

    monkeypatch.setattr(judging, "order_of_cell", wrong)


def failed_library_checks(name):
    found = recursions.check_library(BY_NAME[name], short_runs={}, seed=0)
    return [label.split()[0] for label, check in found.items() if check.status is Status.FAILED]


def printed(records, *arguments):
    run, text = run_output(*arguments)
    output = run.ask("rates")
    for row in by_method(records).values():
        output.add(row)
    output.end_table()
    return text().partition("?\n")[2]  # without the question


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
            "zmax2": ((gradients - gradients.mean(axis=0)) ** 2).max(),
            "G2": (gradients**2).mean(axis=0).max(),
            "Gmax2": (gradients**2).max(),
        }
    )


def test_the_noise_has_its_variance_and_is_independent_between_workers():
    function = HardFunction(2, sigma=3, shift=0)
    noise = function.stochastic(np.zeros((2, 500, DIMENSION)), np.arange(2), None, Draws(500, 0))
    assert np.cov(noise.reshape(2, -1)) == pytest.approx(9 * np.eye(2), abs=0.4)
    assert function.constants["sigma2"] == 9


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS, ids=BY_NAME)
def test_each_comparison_changes_one_variable_under_one_theorem(method):
    follow = {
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

        if base.term.name == "leading":  # which has no consensus step size
            continue
        for step, formula in gossip_convention(THEOREMS[name]).items():
            known = {symbol(key): value for key, value in second.items() if key in ("lam", "delta")}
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
    local = rate_of(THEOREMS["local-sgd-nonconvex"], {})
    assert nonconvex.predicted_exponents(local, LEADING) == {"T": -1 / 2, "n": -1 / 2}
    assert nonconvex.predicted_exponents(local, ADDED) == {"T": -2 / 3, "H": 2 / 3}


def test_the_library_runs_under_mpi_where_the_ranks_suffice():
    jobs = library_jobs(METHODS, seed=0, ranks=4)
    assert {job.ranks for job in jobs if job.mpi} == {2, 3, 4}
    assert {job.ranks for job in jobs if not job.mpi} == {5, 8, 9, 16}
    assert min(job.run.rounds for job in jobs) >= 2
    assert {*QUICK_METHODS} < BY_NAME.keys()


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(11, 21))
@pytest.mark.parametrize("name", BY_NAME)
def test_other_seeds_raise_no_false_alarm(name, seed):
    assert rates.reasons(measure_without_mpi(BY_NAME[name], seed)) == []


@pytest.mark.slow
def test_a_cell_fails_with_its_bound_and_stores_its_own_ratio(monkeypatch):
    correct = rates.by_losses(correct_row("Synchronous SGD"))
    bound = Guarantee.bound

    def halved_if_convex(self, *args):
        return bound(self, *args) / (2 if self.theorem.name == "bsp-convex" else 1)

    monkeypatch.setattr(Guarantee, "bound", halved_if_convex)
    cells = rates.by_losses(measure_without_mpi(BY_NAME["Synchronous SGD"], seed=0))
    convex = cells.pop("convex")
    assert all(one.verdict == "FAILS" and "bsp-convex allows" in one.reason for one in convex)
    assert convex[0].cell_bound_ratio == pytest.approx(2 * correct["convex"][0].cell_bound_ratio)
    assert all(cell == correct[losses] for losses, cell in cells.items())
    assert f"{convex[0].cell_bound_ratio:.2f}" in printed(convex)


@pytest.mark.slow
@pytest.mark.parametrize("name", BY_NAME)
def test_the_power_one_half_fails_for_a_letter_that_has_two_thirds(monkeypatch, name):
    def false_term(*arguments):
        term = proved_term(*arguments)
        halves = {
            letter: np.copysign(1 / 2, power)
            for letter, power in term.powers.items()
            if letter != "T" and abs(power) == pytest.approx(2 / 3)
        }
        return term._replace(powers={**term.powers, **halves})

    study = plan_row(BY_NAME[name], seed=0)
    correct = study.exponents({training: cached_training(training) for training in study.trainings})
    monkeypatch.setattr(judging, "proved_term", false_term)
    assert wrong_exponents(name) == {
        (one.losses, one.term, one.variable)
        for one in correct
        if one.variable not in ("T", "n")
        and one.verdict == "HOLDS"
        and abs(one.predicted) == pytest.approx(2 / 3)
    }


@pytest.mark.slow
def test_compressed_gossip_is_fitted_against_its_consensus_step_and_not_delta():
    row = correct_row("Compressed gossip")
    assert rates.reasons(row) == []
    assert rates.x_formula(row) == "1/(p²δ)"
    for cell in rates.by_losses(row).values():
        added = {one.variable: one for one in cell if one.term == "added"}
        assert added.keys() == {"T", "n", "p", "gamma", "delta"}
        assert (added["gamma"].verdict, added["delta"].verdict) == ("HOLDS", rates.UNMEASURED)
        assert added["gamma"].predicted == added["delta"].predicted
        assert f"gamma={added['gamma'].values[-1]} " in added["gamma"].variant
        assert added["delta"].reason in " ".join(printed(row, "--verbose").split())


@pytest.mark.slow
def test_shared_noise_in_the_library_alone_fails(monkeypatch):
    normal = SyntheticProblem.normal
    monkeypatch.setattr(HardProblem, "normal", lambda self, worker, step: normal(self, 0, step))
    assert failed_library_checks("Synchronous SGD") == ["reference"]


@pytest.mark.slow
def test_a_better_power_holds_only_if_it_is_listed_and_is_then_explained(monkeypatch):
    row = correct_row("ASP, IID data")
    better = [one for one in row if one.faster_than_theorem]
    assert [(one.variable, one.verdict) for one in better] == [("s", "HOLDS")] * 2
    assert better_rates.FEW_STALE_GRADIENTS in " ".join(printed(row, "--verbose").split())
    assert "1 on nonconvex, √s on convex and s on strongly convex" in printed(row)
    assert "in 2 of them" in answer(row)

    monkeypatch.setattr(better_rates, "BETTER_POWERS", ())
    assert wrong_exponents("ASP, IID data") == {(one.losses, one.term, "s") for one in better}


def test_at_most_five_cells_are_listed_as_better_in_their_own_letters():
    entries = [entry for entry in better_rates.BETTER_POWERS if entry.variable != "n"]
    assert len({(row, entry.losses) for entry in entries for row in entry.rows}) <= 5


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "term", "variable"),
    [
        (lambda part: part.subs(H, H ** sp.Rational(3, 2)), "added", "H"),
        (lambda part: part.subs(H, H ** sp.Rational(1, 2)), "added", "H"),
        (lambda part: part.subs(H, H / n), "added", "n"),
        (lambda part: part.subs(n, n / H), "leading", "H"),
        (lambda part: part.subs(H, H * symbol("tau")), "added", "tau"),  # which no run varies
    ],
)
def test_a_wrong_order_fails_in_its_wrong_exponent(change, term, variable, monkeypatch):
    change_order(monkeypatch, change)
    assert wrong_exponents("Local SGD") == {(losses, term, variable) for losses in LOSSES}


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS, ids=BY_NAME)
def test_the_terms_on_which_claims_rely_are_checked_on_the_library(method):
    checked = []
    for term in "leading", "added":
        (experiment,) = (
            one
            for one in EXPERIMENTS[method.name]
            if term in one.terms and "nonconvex" in one.losses
        )
        proved = proved_term(order_of_cell(method.name, "nonconvex"), term, experiment.base)
        # A claim's runs of compressed gossip also change delta through the consensus step.
        letters = ["delta" if name == "gamma" else name for name in experiment.letters]
        powers = {name: proved.powers.get(name, 0) for name in ("T", "n", *letters)}
        if better := better_rates.listed_as_better(method.name, "nonconvex", term, "n"):
            powers["n"] = better.attained
        checked.append(powers)

    for attained in nonconvex.attained_terms(method):
        powers = checked[0 if attained.needs_noise else 1]
        for variable, power in attained.term.as_powers_dict().items():
            assert float(power) == pytest.approx(powers[variable.name])


@pytest.mark.slow
def test_a_residual_that_the_library_loses_late_fails(monkeypatch):
    add = ErrorFeedbackState._add

    def forgetful(self, *args):
        self.calls = getattr(self, "calls", 0) + 1
        if self.calls == 250:
            self.residual.fill(0)
        return add(self, *args)

    monkeypatch.setattr(ErrorFeedbackState, "_add", forgetful)
    assert failed_library_checks("Error feedback") == ["reference"]


@pytest.mark.slow
def test_models_that_the_library_swaps_fail(monkeypatch):
    monkeypatch.setattr(PairwiseExchange, "_requests_cross", lambda self, requester: False)
    assert failed_library_checks("AD-PSGD") == ["reference", "asynchrony", "replay"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ASYNCHRONOUS)
@pytest.mark.parametrize("workers", [2, 5])
def test_the_recursion_gets_the_order_that_the_library_replays(name, workers):
    setting = BY_NAME[name].long_library_setting._replace(workers=workers)
    run = setting.library_run(seed=3, steps=16)
    algorithm = algorithm_of(run)
    logged = order_of(algorithm, simulate(run)[0].events, run.rounds)
    designed = arrivals.design(run, rounds=run.rounds, lead=setting.lead)

    # Eager-SGD's last reads wait for the end, and no gradient is taken there.
    compared = slice(-workers * setting.lead if name == "Eager-SGD" else None)
    np.testing.assert_equal(logged.events[0][compared], designed.events[compared])
    if "s" in BY_NAME[name].varied:
        assert largest_lead(algorithm, logged) == setting.lead


@pytest.mark.slow
def test_only_the_largest_weight_is_unmeasured_and_the_output_says_so():
    row = correct_row("Asynchronous gossip")
    assert rates.reasons(row) == []
    assert {one.variable for one in row if one.verdict == rates.UNMEASURED} == {"c"}
    assert rates.WEIGHT_CAVEAT in " ".join(printed(row, "--verbose").split())
    assert answer(row).startswith("Yes, as far as measured")


@pytest.mark.slow
def test_the_terminal_shows_all_three_cells_and_where_they_ran():
    row = correct_row("Synchronous SGD")
    text = printed(row)
    assert max(map(len, text.splitlines())) <= 100
    assert "simulator" in text
    assert "MPI" not in text

    (line,) = (line for line in text.splitlines() if line.startswith("Synchronous SGD"))
    powers = [f"{-one.measured:.2f}" for one in row if one.variable == "T"]
    assert re.findall(r"\d\.\d\d", line) == powers
    for theorem in "bsp-nonconvex", "bsp-convex", "bsp-sc-gap":
        assert theorem not in text
        assert theorem in printed(row, "--verbose")
    ratios = [f"{cell[0].cell_bound_ratio:.2f}" for cell in rates.by_losses(row).values()]
    assert re.findall(r"error/bound: (\d\.\d\d)", printed(row, "--verbose")) == ratios


@pytest.mark.parametrize(
    ("name", "theorem", "is_marked"),
    [
        ("ASP", "async-weighted", True),
        ("Asynchronous gossip", "async-weighted", True),
        ("Eager-SGD", "async-nonconvex", True),
        ("SSP", "async-weighted", False),
        ("ASP, IID data", "asgd-any-delay", False),
    ],
)
def test_an_order_that_needs_bounded_staleness_is_marked(name, theorem, is_marked):
    records = [ExponentRecord(name, BY_NAME[name].leading, theorem, "leading", "n", -0.5, "HOLDS")]
    for text in printed(records), report.section(records, with_plots=False):
        assert (f"{name}*" in text) == is_marked
        assert (rates.LEAD_CAVEAT in " ".join(text.split())) == is_marked


def test_a_stored_file_is_described_by_the_limits_that_judged_it():
    entry = {"method": "SSP", "variant": "ssp:1 / ps", "theorem": "ssp-nonconvex", "term": "added"}
    entry |= {"variable": "s", "predicted": 0.5, "verdict": "UPPER BOUND"}
    records = [build(ExponentRecord, upgrade("rates", entry), "rates.json")]
    page = report.section(records, with_plots=False)
    assert "within 0.15" in page
    assert "come from each method" in page  # and not from the library
    assert "in the first rounds" in page
    assert "s unmeasured (1/2)" in page
    assert "the error of a NumPy version" in page
    assert "error/bound" not in page
    assert "below the bound" not in answer([replace(records[0], verdict="HOLDS")])
    assert rates.measured_verdicts(records) == []


def saved(folder, records):
    output, _ = run_output("--out", folder)
    output.ask("rates").keep(records)
    return read(folder).records["rates"]


@pytest.mark.slow
def test_a_run_replaces_its_own_pictures_and_no_file_of_the_user(tmp_path):
    def run(records):
        output, _ = run_output("--out", tmp_path)
        output.ask("rates").keep(records)
        output.finish([], [])

    picture = tmp_path / "errors-under-bounds.svg"
    row = correct_row("Synchronous SGD")
    run(row)
    assert "Synchronous SGD" in picture.read_text("utf-8")
    run([])
    assert not picture.exists()

    picture.write_text("<svg>mine</svg>")
    (tmp_path / "loss-curves.svg").mkdir()
    run(row)
    assert picture.read_text("utf-8") == "<svg>mine</svg>"


@pytest.mark.slow
def test_rates_json_stays_nonconvex_with_its_keys_and_names(tmp_path):
    row = correct_row("ASP")
    assert saved(tmp_path, row) == row

    entries = json.loads((tmp_path / "rates.json").read_text("utf-8"))
    convex = json.loads((tmp_path / "convex_rates.json").read_text("utf-8"))
    assert {entry["theorem"] for entry in entries} == {"async-nonconvex"}
    assert {entry["losses"] for entry in convex} == {"convex", "strongly convex"}
    for entry in *entries, *convex:
        assert (entry["method"], entry["backend"]) == ("ASP", "simulator")
        slope = np.polyfit(np.log(entry["values"]), np.log(entry["errors"]), 1)[0]
        assert entry["measured"] == pytest.approx(slope, abs=1e-9)

    keys = RELEASED_KEYS | {"cell_bound_ratio", "bound_curve", "losses"}
    assert {key for entry in entries for key in entry} == keys
    only_nonconvex = {"bound_ratio", "tuned_bound_ratio"}
    assert {key for entry in convex for key in entry} == keys - only_nonconvex
    assert all(entry["bound_ratio"] == entry["cell_bound_ratio"] > 0 for entry in entries)
    assert all(0 < entry["tuned_bound_ratio"] < entry["bound_ratio"] for entry in entries)
    assert all(entry["cell_bound_ratio"] for entry in convex)


@pytest.mark.slow
def test_the_picture_has_the_stored_errors_under_their_bounds_against_the_real_steps():
    row = correct_row("Synchronous SGD")
    panels = bounds_picture.draw(row, lambda name: "black").axes
    for panel, cell in zip(panels, rates.by_losses(row).values(), strict=True):
        curve = cell[0].bound_curve
        errors, bounds, _ = (line.get_xydata().T.tolist() for line in panel.lines)
        assert errors == [curve.steps, curve.errors]
        assert bounds == [curve.steps, curve.bounds]
        assert curve.steps == [32, 64, 128, 256, 512, 1024, 2048]
        assert np.less(curve.errors, curve.bounds).all()


@pytest.mark.slow
def test_a_failed_row_shows_its_reason_as_text_after_saving(tmp_path):
    first, second, *others = correct_row("Synchronous SGD")
    failed = replace(second, verdict="FAILS", reason="<b>[red]", measured=np.nan)
    records = saved(tmp_path, [first, failed, *others])

    page = report.section(records, with_plots=True)
    assert "FAILS" in page
    assert "&lt;b&gt;[red]" in page
    assert page.count("<svg") == 2

    text = " ".join(printed(records).split())
    for detail in "FAILS", "bsp-nonconvex", "n - (-1/2)", "<b>[red]":
        assert detail in text
