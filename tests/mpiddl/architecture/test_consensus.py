"""Once the gradients vanish, every architecture brings the models together and keeps their mean."""

import numpy as np
import pytest

from mpiddl.architecture import architectures
from mpiddl.architecture.pairwise import PairwiseExchange
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.mpiddl.architecture.gossip_runs import NETWORK

ROUNDS = 90
TOLERANCE = 1e-3  # of distances that start at 1

KEEP_THE_MEAN = [
    "bsp / allreduce",
    "ssp:2 / allreduce",
    "asp / allreduce:quorum=solo",
    "bsp / shared",
    "local:2 / dynamic:1e-9",
    "bsp / ps",
    "ssp:2 / ps",
    "asp / ps",
    "bsp / gossip:ring",
    "local:2 / gossip:path",
    "asp / pairwise:ring",
    "asp / pairwise:path",
    "bsp / d2:path",
    "bsp / dcd:path",
    "bsp / ecd:path",
    "bsp / tracking:path",
    "bsp / push_sum:exponential",
]
# These drop or rescale late updates, mix old models, or share the sum with a central model.
MOVE_THE_MEAN = [
    "bsp / ps:backup=1",
    "asp / dc_asgd:0.1",
    "asp / staleness_aware",
    "asp / buffered:2",
    "ssp:2 / gossip:ring",
    "asp / gossip:ring",
    "bsp / easgd",
    "asp / easgd",
]
TIMINGS = {
    "equal": 1.0,
    "random": lambda worker, step: np.random.default_rng([worker, step]).uniform(0.5, 1.5),
}


class OneGradient(SyntheticProblem):
    """Worker i's first step adds 1 to entry i. All later gradients are zero."""

    optimum = None

    def __init__(self, workers):
        super().__init__("one gradient", workers, 0, d=workers, curvature=(1.0, None), radius=0.0)
        self.last_read = np.zeros((workers, workers))

    def batch(self, worker, step):
        return worker, step

    def gradient(self, x, batch, out):
        worker, step = batch
        yield PARAMS_NEEDED, 0
        self.last_read[worker] = x
        out[...] = 0
        out[worker] = -1 if step == 0 else 0
        yield GRAD_READY, 0


def last_models(variant, workers, timing):
    """Return the models of the last step, so that a final averaging cannot hide a fault."""
    problem = OneGradient(workers)
    run = Run(f"{variant} / sgd:1", problem, ROUNDS, compute_seconds=TIMINGS[timing], curve=False)
    simulate(run, NETWORK)
    return problem.last_read


@pytest.mark.slow
@pytest.mark.parametrize("timing", TIMINGS)
@pytest.mark.parametrize("workers", [2, 3])
@pytest.mark.parametrize("variant", KEEP_THE_MEAN + MOVE_THE_MEAN)
def test_models_come_together_without_gradients(variant, workers, timing):
    models = last_models(variant, workers, timing)
    assert np.ptp(models, axis=0).max() < TOLERANCE
    assert models.max() > 0.1  # they did not just return to the start
    if variant in KEEP_THE_MEAN:
        assert models.mean(axis=0) == pytest.approx(1 / workers)


def test_every_architecture_is_covered():
    covered = {type(Variant.parse(text).architecture) for text in KEEP_THE_MEAN + MOVE_THE_MEAN}
    registered = (architectures[name] for name in architectures)
    assert covered == {cls for cls in registered if cls.__module__.startswith("mpiddl.")}


def test_models_that_swap_do_not_come_together(monkeypatch):
    monkeypatch.setattr(PairwiseExchange, "_requests_cross", lambda self, requester: False)
    assert np.ptp(last_models("asp / pairwise:ring", 2, "equal"), axis=0).max() == 1
