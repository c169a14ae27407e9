"""Runs that are in flight together give what each gives alone."""

from dataclasses import replace

import numpy as np
import pytest

from bench.harness import interleaving
from bench.harness.jobs import Job, first_difference, traffic_may_lag
from bench.harness.runner import JobRunner, simulate_job
from bench.output.console import Progress
from mpiddl.errors import ProtocolError
from mpiddl.event_log import replay_order_of
from mpiddl.problems import problem
from mpiddl.train import Run
from mpiddl.variant import Variant

pytestmark = pytest.mark.mpi
VARIANTS = [
    "bsp / allreduce / identity / layerwise",
    "bsp / allreduce:auto / identity / whole",
    "bsp / allreduce:auto / identity / layerwise",
    "ssp:2 / allreduce / ef+topk:0.2 / layerwise",
    "local:2 / ps / ef+sign / whole",
    "bsp / shared / identity / whole",
    "bsp / gossip:ring / identity / whole",
    "ssp:1 / ps / identity / whole",
    "asp / pairwise:complete / identity / whole",
]
NATIVE = "bsp / allreduce:native / identity / whole"


@pytest.fixture
def crowded(monkeypatch):
    monkeypatch.setattr(interleaving, "CROWDED_RANKS_PER_CORE", 0)


def job_of(text, instance):
    run = Run(Variant.parse(f"{text} / sgd:0.1"), instance, 6, 2, compute_seconds=1e-4)
    return Job(text, run, mpi=True)


def test_interleaved_runs_equal_their_simulations(comm, crowded, monkeypatch):
    monkeypatch.delattr(JobRunner, "_run_batch")
    instance = problem("breast_cancer", comm.size, 0)
    jobs = [job_of(text, instance) for text in VARIANTS]
    executions = JobRunner(comm, Progress(None)).all_under_mpi(jobs)
    differences = {}
    for job, execution in zip(jobs, executions, strict=not comm.rank):
        order = None if execution.event_log is None else replay_order_of(execution.event_log)
        expected = simulate_job(Job(job.key, replace(job.run, replay_order=order)))
        differences[job.key] = first_difference(expected, execution, traffic_may_lag(job.run))
    assert comm.allgather(differences)[0] == dict.fromkeys(VARIANTS, "")


def test_a_single_job_returns_its_result_on_rank_0(comm):
    job = job_of(VARIANTS[0], problem("breast_cancer", comm.size, 0))
    execution = JobRunner(comm, Progress(None)).under_mpi(job)
    digests = comm.allgather(execution and execution.digests)
    assert digests == [simulate_job(job).digests] + [None] * (comm.size - 1)


def test_native_collectives_and_problems_with_state_run_alone(comm):
    instance = problem("breast_cancer", comm.size, 0)
    assert interleaving.can_interleave(job_of(VARIANTS[0], instance).run)
    assert not interleaving.can_interleave(job_of(NATIVE, instance).run)
    instance.begin = print
    assert not interleaving.can_interleave(job_of(VARIANTS[0], instance).run)


def test_a_miscounted_message_of_one_run_is_found(comm):
    def correct(view, engine):
        yield

    def miscounts(view, engine):
        yield
        view.traffic.count_sent(0, 8)

    assert interleaving.run_interleaved(comm, [correct, correct]) == [None, None]
    with pytest.raises(ProtocolError, match="sent and received differ"):
        interleaving.run_interleaved(comm, [correct, miscounts])


def test_objects_of_any_size_are_scattered_and_gathered(comm):
    arrays = [np.arange(100_000 * rank) for rank in range(comm.size)]
    own = comm.scatter(() if comm.rank else arrays)
    for gathered, array in zip(comm.allgather(own), arrays, strict=True):
        np.testing.assert_array_equal(gathered, array)
        assert gathered.flags.writeable
