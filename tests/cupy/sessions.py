"""Streams and reported times of `Trainer` and `run` on two ranks; test_sessions.py starts it."""

import csv
import sys
import time
from pathlib import Path

import cupy
import numpy as np

import mpiddl
from mpiddl.arrays import on_host
from mpiddl.comm.guard import guard
from mpiddl.comm.mpi import MPICommunicator
from tests.cupy.emulator import streams
from tests.cupy.mock_runtime import counted, events

HOUR = 3600.0  # of emulated computation, beside which real delays do not matter
PIPELINED = "ssp:1 / allreduce / int8 / whole / sgd:0.1"  # it has a progress thread


class Clock:
    """Replaces `time.perf_counter`, so that emulated work takes time without any sleep."""

    def __init__(self):
        self.hours = 0
        real = time.perf_counter
        time.perf_counter = lambda: real() + self.hours * HOUR

    def queue_an_hour(self, stream=0):
        streams.enqueue(stream, lambda: setattr(self, "hours", self.hours + 1))


def check_progress_thread_follows_the_caller():
    side, main = cupy.cuda.Stream(non_blocking=True), cupy.cuda.Stream(non_blocking=True)
    with side:
        trainer = mpiddl.Trainer(cupy.ones(64), PIPELINED)
    with main, trainer:
        assert on_host(trainer.params).tolist() == [1] * 64
        with counted():
            for _ in range(20):
                trainer.progress()
                time.sleep(0.003)
        assert events == [("synchronize", 0, side.ptr)], events
        with counted():
            for _ in range(4):
                trainer.step(cupy.ones(64))
                time.sleep(0.01)
        assert {stream for _, _, stream in events} == {main.ptr}


def check_a_stream_for_each_step():
    def train(xp):
        with mpiddl.Trainer(xp.ones(64), "local:2 / allreduce / int8 / whole / sgd:0.1") as trainer:
            for step in range(5):
                with cupy.cuda.Stream(non_blocking=True):
                    trainer.step(xp.arange(64.0) * (step + trainer.rank))
        return on_host(trainer.params)

    np.testing.assert_array_equal(train(cupy), train(np))


def check_batches_on_an_idle_stream(collective, folder):
    """A batch must not get memory that a kernel of the trainer has yet to read."""
    pair = cupy.cuda.Stream(non_blocking=True), cupy.cuda.Stream(non_blocking=True)

    def train(xp):
        with mpiddl.Trainer(xp.ones(64), f"ssp:1 / allreduce:{collective} / sgd:0.5") as trainer:
            trainer._driver.stop_thread()  # it might wait for the other stream in time
            for step in range(8):
                with pair[step % 2]:
                    batches = [xp.full(64, 1e6) for _ in range(8)]
                    pair[step % 2].synchronize()  # before the other stream's work has run
                    trainer.step(xp.arange(64.0) * (step + trainer.rank))
                    if step % 3 == 1:
                        trainer.save(folder)  # the next steps apply and free the pending means
                    del batches
        return on_host(trainer.params)

    np.testing.assert_array_equal(train(cupy), train(np))


def check_memory_comes_from_the_callers_pool_and_returns():
    pool = cupy.cuda.MemoryPool()
    start = cupy.ones(100_000)
    with cupy.cuda.using_allocator(pool.malloc):
        with mpiddl.Trainer(start, "ssp:1 / allreduce / sgd:0.5") as trainer:
            for _ in range(4):
                with cupy.cuda.Stream(non_blocking=True):
                    trainer.step(start)
            during = pool.used_bytes()
        assert pool.used_bytes() < 2.1 * start.nbytes < during  # the model and the gradient stay


def check_a_weight_on_the_gpu():
    weight = cupy.ones(1 + 2 * mpiddl.rank(), "float32").sum()
    with mpiddl.Trainer(cupy.zeros(64), "bsp / allreduce / sgd:1", weight=weight) as trainer:
        trainer.step(cupy.full(64, 4.0 * trainer.rank))
    assert on_host(trainer.params).tolist() == [-3] * 64


def check_the_mean_model(variant):
    def train(xp):
        start = xp.arange(70_000, dtype="float32")  # sums and all-gathers send it in segments
        with mpiddl.Trainer(start, f"{variant} / sgd:0.5") as trainer:
            for _ in range(3):
                trainer.step(xp.ones_like(start) * trainer.rank)
            with cupy.cuda.Stream(non_blocking=True), trainer.mean_model():
                mean = on_host(trainer.params).copy()
        return mean, on_host(trainer.params)

    np.testing.assert_array_equal(train(cupy), train(np))


def check_time_in_the_log(clock, path):
    with mpiddl.Trainer(cupy.ones(64), "bsp / allreduce", log=path) as trainer:
        trainer.step(cupy.ones(64))
        clock.queue_an_hour()
    if trainer.rank == 0:
        last = list(csv.DictReader(path.read_text().splitlines()))[-1]
        assert float(last["seconds"]) > HOUR, last


def check_times_of_a_run(clock):
    problem = mpiddl.problem("digits_mlp", 2, hidden=4, device="cuda")
    variant = mpiddl.Variant.parse("bsp / allreduce:ring / identity / layerwise / sgd:0.1")
    add = MPICommunicator.add
    start = clock.hours

    def slow_add(comm, target, other):  # in a collective, while the worker waits for it
        clock.queue_an_hour()
        return add(comm, target, other)

    def check(progress):
        assert not streams.find(0).pending
        assert progress.seconds // HOUR == clock.hours - start > 0

    MPICommunicator.add = slow_add
    result = mpiddl.run(mpiddl.Run(variant, problem, 3, curve=False), callback=check)
    assert result.exposed_seconds < HOUR < result.train_seconds


if __name__ == "__main__":
    with guard():
        check_progress_thread_follows_the_caller()
        check_a_stream_for_each_step()
        for collective in ("ring", "recursive_doubling"):
            check_batches_on_an_idle_stream(collective, Path(sys.argv[1], collective))
        check_memory_comes_from_the_callers_pool_and_returns()
        check_a_weight_on_the_gpu()
        for exchange in ("ps", "gossip:ring", "allreduce / fp16"):
            check_the_mean_model(f"local:2 / {exchange}")
        emulated = Clock()
        check_time_in_the_log(emulated, Path(sys.argv[1], "log.csv"))
        check_times_of_a_run(emulated)
