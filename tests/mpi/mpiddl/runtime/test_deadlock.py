"""Ranks that wait for each other get an error, and slow ranks never do."""

import threading
import time
from functools import partial

import numpy as np
import pytest

import mpiddl
from tests.mpi.deadlocks import check_at_once, error_of_rank_0

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(5)]


@pytest.fixture(autouse=True)
def fatal_errors(monkeypatch):
    return check_at_once(monkeypatch)


def take_steps(trainer, steps):
    for _ in range(steps):
        trainer.step(trainer.params)


@pytest.mark.parametrize(
    ("variant", "steps", "blocked_after"),
    [
        ("bsp / allreduce:auto", 2, 2),
        ("local:4 / ps", 5, 7),
        ("bsp / gossip:ring", 2, 2),
        ("ssp:2 / allreduce", 2, 4),
        ("ssp:2 / allreduce", 99, 100),  # in the comparison of the replicas
    ],
)
def test_more_steps_before_an_allreduce(comm, variant, steps, blocked_after):
    mpiddl.allreduce(0.0, comm, collective="auto")  # later calls wait in shared memory
    trainer = mpiddl.Trainer(np.ones(8), variant, comm)
    overrun = partial(take_steps, trainer, steps if comm.rank else steps + 9)
    message = error_of_rank_0(comm, trainer, overrun)
    assert f"rank 0 in step() after {blocked_after} steps" in message
    assert f"in mpiddl.allreduce() after {steps} steps" in message


@pytest.mark.parametrize("architecture", ["ps", "allreduce"])
def test_ending_a_round_while_the_others_are_in_an_allreduce(comm, architecture):
    trainer = mpiddl.Trainer(np.ones(8), f"local:manual / {architecture}", comm)
    message = error_of_rank_0(comm, trainer, lambda: comm.rank or trainer.end_round())
    assert "rank 0 in end_round()" in message


@pytest.mark.parametrize("call", ["save", "close"])
def test_stopping_while_the_others_are_in_an_allreduce(comm, tmp_path, call):
    trainer = mpiddl.Trainer(np.ones(8), "bsp / ps", comm)
    stop = partial(trainer.save, tmp_path) if call == "save" else trainer.close
    message = error_of_rank_0(comm, trainer, lambda: comm.rank or stop())
    assert f"rank 0 in {call}() after 0 steps" in message


@pytest.mark.parametrize("variant", ["bsp", "ssp:1 / ps"])
def test_steps_of_different_trainers(comm, variant):
    first, second = (mpiddl.Trainer(np.ones(8), variant, comm) for _ in range(2))
    with pytest.raises(mpiddl.Deadlock, match="another trainer's step"), first, second:
        take_steps(first if comm.rank else second, 3)


@pytest.mark.parametrize(
    "variant", ["bsp / gossip:ring", "local:2 / ps", "ssp:1 / allreduce", "ssp:1 / ps"]
)
def test_slow_ranks_are_no_deadlock(comm, tmp_path, fatal_errors, variant):
    """Two ranks in turn are late for each call. A load turns the rounds back."""
    folder = comm.allgather(tmp_path)[0]
    with mpiddl.Trainer(np.ones(8), variant, comm) as trainer:
        step = partial(take_steps, trainer, 3)
        reduce = partial(mpiddl.allreduce, 0.0, comm)
        calls = [partial(trainer.save, folder), step, reduce, step, partial(trainer.load, folder)]
        for late in range(2):
            for call in [*calls, reduce, step]:
                time.sleep(0.025 * (comm.rank == late))
                call()
    assert not fatal_errors
    assert any(comm.allgather(bool(trainer._comm.heartbeats.statuses)))


@pytest.mark.parametrize("daemon", [False, True])
def test_a_thread_may_yet_make_the_missing_call(comm, fatal_errors, daemon):
    with mpiddl.Trainer(np.ones(8), "bsp", comm) as trainer:

        def reduce_when_suspected():
            while not (trainer._watchdog.diagnosis or trainer._abandoned):
                time.sleep(0.001)
            mpiddl.allreduce(0.0, comm)

        if comm.rank:
            mpiddl.allreduce(0.0, comm)
            take_steps(trainer, 1)
        else:
            thread = threading.Thread(target=reduce_when_suspected, daemon=daemon)
            thread.start()
            take_steps(trainer, 1)
            thread.join()
    assert not fatal_errors
