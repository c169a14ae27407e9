"""The library's errors are held against the bound of each cell, and runs without progress fail."""

from dataclasses import replace
from functools import cache

import numpy as np
import pytest

from bench.output.schema import LOSSES
from bench.predictions.checks import Status
from bench.rates import bound_runs, bounds, packed_problem, training
from bench.rates.bound_runs import SCALES, simulate_bound_run
from bench.rates.command import plan_row
from bench.rates.experiments import EXPERIMENTS
from bench.rates.iterates import Iterate, Trace, constants_of, error_at, mean_errors
from bench.rates.judging import RowStudy
from bench.rates.methods import METHODS
from bench.rates.packed_problem import BOUND, BOUND_START, Block, PackedProblem
from mpiddl.variant import Variant
from theory.catalogue import THEOREMS
from theory.curves.guarantees import VIRTUAL_THEOREMS
from theory.testbed.weights import GradientWeights
from theory.theorem import Theorem

BY_NAME = {method.name: method for method in METHODS}
GRID = np.linspace(-6, 6, 1201)
cached_run = cache(simulate_bound_run)


def compared(row, simulate=simulate_bound_run):
    """Return the comparisons of a row, from its run for the leading term."""
    study = plan_row(BY_NAME[row], seed=0)
    return study.bounds({run: simulate(run) for run in study.bound_runs if run.term == "leading"})


def failures(comparisons):
    checks = {losses: comparison.check for losses, comparison in comparisons.items()}
    return {losses: one.detail for losses, one in checks.items() if one.status is Status.FAILED}


def scale_bound(monkeypatch, name, factor):
    at = Theorem.at

    def scaled(self, **values):
        return at(self, **values) * (factor if self.name == name else 1)

    monkeypatch.setattr(Theorem, "at", scaled)


def wrong_step_in_the_problem(monkeypatch, factor):
    """The recorded updates are wrong too, so a virtual iterate follows the library."""
    constants = Block.constants

    def scaled(block):
        entries = constants(block)
        return entries | {"step_size": factor * entries["step_size"]}

    monkeypatch.setattr(Block, "constants", scaled)


def wrong_step_in_the_library(monkeypatch, factor):
    """The library is given the right updates, and applies others."""
    gradient = bound_runs._RecordingProblem.gradient

    def scaled(self, x, batch, out):
        *before, last = gradient(self, x, batch, out)
        out *= factor
        yield from (*before, last)

    monkeypatch.setattr(bound_runs._RecordingProblem, "gradient", scaled)


@pytest.mark.parametrize("losses", LOSSES)
@pytest.mark.parametrize("term", SCALES)
def test_the_constants_are_the_least_that_hold_everywhere(losses, term):
    block = Block(losses, BOUND, (1.0,), len(GRID), *SCALES[term]._replace(sigma=0))
    problem = PackedProblem([block], workers=2, steps=1, seed=0)
    gradients = np.zeros((2, len(GRID)))
    for worker in range(2):
        list(problem.gradient(GRID, (worker, 0), gradients[worker]))

    # Neighbouring entries have opposite slopes, so take every second.
    x = GRID[::2]
    gradients = gradients[:, ::2]
    mean = gradients.mean(axis=0)
    curvatures = np.diff(gradients) / np.diff(x)
    constants = constants_of(block)
    assert (problem.start() == BOUND_START).all()
    assert constants["L"] == pytest.approx(np.abs(curvatures).max())
    assert constants["zeta2"] == constants["zmax2"] == pytest.approx(gradients.var(axis=0).max())
    assert constants["zsmax2"] == pytest.approx(gradients[0, len(x) // 2] ** 2)

    to_start = (x >= -1e-9) & (x <= BOUND_START + 1e-9)
    gap = np.sum(np.diff(x[to_start]) * (mean[to_start][1:] + mean[to_start][:-1]) / 2)
    if losses == "nonconvex":
        assert constants["Delta"] == pytest.approx(gap)
        assert error_at(losses, x) == pytest.approx(mean**2)
        assert error_at(losses, x)[-1] == bounds.PLATEAU
    else:
        assert error_at(losses, np.array(BOUND_START)) == pytest.approx(gap)
        assert curvatures.min() == pytest.approx(constants["mu"] if "strongly" in losses else 0)


def test_the_corrected_iterate_is_the_one_that_its_theorem_defines():
    rng = np.random.default_rng(0)
    steps, workers, step_size = 5, 4, 0.25
    block = Block("nonconvex", BOUND, (step_size,), 4, 0.0, 0.3, 0.2)
    senders = rng.permutation(np.arange(workers).repeat(steps))
    weights = rng.uniform(0.5, 1.5, len(senders))
    order = GradientWeights(senders, np.empty((0, 0)), weights, np.full(workers, 1 / workers))
    updates = rng.normal(size=(steps, workers, block.size))

    problem = PackedProblem([block], workers=workers, steps=1, seed=0)
    virtual = problem.start()
    errors = []
    for t, sender in enumerate(senders):
        corrected = virtual.copy()
        for worker in range(workers):
            update = np.zeros(block.size)
            list(problem.gradient(virtual, (worker, 0), update))
            corrected += order.surplus[t, worker] * update / workers
        errors.append(error_at("nonconvex", corrected).mean())
        virtual -= weights[t] * updates[np.sum(senders[:t] == sender), sender] / workers

    found = mean_errors(Trace(block, updates, updates, order), Iterate.CORRECTED, [steps])
    assert found.errors.item() == pytest.approx(np.average(errors, weights=weights))


def test_theorems_on_the_virtual_iterate_are_not_held_against_the_model():
    for name in "pipelined-sgd-nonconvex", "local-ef-nonconvex":
        assert name in VIRTUAL_THEOREMS
        assert bounds.iterate_of(THEOREMS[name]) is Iterate.VIRTUAL
    for name in "ef-sgd-nonconvex", "choco-nonconvex", "local-sgd-convex":
        assert bounds.iterate_of(THEOREMS[name]) is Iterate.MODEL


@pytest.mark.parametrize(
    ("error", "standard_error", "exceeds"),
    [(1.04, 0.01, False), (1.06, 0.01, True), (1.3, 1.0, True), (np.nan, np.nan, True)],
)
def test_wide_scatter_excuses_no_large_error(error, standard_error, exceeds):
    assert bounds.BoundPoint(None, 64, 0.1, error, standard_error, 1.0).exceeds_bound == exceeds


@pytest.mark.slow
@pytest.mark.parametrize(
    ("losses", "theorem", "factor"),
    [
        ("nonconvex", "bsp-nonconvex", 0.8),
        ("convex", "bsp-convex", 0.5),
        ("strongly convex", "bsp-sc-gap", 0.25),
    ],
)
def test_a_bound_that_is_too_low_fails_its_cell_alone(monkeypatch, losses, theorem, factor):
    assert failures(compared("Synchronous SGD", cached_run)) == {}
    scale_bound(monkeypatch, theorem, factor)
    failed = failures(compared("Synchronous SGD", cached_run))
    assert list(failed) == [losses]
    assert theorem in failed[losses]


@pytest.mark.slow
@pytest.mark.parametrize("losses", LOSSES)
def test_a_bound_that_a_run_without_progress_could_meet_fails(monkeypatch, losses):
    comparison = compared("Synchronous SGD", cached_run)[losses]
    theorem = plan_row(BY_NAME["Synchronous SGD"], seed=0).theorems[losses]
    assert comparison.check.status is Status.PASSED

    # On the nonconvex loss, this is below half the initial error, but above the plateau.
    at = Theorem.at
    floor = 0.3 if losses == "nonconvex" else 0.4
    monkeypatch.setattr(Theorem, "at", lambda self, **values: max(floor, at(self, **values)))
    assert theorem.name in failures(compared("Synchronous SGD", cached_run))[losses]


@pytest.mark.slow
def test_shared_noise_exceeds_the_bound(monkeypatch):
    noise = packed_problem.worker_noise
    monkeypatch.setattr(packed_problem, "worker_noise", lambda worker, *args: noise(0, *args))
    assert "nonconvex" in failures(compared("Synchronous SGD"))


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("factor", [-1, 1e-6])
@pytest.mark.parametrize("plant", [wrong_step_in_the_problem, wrong_step_in_the_library])
@pytest.mark.parametrize("row", BY_NAME)
def test_a_model_that_climbs_or_stands_still_fails_in_all_cells(monkeypatch, row, plant, factor):
    plant(monkeypatch, factor)
    failed = failures(compared(row))
    assert list(failed) == list(LOSSES)
    assert all("allows" in detail for detail in failed.values())


@pytest.mark.slow
def test_a_library_that_raises_fails_all_cells_with_its_message(monkeypatch):
    parse = Variant.parse
    monkeypatch.setattr(training.Variant, "parse", lambda text: parse(f"{text}e308"))
    with np.errstate(all="ignore"):
        failed = failures(compared("Synchronous SGD"))
    assert list(failed) == list(LOSSES)
    assert all("raised" in detail for detail in failed.values())


@pytest.mark.slow
@pytest.mark.parametrize("row", BY_NAME)
def test_eight_workers_stay_below_the_bounds(monkeypatch, row):
    for name in "STEPS", "ASYNCHRONOUS_STEPS", "PICTURED_STEPS":
        monkeypatch.setattr(bound_runs, name, 128)
    monkeypatch.setattr(bound_runs, "STEP_SIZES", tuple(2.0 ** np.arange(-13, 0)))
    experiments = [replace(one, fixed={**one.fixed, "n": 8}) for one in EXPERIMENTS[row]]
    study = RowStudy(BY_NAME[row], experiments, seed=1)
    measured = {run: simulate_bound_run(run) for run in study.bound_runs}
    assert {run.training.workers for run in measured} == {8}

    for losses, theorem in study.theorems.items():
        points = [*bounds.bound_points(theorem, losses, measured)]
        assert {point.run for point in points} == {
            run for run in measured if losses in measured[run].errors
        }
        assert [point for point in points if point.exceeds_bound] == []
