"""`allreduce:reduce=scatter`: bytes, results, the automatic choice and the warning."""

import warnings
from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from bench.harness.predict import cost_per_round
from mpiddl.architecture.excess import TrafficWarning
from mpiddl.architecture.means import Averager
from mpiddl.architecture.scatter import ScatteredMean
from mpiddl.arrays import on_host
from mpiddl.comm.simulated import Network
from mpiddl.compression import compressors
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.problems.placement import OnDevice
from tests.fake_device import FakeDevice
from tests.mpiddl.architecture import two_stage
from tests.sampling import sweep
from theory.communication.cost import scatter_allgather

SCATTER = "allreduce:reduce=scatter"
LIMITS = {
    "fp16": 0.51,
    "bf16": 0.51,
    "int8": 0.27,
    "qsgd:4": 0.14,
    "ef+sign": 0.04,
    "ef+topk:0.01": 0.03,
}


def job(
    channel, n=5, architecture=SCATTER, sync="bsp", schedule="whole", rounds=4, rate=0.1, **problem
):
    variant = mpiddl.Variant.parse(f"{sync} / {architecture} / {channel} / {schedule} / sgd:{rate}")
    return mpiddl.Run(variant, mpiddl.problem("iso", n, 0, **{"d": 53, **problem}), rounds, rounds)


def finish(run, **options):
    """Return the common model and the bytes sent."""
    results = mpiddl.simulate(run, **options)
    assert len({result.x.tobytes() for result in results}) == 1
    return results[0].x.tobytes(), results[0].curve["bytes"][-1]


@pytest.mark.slow
@pytest.mark.parametrize("n", sweep(quick=[4, 32], full=[4, 13, 32]))
@pytest.mark.parametrize("channel", LIMITS)
def test_bytes_against_dense_float32(channel, n):
    run = job(channel, n, rounds=1, d=10**5, dtype="float32")
    limit = LIMITS[channel] * 2 * (n - 1) * 4 * 10**5
    assert finish(run)[1] == cost_per_round(run).bytes <= limit
    assert (
        cost_per_round(replace(run, variant=job(channel, n, "allreduce").variant)).bytes > limit
        or n == 4
    )


@pytest.mark.slow
@pytest.mark.parametrize("gather", ["bruck", "ring"])
@pytest.mark.parametrize(("n", "d"), [(1, 9), (2, 10), (5, 3), (5, 53), (6, 60)])
def test_messages_bytes_and_time_follow_the_formula(gather, n, d):
    run = job("fp16", n, f"{SCATTER},gather={gather}", rounds=1, d=d)
    sizes = [2 * part.size + 2 for part in np.array_split(np.empty(d), n) if part.size]
    cost = scatter_allgather(gather, n, sizes, 1e-3, 1e-5)
    curve = mpiddl.simulate(run, Network(1e-3, 1e-5))[0].curve
    assert (curve["messages"][-1], curve["bytes"][-1]) == (cost.messages, cost.bytes)
    if not d % n:
        assert curve["seconds"][-1] == pytest.approx(cost.time)


def means_of(channel, v, rounds, monkeypatch):
    """Return the means (rounds, b) of a run in which the ranks always send v (n, b)."""
    encode, decode, found = Averager.encode, ScatteredMean.decode, []

    def recording(self):
        mean = yield from decode(self)
        if not self.comm.rank:
            found.append(mean.copy())
        return mean

    monkeypatch.setattr(
        Averager, "encode", lambda self, _, finite: encode(self, v[self.comm.rank], finite)
    )
    monkeypatch.setattr(ScatteredMean, "decode", recording)
    finish(job(channel, len(v), rounds=rounds, d=v.shape[1]))
    return np.array(found)


def test_random_k_attains_the_variance_constant(monkeypatch):
    errors = means_of("randk:0.25", np.ones((3, 6000)), 20, monkeypatch) - 1
    assert errors.mean() == pytest.approx(0, abs=0.03)
    assert (errors**2).mean() == pytest.approx(two_stage.variance(3, 3), rel=0.03)


def test_the_contraction_constant_is_attained_by_a_compressor_that_overshoots(monkeypatch):
    v = np.random.default_rng(0).uniform(0.99, 1, (2, 400))
    half = type(compressors.parse("fp16"))
    decode = half.decode

    def overshoots(self, payload, out, key):
        decode(self, payload, out, key)
        out *= 1.099

    monkeypatch.setattr(half, "decode", overshoots)  # delta = 0.99, in the worst direction
    error = ((means_of("fp16", v, 1, monkeypatch) - v.mean(axis=0)) ** 2).mean() / (v**2).mean()
    assert 0.95 < error / (1 - two_stage.contraction(0.99)) <= 1


@pytest.mark.parametrize("memory", ["ef+", ""])
def test_only_error_feedback_bounds_the_accumulated_error(memory, monkeypatch):
    v = np.random.default_rng(0).uniform(0.5, 1, (2, 40))
    lost = (means_of(f"{memory}topk:0.75", v, 40, monkeypatch) - v.mean(axis=0)).cumsum(axis=0)
    bound = two_stage.residual(0.75) * np.sqrt((v**2).sum(axis=1).mean())
    assert (np.linalg.norm(lost, axis=1).max() <= bound) == bool(memory)


@pytest.mark.slow
@pytest.mark.parametrize("name", [*compressors, "terngrad:shared", "each*factors", "after:2*sign"])
def test_every_compressor_runs_or_is_refused_with_a_remedy(name):
    if name in ("atomo", "factors", "terngrad:shared", "each*factors"):
        with pytest.raises(ConfigurationError, match="each shard separately.*: use "):
            finish(job(name))
        assert finish(job(name, 5, "allreduce:reduce=auto")) == finish(
            job(name, 5, "allreduce:reduce=gather")
        )
    else:
        assert np.isfinite(np.frombuffer(finish(job(name, 3, rounds=3))[0])).all()


@pytest.mark.slow
@pytest.mark.parametrize("channel", ["ef+topk:0.3", "fp16"])
def test_device_arrays_give_the_same_model(channel):
    run = job(channel, 3, sync="ssp:1")
    there = mpiddl.simulate(replace(run, problem=OnDevice(run.problem, FakeDevice())))
    assert on_host(there[0].x).tobytes() == finish(run)[0]


def test_an_unknown_form_is_refused():
    with pytest.raises(ConfigurationError, match="gather, scatter, auto or sum"):
        job("sign", architecture="allreduce:reduce=0")


@pytest.mark.slow
@pytest.mark.parametrize(
    "channel", ["ef+qsgd:2", "diana+randk:0.5", "ef+after:3*sign", "mc+threshold"]
)
def test_results_depend_neither_on_delivery_order_nor_on_when_means_are_taken(channel, monkeypatch):
    run = job(channel, 4, sync="ssp:3", rounds=8)
    expected = finish(run)
    for shuffle in range(3):
        assert finish(run, network=Network(1e-3, 1e-6), shuffle=shuffle) == expected
    communicate, decode, taken = ScatteredMean.communicate, ScatteredMean.decode, {}

    def communicate_and_decode(self):
        yield from communicate(self)
        yield lambda: not self.number or (self.comm.rank, self.number - 1) in taken
        taken[self.comm.rank, self.number] = yield from decode(self)

    def stored(self):
        yield from ()
        return taken[self.comm.rank, self.number]

    monkeypatch.setattr(ScatteredMean, "communicate", communicate_and_decode)
    monkeypatch.setattr(ScatteredMean, "decode", stored)
    assert finish(run) == expected


@pytest.mark.slow
@pytest.mark.parametrize("channel", ["ef+topk:0.1", "diff+int8", "qsgd:4"])
def test_divergence_reaches_every_rank(channel):
    with pytest.raises(Diverged):
        finish(job(channel, rounds=6, rate=1e200))


@pytest.mark.slow
@pytest.mark.parametrize("channel", ["fp16", "ef+sign", "ef+topk:0.01", "each*qsgd:4"])
@pytest.mark.parametrize(("n", "d"), [(2, 900), (3, 900), (8, 9), (8, 900)])
def test_auto_takes_the_form_that_sends_less(channel, n, d):
    runs = [
        job(channel, n, f"allreduce:reduce={form}", rounds=1, d=d, layers=3)
        for form in ("gather", "scatter", "auto")
    ]
    assert finish(job(channel, n, "allreduce:auto", rounds=1, d=d, layers=3)) == finish(runs[2])
    *forms, auto = found = [finish(run) for run in runs]
    assert auto == min(forms, key=lambda result: result[1])
    assert [sent for _, sent in found] == [cost_per_round(run).bytes for run in runs]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("channel", "n", "architecture", "remedy"),
    [
        ("fp16", 5, "allreduce", "allreduce:reduce=scatter"),
        ("after:1*fp16", 5, "allreduce:ring", "allreduce:reduce=scatter"),
        ("threshold:1e-9", 3, "allreduce", "allreduce:reduce=scatter"),
        ("topk:1.0", 2, "allreduce", "use identity"),
        ("fp16", 3, "allreduce", None),
        ("threshold:1e9", 3, "allreduce", None),
        ("fp16", 5, "allreduce:reduce=gather", None),
        ("fp16", 5, "allreduce:reduce=auto", None),
        ("topk:1.0", 1, "allreduce", None),
    ],
)
def test_one_warning_if_compression_sends_more(channel, n, architecture, remedy):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        finish(job(channel, n, architecture, schedule="layerwise", layers=3, dtype="float32"))
    assert [one.category for one in caught] == [TrafficWarning] * bool(remedy)
    assert all(remedy in str(one.message) for one in caught)


@pytest.mark.filterwarnings("error")
def test_no_warning_if_only_a_small_bucket_sends_more():
    run = job("ef+sign", 4, "allreduce", schedule="layerwise")
    run = replace(run, problem=mpiddl.problem("breast_cancer", 4, 0))
    assert min(bucket.size for bucket in run.plan.buckets) == 1
    finish(run)
