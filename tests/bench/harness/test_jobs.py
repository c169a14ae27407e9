"""Comparison of MPI and simulated runs, and assignment of jobs to ranks."""

from dataclasses import replace

import numpy as np
import pytest

from bench.harness.jobs import Job, Outcome, first_difference
from bench.harness.runner import assign_to_ranks, estimated_cost, simulate_job
from bench.harness.variants import NAMED_VARIANTS, full_specs
from bench.perfmodel.cluster import NETWORKS
from bench.predictions.tables import ProblemTable
from mpiddl import stragglers
from mpiddl.event_log import replay_order_of
from mpiddl.problems import problem
from mpiddl.runtime.record import COLUMNS, Curve
from mpiddl.train import Run
from mpiddl.variant import Variant

NETWORK = NETWORKS["10gbe"].network


def job(name="ef-top-k", seed=0, **more) -> Job:
    variant = Variant.parse(f"{NAMED_VARIANTS[name]} / sgd:0.5")
    objective = problem("breast_cancer", 4 - variant.architecture.servers, seed)
    return Job(name, Run(variant, objective, 8, eval_every=2), **more)


@pytest.fixture(scope="module")
def execution():
    return simulate_job(job())


def altered(execution, column, row=-1, by=1e-16):
    rows = [list(values) for values in execution.curve.rows]
    rows[row][COLUMNS.index(column)] += by or 1
    return replace(execution, curve=Curve(tuple(map(tuple, rows))))


def test_the_network_changes_only_the_time(execution):
    assert not first_difference(execution, execution, traffic_lags=False)
    elsewhere = simulate_job(job(network=NETWORK))
    assert elsewhere.curve["seconds"][-1] > execution.curve["seconds"][-1]
    assert not first_difference(execution, elsewhere, traffic_lags=False)


@pytest.mark.parametrize(
    "column", [name for name in COLUMNS if name not in ("seconds", "accuracy")]
)
def test_a_slightly_different_column_is_named(execution, column):
    other = altered(execution, column, by=0 if column in ("clock", "step") else 1e-12)
    assert column in first_difference(execution, other, traffic_lags=False)


def test_seed_model_bytes_and_divergence_are_compared(execution):
    assert first_difference(execution, simulate_job(job(seed=1)), traffic_lags=False)
    for other, what in (
        (replace(execution, digests=(*execution.digests[:-1], "")), "rank 3"),
        (replace(execution, sent=execution.sent + 1), "bytes"),
        (replace(execution, received=execution.received - 1), "bytes"),
        (replace(execution, diverged=True), "diverged"),
    ):
        assert what in first_difference(execution, other, traffic_lags=False)


def test_two_diverged_runs_count_as_equal(execution):
    diverged = replace(execution, diverged=True)
    assert not first_difference(diverged, altered(diverged, "loss"), traffic_lags=False)


def test_timing_dependent_runs_compare_bytes_only_at_the_end(execution):
    early = altered(execution, "bytes", row=1, by=8.0)
    assert first_difference(execution, early, traffic_lags=False)
    assert not first_difference(execution, early, traffic_lags=True)
    assert first_difference(execution, altered(execution, "bytes", by=8.0), traffic_lags=True)
    assert first_difference(
        execution, altered(execution, "loss", row=1, by=1e-9), traffic_lags=True
    )


def test_an_outcome_compares_mpi_with_the_simulator(execution):
    alone = Outcome.of(job(), execution, None, None)
    assert alone.identical is None
    assert alone.mpi_curve is None
    assert alone.sent == alone.received == execution.sent
    both = Outcome.of(job(), execution, execution, None)
    assert both.identical is True
    other = Outcome.of(job(), execution, altered(execution, "loss"), None)
    assert other.identical is False
    assert "loss" in other.difference


def test_a_timing_dependent_run_is_compared_with_its_replay():
    """Each of two runs is reproduced by its own arrival order only."""
    computes = (
        (lambda worker, step: 1e-3 * (1 + worker)),
        (lambda worker, step: 1e-3 * (3 - worker)),
    )
    first, second = (
        simulate_job(replace(job("asp"), run=replace(job("asp").run, compute_seconds=compute)))
        for compute in computes
    )
    assert first_difference(first, second, traffic_lags=True)
    outcomes = {}
    for recorded in (first, second):
        again = replace(job("asp").run, replay_order=replay_order_of(recorded.event_log))
        replay = simulate_job(replace(job("asp"), run=again))
        outcomes[recorded is second] = Outcome.of(job("asp"), first, second, replay).identical
    assert outcomes == {False: False, True: True}


def test_jobs_are_assigned_once_and_balanced_over_ranks():
    table = ProblemTable("breast_cancer", {}, 8, 0, NETWORK, stragglers.parse("constant:0", 0), 64)
    jobs = [table.job(spec, 0.3) for spec in full_specs("breast_cancer", False)]
    for ranks in (1, 3, 8, 100):
        assignments = assign_to_ranks(jobs, ranks)
        assert sorted(index for assigned in assignments for index in assigned) == list(
            range(len(jobs))
        )
        loads = [
            sum(estimated_cost(jobs[index].run) for index in assigned) for assigned in assignments
        ]
        longest = max(estimated_cost(one.run) for one in jobs)
        assert max(loads) - min(loads) <= longest
        assert assign_to_ranks(jobs, ranks) == assignments


def test_watched_jobs_have_traces_and_the_same_curve(execution):
    seen = simulate_job(replace(job(), traced=True))
    assert len(seen.traces) == 4
    assert np.array_equal(seen.curve["loss"], execution.curve["loss"])
    assert seen.digests != execution.digests  # digests include the traces


@pytest.mark.slow
@pytest.mark.parametrize("ranks", [4, 7])
@pytest.mark.parametrize("name", ["bsp", "local-4", "power-sgd", "layerwise", "pipe-1", "eager-3"])
def test_batching_the_collectives_changes_no_result(name, ranks, monkeypatch):
    variant = Variant.parse(f"{NAMED_VARIANTS[name]} / sgd:0.1")
    objective = problem("nc", ranks, 0, d=6, layers=2)
    run = Run(variant, objective, 4, 1, lambda worker, step: 1e-5 * ((worker + step) % 3))
    found = simulate_job(Job(name, run, network=NETWORK))
    monkeypatch.setattr("bench.harness.runner._batched", lambda job: False)
    by_messages = simulate_job(Job(name, run, network=NETWORK))
    assert not first_difference(found, by_messages, traffic_lags=False)
    assert np.array_equal(found.curve["seconds"], by_messages.curve["seconds"])
    assert found.wait_fraction == by_messages.wait_fraction
