"""`run` sends a long update without a copy, and servers step by blocks, with the same bits."""

import tracemalloc

import numpy as np
import pytest

import mpiddl
from bench.harness.timing_model import ConstantGradient
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED

pytestmark = pytest.mark.mpi

SHORT = Layout(("a", "b"), ((101,), (30,)))
LONG = Layout(("a", "b"), ((2_000_000,), (1_000_001,)))


class Regression(ConstantGradient):
    """Uses `out` as freely as a problem can: it reads its last gradient, and writes early."""

    def batch(self, worker, step):
        return np.roll(self._fixed_gradient, worker + step)

    def gradient(self, x, batch, out):
        out *= 0.5
        for layer, span in enumerate(self._spans):
            yield PARAMS_NEEDED, layer
            out[span] += x[span] - batch[span]
        yield from ((GRAD_READY, layer) for layer in (1, 0))


@pytest.mark.parametrize(
    "variant",
    [
        "bsp / allreduce:ring / sgd:0.1",
        "bsp / allreduce:ring / layerwise / sgd:0.1",
        "bsp / allreduce / sgd:0.1",
        "ssp:1 / allreduce:ring / sgd:0.1",
        "local:2 / allreduce:ring / momentum:0.1",
        "bsp / ps / sgd:0.1",
        "bsp / ps / layerwise / sgd:0.1",
        "local:2 / ps / adam:0.1",
    ],
)
def test_a_long_model_gets_the_bits_of_a_short_one(comm, variant, monkeypatch):
    job = mpiddl.Run(variant, Regression(comm.size, SHORT), rounds=4, curve=False)
    expected = mpiddl.simulate(job)[comm.rank].x.tobytes()
    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 4)
    assert mpiddl.run(job, comm).x.tobytes() == expected
    assert mpiddl.simulate(job)[comm.rank].x.tobytes() == expected


# Beside x and the gradient: the ring's result; a server's shard, the pushes and the replies.
@pytest.mark.parametrize(
    ("architecture", "buffers"),
    [("allreduce:ring", lambda n: n > 1), ("ps", lambda n: (2 * n - 1) / n)],
    ids=["ring", "ps"],
)
def test_a_step_holds_only_the_vectors_that_it_needs(comm, architecture, buffers):
    problem = ConstantGradient(comm.size, LONG)
    job = mpiddl.Run(f"bsp / {architecture} / sgd:0.1", problem, rounds=3, curve=False)
    peaks = []

    def record_peak(progress):
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.reset_peak()

    tracemalloc.start()
    mpiddl.run(job, comm, callback=record_peak)
    tracemalloc.stop()
    assert peaks[-1] / (4 * LONG.size) < 2 + buffers(comm.size) + 0.25
