"""The packed problem meets the theorems' assumptions, and its runs are those of their variants."""

from itertools import pairwise

import numpy as np
import pytest

from bench.output.schema import CONVEX, LOSSES, NONCONVEX, STRONGLY_CONVEX
from bench.predictions.translate import algorithm_of
from bench.rates.command import plan_row
from bench.rates.errors import errors_of
from bench.rates.experiments import EXPERIMENTS, on_ranks
from bench.rates.methods import METHODS
from bench.rates.packed_problem import (
    DRIFT,
    NOISE,
    SMALL_CURVATURE,
    START,
    Block,
    PackedProblem,
    worker_noise,
)
from bench.rates.training import library_run
from mpiddl import simulate
from mpiddl.train import Run
from theory.catalogue import THEOREMS
from theory.communication.mixing import measured_lam
from theory.curves.guarantees import select_for_any_order, select_theorem
from theory.curves.hard_function import slopes

BY_NAME = {method.name: method for method in METHODS}
GRID = np.linspace(-4, 4, 33)


def gradients(block, workers=2):
    """Return the workers' gradients (workers, GRID, entries) at step size 1."""
    problem = PackedProblem([block._replace(step_sizes=(1.0,))], workers=workers, steps=1, seed=0)
    found = np.zeros((workers, len(GRID), block.samples))
    for worker in range(workers):
        for x, out in zip(GRID, found[worker], strict=True):
            list(problem.gradient(np.full(block.samples, x), (worker, 0), out))
    return found


@pytest.mark.parametrize("workers", [2, 3, 8])
def test_the_noise_is_independent_between_workers_and_has_one_sum(workers):
    shape = 200, 100
    noise = np.array([worker_noise(i, workers, shape, seed=5).ravel() for i in range(workers)])
    assert np.cov(noise) == pytest.approx(np.eye(workers), abs=0.05)
    single = worker_noise(0, 1, shape, seed=5).ravel()
    np.testing.assert_allclose(noise.sum(axis=0) / workers**0.5, single, atol=1e-5)


@pytest.mark.parametrize(
    ("losses", "derivative"),
    [(NONCONVEX, slopes(GRID)), (CONVEX, GRID.clip(-1, 1)), (STRONGLY_CONVEX, GRID)],
)
def test_the_workers_differ_and_their_mean_is_the_loss_that_is_measured(losses, derivative):
    found = gradients(Block(losses, DRIFT, (), samples=2, zeta=1.5, spread=0.5), workers=4)
    assert found.mean(axis=0)[:, 0] == pytest.approx(derivative)
    assert np.abs(found[0] - found[-1]).min() > 1


def test_an_entry_behaves_as_in_a_run_of_its_own():
    blocks = [Block(losses, NOISE, (0.1, 0.4), samples=4, sigma=1.0) for losses in LOSSES]

    def models(some_blocks):
        problem = PackedProblem(some_blocks, workers=2, steps=8, seed=0)
        simulate(Run("local:2 / allreduce / sgd:1", problem, rounds=4, curve=False))
        return problem.models

    alone = np.concatenate([models([block]) for block in blocks], axis=2)
    np.testing.assert_allclose(models(blocks), alone)
    assert len(np.unique(alone[-1])) == alone.shape[2]


def test_the_errors_of_known_curves():
    steps = np.arange(64)[:, None, None]
    falling = errors_of(Block(STRONGLY_CONVEX, START, (1.0,), 1), np.exp(-steps / 10), [16, 64])
    assert [error.value for error in falling] == pytest.approx([5 / 16, 5 / 64])

    models = np.ones_like(steps) * np.array([3.0, 0.5])
    for losses, value in (NONCONVEX, 0.25), (CONVEX, 0.125):
        models[..., 0] = {NONCONVEX: 1.0, CONVEX: 3.0}[losses]
        assert errors_of(Block(losses, NOISE, (1.0, 2.0), 1), models, [64]) == [(value, 2.0)]


@pytest.mark.parametrize(
    ("ranks", "workers"), [(4, (2, 4)), (6, (2, 4, 6)), (32, (2, 4, 8, 16, 32)), (33, (2, 33))]
)
def test_the_workers_under_mpi_fill_the_job(ranks, workers):
    found = on_ranks(EXPERIMENTS["Local SGD"][0], ranks).workers
    assert (found[0], found[-1]) == (2, ranks)
    assert {*workers} <= {*found}
    assert all(first < second <= 2 * first for first, second in pairwise(found))


@pytest.mark.slow
@pytest.mark.parametrize(("ranks", "expected"), [(3, set()), (4, {NOISE})])
def test_local_sgd_s_noise_runs_under_mpi_if_the_job_is_large_enough(ranks, expected):
    trainings = plan_row(BY_NAME["Local SGD"], seed=0, ranks=ranks).trainings
    assert {block.cause for one in trainings if one.under_mpi for block in one.blocks} == expected


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS, ids=BY_NAME)
def test_each_worker_s_loss_is_in_the_class_of_its_cell(method):
    for block in {block for one in plan_row(method, seed=0).trainings for block in one.blocks}:
        found = gradients(block._replace(samples=2))
        curvatures = np.diff(found, axis=1) / np.diff(GRID)[0]
        if block.losses == NONCONVEX:
            assert curvatures.mean(axis=0).min() < 0
        else:
            assert curvatures.min() >= (-1e-9 if block.losses == CONVEX else SMALL_CURVATURE / 2)


def assert_covered(algorithm, order):
    """Require that the order's theorem covers the algorithm, at least with small step sizes."""
    select = select_for_any_order if algorithm.asynchronous else select_theorem
    name, specific = select(algorithm, order.assumptions == "IID data")
    assert name == order.theorem
    if not algorithm.asynchronous:
        values = {"n": algorithm.n, "H": algorithm.period, **algorithm.omega_delta(), **specific}
        values |= {"gam": 1e-6, "T": 64 * algorithm.period}
        values = dict.fromkeys(THEOREMS[name].symbol_names, 1) | values
        assert not THEOREMS[name].violated_conditions(**values)


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS, ids=BY_NAME)
def test_each_run_has_the_letters_and_the_variant_of_its_theorem(method):
    study = plan_row(method, seed=0)
    of_recursion = algorithm_of(method.settings[0].library_run(seed=0))
    for comparison in study.comparisons:
        for values, training in comparison.points:
            problem = PackedProblem(training.blocks, workers=training.workers, steps=64, seed=0)
            algorithm = algorithm_of(library_run(training, problem))

            assert algorithm.n == values["n"]
            assert algorithm.period == values.get("H", 1)
            assert algorithm.architecture == of_recursion.architecture
            assert algorithm.asynchronous == of_recursion.asynchronous
            assert algorithm.uplink.memory == of_recursion.uplink.memory
            for losses in comparison.experiment.losses:
                assert algorithm.mixes_first == study.orders[losses].theorem.endswith("-cta")

            constants = algorithm.omega_delta()
            if NONCONVEX in comparison.experiment.losses:
                assert_covered(algorithm, study.orders[NONCONVEX])
            if "q" in values:
                assert 1 + constants["omega"] == pytest.approx(values["q"], rel=0.01)
            if "delta" in values:
                assert constants["delta"] == pytest.approx(values["delta"], rel=0.01)
            if "p" in values:
                (matrix,) = algorithm.matrices if "delta" in values else algorithm.mixing
                assert 1 - measured_lam(matrix) == pytest.approx(values["p"])
