"""Low-rank training: PowerSGD against a NumPy reference, sufficient factors against dense SGD."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

RATE = 0.5


def run(compression, objective):
    """Return the models of all workers after 8 rounds."""
    variant = Variant.parse(f"bsp / allreduce / {compression} / whole / sgd:{RATE}")
    return [result.x for result in simulate(Run(variant, objective, 8))]


def paper(objective, clocks, rank, remember=True):
    """Return the model after the given rounds of Algorithms 1 and 2 of PowerSGD."""
    shapes, n = objective.layout.shapes, objective.workers
    draws = MessageKey(objective.seed, 0, 0).shared_rng()
    q = {k: draws.standard_normal((rank, s[1])).T for k, s in enumerate(shapes) if len(s) == 2}
    x, memory = objective.start(), np.zeros((n, objective.layout.size))
    for clock in range(clocks):
        gradients = np.empty_like(memory)
        for worker in range(n):
            for _ in objective.gradient(x, objective.batch(worker, clock), gradients[worker]):
                pass
        delta = RATE * gradients + memory
        sent = delta.copy()  # biases are not compressed
        for k in q:
            span = objective.layout.span(k)
            matrices = delta[:, span].reshape(n, *shapes[k])
            p = np.linalg.qr((matrices @ q[k]).mean(axis=0))[0]
            each = matrices.transpose(0, 2, 1) @ p
            q[k] = each.mean(axis=0)
            sent[:, span] = (p @ each.transpose(0, 2, 1)).reshape(n, -1)
        memory = (delta - sent) * remember
        x = x - sent.mean(axis=0)
    return x


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("n", [1, 2, 3, 5])
@pytest.mark.parametrize("compression", ["ef+powersgd:2", "powersgd:2"])
def test_powersgd_matches_the_paper(compression, n):
    objective = problem("digits_mlp", n, seed=1)
    models = run(compression, objective)
    expected = paper(objective, 8, 2, remember="ef" in compression)
    assert np.allclose(models, expected, rtol=0, atol=1e-9)
    assert not np.allclose(
        models, paper(objective, 8, 2, "ef" not in compression), rtol=0, atol=1e-3
    )


def test_sufficient_factors_are_exact_at_rank_equal_to_batch_size():
    objective = problem("digits_mlp", 3, seed=1, batch=9)
    everything = run("identity", objective)
    assert np.allclose(run("factors:9", objective), everything, rtol=0, atol=1e-9)
    assert not np.allclose(run("factors:8", objective), everything, rtol=0, atol=1e-4)
