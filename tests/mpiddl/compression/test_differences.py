"""Difference compression of updates: EF21, and compressors that the channel must rescale."""

import numpy as np
import pytest

from mpiddl.compression.draws import device_draws
from mpiddl.problems import problems
from mpiddl.problems.placement import OnDevice
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.fake_device import FakeArray, FakeDevice
from tests.mpiddl.recursions import gradients, models, sign, topk

LINES = [
    f"bsp / allreduce / {channel} / layerwise / sgd:0.25"
    for channel in (
        *("fp16", "qsgd:3", "randk:0.3", "randk:0.3,mask=shared", "diff+topk:0.3", "diff+sign"),
        *("diff+randk:0.3,mask=shared", "ef+randk:0.3,mask=shared", "ef+qsgd:1", "ef+randk:0.3"),
        *("diff+qsgd:3", "ef+fp16", "diff+identity", "diana+qsgd:3", "diana+randk:0.3,mask=shared"),
        *("mc:mask=yes,clip=0.1+warmup:2*topk:0.3", "diff+accordion:0.5,messages=2*topk:0.1"),
        "ef+budget:0.3*qsgd:1",
    )
]


def distances(channel, clocks, rate=0.1, n=3):
    """Return |x - x*| along a deterministic run on quadratics of different minima."""
    problem = problems["het"](n, seed=1, sigma2=0.0, zeta2=1.0, spectrum=(0.5, 0.6, 0.8, 1.0))
    line = f"bsp / allreduce / {channel} / whole / none>sgd:{rate}"
    curve = simulate(Run(Variant.parse(line), problem, clocks))[0].curve
    return np.sqrt(curve["distance2"])


@pytest.mark.slow
@pytest.mark.parametrize(
    "channel",
    ["diff+topk:0.25", "diff+sign", "diff+randk:0.25", "diff+qsgd:1", "diff+fp16", "diana+qsgd:1"],
)
def test_ef21_converges_on_heterogeneous_data(channel):
    """EF21: the compressed differences vanish as the gradients converge."""
    assert distances(channel, 700)[-1] < 1e-10


@pytest.mark.slow
def test_all_reduced_differences_converge():
    assert distances("diff+randk:0.25,mask=shared", 700)[-1] < 1e-10
    assert distances("diana+randk:0.25,mask=shared", 700)[-1] < 1e-10


@pytest.mark.slow
@pytest.mark.parametrize("sync", ["bsp", "ssp:2"])
def test_references_start_at_their_mean_after_warmup(sync):
    """An all-reduce reveals only the mean; with ssp:2, two of them are in flight."""
    problem = problems["het"](3, seed=1, sigma2=0.0, zeta2=1.0, spectrum=(0.5, 0.6, 0.8, 1.0))
    line = f"{sync} / allreduce / diff+after:5*topk:0.25 / whole / none>sgd:0.1"
    results = simulate(Run(Variant.parse(line), problem, 250))
    assert len({result.x.tobytes() for result in results}) == 1
    assert results[0].curve["distance2"][-1] < 1e-8


@pytest.mark.slow
def test_direct_compression_stalls():
    away = distances("topk:0.25", 700)
    assert away[-1] > 1e-2
    assert abs(away[-1] / away[-20] - 1) < 0.5  # and no longer move
    assert distances("qsgd:1", 700)[-100:].min() > 1e-2  # noisy, but no closer


def test_ef21_matches_the_recursion():
    problem = problems["het"](3, seed=1, sigma2=0.0, zeta2=1.0)
    x, sent = problem.start(), np.zeros((3, problem.layout.size))
    for t in range(30):
        g = gradients(problem, np.tile(x, (3, 1)), t)
        sent = sent + np.array([topk(v, 0.2) for v in g - sent])
        x = x - 0.125 * sent.mean(axis=0)
    found = models("bsp / allreduce / diff+topk:0.2 / whole / sgd:0.125", problem, 30)
    assert np.allclose(found, x, rtol=0, atol=1e-13)


@pytest.mark.parametrize(("method", "code"), [("topk:0.2", lambda v: topk(v, 0.2)), ("sign", sign)])
def test_downlink_difference_compression_is_double_squeeze(method, code):
    """The difference between the workers' and the server's model is the server residual.

    Paper   p_i = gam g_i + e_i;   e_i <- p_i - C(p_i);   q = mean_i C(p_i) + e;   e <- q - C(q);
            x <- x - C(q)
    """
    problem, n, memory = problems["het"](3, seed=1, sigma2=0.5, zeta2=1.0), 3, 0.0
    x, memories = problem.start(), np.zeros((n, problem.layout.size))
    for t in range(30):
        p = 0.125 * gradients(problem, np.tile(x, (n, 1)), t) + memories
        sent = np.array([code(row) for row in p])
        memories = p - sent
        q = sent.mean(axis=0) + memory
        memory = q - code(q)
        x = x - code(q)
    line = f"bsp / ps:servers=1,down=diff+{method} / ef+{method} / whole / sgd:0.125"
    assert np.allclose(models(line, problem, 30), x, rtol=0, atol=1e-13)
    assert np.abs(memory).max() > 1e-3
    forgetful = line.replace("diff+", "")
    assert not np.allclose(models(forgetful, problem, 30), x, rtol=0, atol=1e-3)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", LINES)
@pytest.mark.parametrize("n", [1, 3])
def test_replicas_are_bitwise_identical_and_reproducible(line, n):
    problem = problems["nc"](n, seed=2, layers=2, zeta2=0.5)
    x = models(line, problem, 12)
    assert (x == x[0]).all()
    assert np.array_equal(x, models(line, problem, 12))


@pytest.mark.slow
@pytest.mark.filterwarnings("error", "ignore::mpiddl.architecture.excess.TrafficWarning")
@pytest.mark.parametrize("line", LINES)
def test_zero_gradients_leave_the_model_unchanged(line):
    problem = problems["nc"](3, seed=0, sigma2=0.0, radius=0.0, layers=2)
    assert not models(line, problem, 5).any()


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", LINES)
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@device_draws()
def test_device_run_is_bitwise_identical_to_host_run(line, dtype):
    host = problems["nc"](3, seed=1, layers=2, dtype=dtype, zeta2=0.5)
    here, there = (
        simulate(Run(Variant.parse(line), each, 8)) for each in (host, OnDevice(host, FakeDevice()))
    )
    for one, other in zip(here, there, strict=True):
        assert isinstance(other.x, FakeArray)
        assert np.array_equal(one.x, other.x.get())
