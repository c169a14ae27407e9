"""Training with two threads on CuPy's per-thread default stream; test_sessions.py starts it."""

import sys
from functools import partial
from unittest.mock import patch

import cupy
import numpy as np

import mpiddl
from mpiddl.arrays import on_host
from mpiddl.comm.guard import guard
from mpiddl.comm.watchdog import BACKGROUND
from mpiddl.devices import cuda
from mpiddl.reference import eager_allreduce
from tests.cupy.emulator import streams
from tests.launcher import wait_until
from tests.mpiddl.reference.reference_driver import run_main

PIPELINES = "ssp:1 / allreduce:ring", "ssp:1 / allreduce", "ssp:1 / allreduce / int8"


def train(xp, variant):
    """Return the model of a training whose rounds the progress thread completes."""
    with mpiddl.Trainer(xp.zeros(64), f"{variant} / sgd:0.1") as trainer:
        for _ in range(4):
            trainer.step(trainer.params - (1 + trainer.rank))
            wait_until(partial(has_finished_round, trainer), "the round is complete")
    return on_host(trainer.params)


def has_finished_round(trainer):
    with trainer._driver.lock:
        return all(task.label == BACKGROUND for task in trainer._driver.engine.unfinished)


def check_the_null_handle():
    """CuPy launches the kernels for handle 0, PyTorch's default, on the thread's stream."""
    queue = streams.find(streams.PER_THREAD_HANDLE)
    with cuda(0).on_stream(0):
        cupy.ones(3)
        assert queue.pending
    assert not queue.pending


def check_the_eager_allreduce():
    def compare(function, comm, thread, x, **arguments):
        x += 1
        assert thread.submit(on_host, x).result()[0] == 1
        return function(comm, thread=thread, x=x, **arguments)

    with patch.multiple(eager_allreduce, STEPS=2, SIZE=4):
        run_main(eager_allreduce, ["--device", "cuda"], compare)


if __name__ == "__main__":
    with guard():
        if sys.argv[1] == "script":
            cupy.cuda.Stream.ptds.use()
        for variant in PIPELINES:
            np.testing.assert_allclose(train(cupy, variant), train(np, variant), rtol=1e-12)
        if sys.argv[1] == "variable":
            check_the_null_handle()
            check_the_eager_allreduce()
