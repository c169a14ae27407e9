"""Every compressor and channel when one rank has non-finite or zero gradients."""

import numpy as np
import pytest

from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, problem, problems
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.channel_specs import every_compressor, texts
from tests.mpiddl.poisoned import Poisoned


class ZeroGradient:
    """A problem whose worker 0 has gradients of zero."""

    def __init__(self, problem):
        self._problem = problem

    def __getattr__(self, name):
        return getattr(self._problem, name)

    def batch(self, worker, step):
        return worker, self._problem.batch(worker, step)

    def gradient(self, x, batch, out):
        worker, own = batch
        for event in self._problem.gradient(x, own, out):
            if worker == 0:
                out[...] = 0
            yield event


def job(channel, objective, clocks=8):
    line = f"bsp / allreduce / {channel} / layerwise / sgd:0.1"
    return Run(Variant.parse(line), objective, clocks, eval_every=1)


@pytest.mark.slow
@every_compressor
def test_non_finite_value_stops_all_ranks(compressor):
    for channel in texts(compressor):
        objective = Poisoned(problems["iso"](3, seed=0, layers=2), np.nan)
        with pytest.raises(Diverged, match="rank 1 .* round 5;") as error:
            simulate(job(channel, objective))
        assert np.isfinite(error.value.result.curve["loss"][:6]).all()


@pytest.mark.slow
@pytest.mark.filterwarnings("error", "ignore::mpiddl.architecture.excess.TrafficWarning")
@every_compressor
def test_rank_with_zero_gradients_receives_other_updates(compressor):
    """Payloads may then differ in size, or be empty."""
    objective = problems["iso"](3, seed=0, layers=2, radius=3.0)
    for channel in texts(compressor):
        results = simulate(job(channel, ZeroGradient(objective)))
        assert len({result.x.tobytes() for result in results}) == 1
        assert np.isfinite(results[0].x).all()
        assert objective.loss(results[0].x) < objective.loss(objective.start())


@pytest.mark.parametrize("size", [60000.0, 1e-7])
def test_fp16_mean_neither_overflows_nor_underflows(size):
    """Decoded values are accumulated in the model's dtype."""

    def gradient(x, batch, out):
        yield PARAMS_NEEDED, 0
        out[...] = size
        yield GRAD_READY, 0

    objective = problems["iso"](8, seed=0, radius=0.0, dtype=np.float32)
    objective.gradient = gradient
    results = simulate(Run(Variant.parse("bsp / allreduce / fp16 / whole / sgd:1"), objective, 1))
    for result in results:
        assert np.allclose(result.x, -size, rtol=2**-10, atol=0)


@pytest.mark.parametrize("dtype", [np.float16, np.longdouble, np.int64, ">f4"])
def test_unsupported_dtype_is_rejected_by_name(dtype):
    objective = problems["iso"](2, seed=0)
    objective.dtype = np.dtype(dtype)
    with pytest.raises(
        ConfigurationError, match=f"unsupported dtype {np.dtype(dtype)}: .* float64$"
    ):
        simulate(job("identity", objective))


@pytest.mark.slow
@pytest.mark.parametrize(
    "cell",
    [
        *("bsp / allreduce", "ssp:2 / allreduce", "asp / allreduce:quorum=solo"),
        *(
            "local:2 / dynamic:0.001",
            "ssp:2 / ps:down=diff+warmup:3*topk:0.1",
            "asp / ps:servers=2",
        ),
        *("bsp / ps:backup=1", "asp / dc_asgd", "asp:period=2 / easgd", "bsp / gossip:ring"),
        *("ssp:2 / gossip:ring", "bsp / d2:ring", "bsp / tracking:ring"),
        "bsp / push_sum:one_peer_exponential",
    ],
)
def test_receiver_tracks_the_compressor_stage(cell):
    """Payload sizes differ between stages, and senders run at different speeds."""
    line = f"{cell} / diff+warmup:3,steps=2,by=1.5*topk:0.4 / layerwise / sgd:0.05"
    objective = problem("breast_cancer", 4)
    run = Run(
        Variant.parse(line), objective, 30, compute_seconds=lambda worker, step: 1e-3 * (1 + worker)
    )
    result = simulate(run, Network(1e-4, 1e-8), shuffle=1)[0]
    assert objective.loss(result.x) < 0.6 * objective.loss(objective.start())
