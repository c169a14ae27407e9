"""`allreduce:reduce=sum`: its bytes, its rounding error, its range and what it refuses."""

import sys
from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from bench.harness.predict import cost_per_round
from bench.predictions.translate import missing_reference
from mpiddl.architecture import half_sum
from mpiddl.architecture.half_formats import BFLOAT16, FLOAT16
from mpiddl.arrays import BLOCK_ENTRIES, on_host
from mpiddl.comm.collectives import by_host, halving_doubling, ring
from mpiddl.comm.simulated import SimulatedCommunicator
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.replica import BucketState
from mpiddl_extras.measuring.links.host_bytes import bytes_between_hosts
from tests.mpiddl.architecture.test_scatter import finish, job

SUM = "allreduce:auto,reduce=sum"
SIGNIFICANT_BITS = {"fp16": 11, "bf16": 8}
both_formats = pytest.mark.parametrize("channel", SIGNIFICANT_BITS)


def mean_of(channel, v, hosts=()):
    """Return the mean of the ranks' updates `v` (n, b), and the bytes (n, n) sent between them."""
    n, b = v.shape
    means = []
    sent = np.zeros((n, n), int)

    class Recorded(half_sum._SummedMean):
        def __init__(self, averager, update, tag):
            super().__init__(averager, v[averager.comm.rank].copy(), tag)

        def decode(self):
            means.append(on_host((yield from super().decode())))
            for peer, count in self.comm.traffic.sent_to.items():
                sent[self.comm.rank, peer] = count.bytes
            return np.zeros(2)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(half_sum, "_SummedMean", Recorded)
        patch.setattr(SimulatedCommunicator, "hosts", hosts, raising=False)
        patch.setattr(by_host, "RING_MIN_BYTES", 2)
        mpiddl.simulate(job(channel, n, SUM, rounds=1, d=2))
    assert len({mean.tobytes() for mean in means}) == 1
    return means[0], sent


def updates(n, b=200, dtype="float32"):
    """Return updates with a common part, all in [0.25, 1) or its negative."""
    rng = np.random.default_rng(n)
    common = rng.uniform(0.5, 1, b) * rng.choice([-1, 1], b)
    return (common * rng.uniform(0.5, 1, (n, b))).astype(dtype)


def error(channel, mean, v):
    """Return the RMS relative error of the entries, in units of the largest of one rounding."""
    exact = (v.astype(float) / len(v)).sum(axis=0)
    return np.sqrt(np.mean((mean / exact - 1) ** 2)) * 2 ** SIGNIFICANT_BITS[channel]


@pytest.mark.slow
@pytest.mark.parametrize("n", range(2, 33))
def test_it_sends_half_of_dense_as_its_formula_says(n):
    run = job("fp16", n, SUM, rounds=1, d=101, dtype="float32")
    curve = mpiddl.simulate(run)[0].curve
    cost = cost_per_round(run)
    assert (curve["messages"][-1], curve["bytes"][-1]) == (cost.messages, cost.bytes)
    assert cost.bytes <= 0.51 * 2 * (n - 1) * 4 * 101


@pytest.mark.slow
@pytest.mark.parametrize("n", range(2, 33))
def test_half_of_dense_crosses_between_hosts_on_any_placement(n):
    v = updates(n)
    ranks = np.arange(n)
    for hosts in ranks, ranks // 3, ranks % 3:
        mean, sent = mean_of("fp16", v, hosts.tolist())
        assert error("fp16", mean, v) < 1
        assert sent.sum() == 2 * (n - 1) * 402
        assert sent[hosts[:, None] != hosts].sum() == 2 * hosts.max() * 402


def test_three_hosts_share_the_load_as_the_formula_says():
    _, sent = mean_of("bf16", updates(3, 300), hosts=[0, 1, 2])
    variant = job("bf16", 3, SUM).variant
    expected = bytes_between_hosts(variant, b=300, w=4, hosts=3, per_host=1)
    assert sent.sum() == 3 * expected
    assert sent.sum(axis=1).max() < 1.01 * expected


@both_formats
def test_each_partial_sum_is_rounded_once(channel):
    def rounded(x):
        mantissa, exponent = np.frexp(x)
        bits = SIGNIFICANT_BITS[channel]
        return np.ldexp(np.rint(np.ldexp(mantissa, bits)), exponent - bits)

    v = updates(4)
    a, b, c, d = rounded(v)
    assert np.array_equal(mean_of(channel, v)[0], rounded(rounded(a + b) + rounded(c + d)) / 4)


@pytest.mark.slow
@both_formats
@pytest.mark.parametrize(("n", "hosts"), [(2, ()), (100, ()), (256, ()), (63, range(63))])
def test_the_error_does_not_grow_with_the_ranks(channel, n, hosts):
    v = updates(n)
    assert error(channel, mean_of(channel, v, hosts)[0], v) < 0.8


@pytest.mark.slow
def test_the_error_of_a_ring_would_grow(monkeypatch):
    monkeypatch.setattr(halving_doubling, "allreduce", ring.allreduce)
    v = updates(32)
    assert error("fp16", mean_of("fp16", v)[0], v) > 1.2


@both_formats
@pytest.mark.parametrize(
    ("dtype", "size"),
    [("float32", 1e-37), ("float32", 3.4e38), ("float64", 1e-300), ("float64", 1.7e308)],
)
def test_updates_of_any_size_keep_their_digits_beside_a_zero_one(channel, dtype, size):
    v = updates(5, dtype=dtype) * size
    v[2] = 0
    assert error(channel, mean_of(channel, v)[0], v) < 1


@both_formats
@pytest.mark.parametrize("value", [0, np.finfo("float32").max, np.finfo("float32").min])
def test_the_ends_of_the_range_stay_as_they_are(channel, value):
    assert (mean_of(channel, np.full((4, 3), value, "float32"))[0] == value).all()


@pytest.mark.parametrize(("channel", "ratio"), [("fp16", 1e-7), ("bf16", 1e-35)])
def test_a_small_layer_keeps_its_digits_beside_a_large_one(channel, ratio):
    v = updates(4)
    v[:, 100:] *= ratio
    assert error(channel, mean_of(channel, v)[0][100:], v[:, 100:]) < 1


@both_formats
@pytest.mark.parametrize("value", [np.inf, -np.inf, np.nan])
def test_an_entry_that_is_not_finite_reaches_all_ranks(channel, value):
    v = updates(3)
    v[1, 7] = value
    np.testing.assert_equal(mean_of(channel, v)[0][7], value)


@both_formats
@pytest.mark.parametrize(("n", "b"), [(1, 5), (7, 1), (7, 3), (2, 2 * BLOCK_ENTRIES + 3)])
def test_short_and_long_vectors(channel, n, b):
    v = updates(n, b)
    assert error(channel, mean_of(channel, v)[0], v) < 2


@pytest.mark.slow
@pytest.mark.parametrize("half", [FLOAT16, BFLOAT16])
def test_pytorch_and_numpy_give_the_same_bits(half, monkeypatch):
    pytest.importorskip("torch")
    rng = np.random.default_rng(0)
    exponents = rng.integers(-half.max_exponent - 12, half.max_exponent, 10**4)
    values = np.ldexp(rng.uniform(-1, 1, (2, 10**4)), exponents).astype("float32")

    def total():
        halves = np.empty(values.shape, "float16")
        result = np.empty_like(values[0])
        half.narrow(values[0], halves[0])
        half.narrow(values[1], halves[1])
        half.add(*halves)
        half.widen(halves[0], result)
        return result.tobytes()

    with_pytorch = total()
    monkeypatch.delitem(sys.modules, "torch")
    assert total() == with_pytorch


@pytest.mark.parametrize(
    ("sync", "option", "schedule"),
    [
        ("bsp", ",group=2", "layerwise"),
        ("bsp", ",group=6", "whole"),
        ("bsp", "", "partitioned:64B,credit=128B"),
        ("local:3", "", "layerwise"),
        ("ssp:2", "", "layerwise"),
        ("ssp:2", ",group=3", "whole"),
        ("ssp:2", ",quorum=majority", "whole"),
        ("asp", ",quorum=solo", "whole"),
    ],
)
@pytest.mark.slow
def test_training_follows_dense_training(sync, option, schedule):
    run = job("fp16", 6, SUM + option, sync, schedule, layers=3)
    dense = job("identity", 6, "allreduce" + option.replace(",", ":"), sync, schedule, layers=3)
    model, sent = finish(run)
    if "quorum" in option:  # its rounds depend on the number of messages
        losses = mpiddl.simulate(run)[0].curve["loss"]
        assert losses[-1] < losses[0]
    else:
        assert np.frombuffer(model) == pytest.approx(np.frombuffer(finish(dense)[0]), abs=1e-3)
        assert sent == run.rounds * cost_per_round(run).bytes


@pytest.mark.parametrize("architecture", [SUM, f"{SUM},group=2"])
def test_a_problem_may_read_its_gradient_after_it_was_sent(monkeypatch, architecture):
    pull = BucketState.pull
    push = BucketState.push
    pushed = {}

    def recording_push(bucket, *arguments):
        pushed[bucket] = bucket.g.copy()
        return push(bucket, *arguments)

    def checking_pull(bucket, *arguments):
        yield from pull(bucket, *arguments)
        assert np.array_equal(bucket.g, pushed.get(bucket, bucket.g))

    monkeypatch.setattr(BucketState, "push", recording_push)
    monkeypatch.setattr(BucketState, "pull", checking_pull)
    finish(job("fp16", 4, architecture, rounds=1))


def test_divergence_is_reported():
    with pytest.raises(Diverged):
        mpiddl.simulate(job("fp16", 3, SUM, rate=1e200))


@pytest.mark.parametrize(
    ("variant", "message"),
    [
        *((f"{SUM} / {one}", "plain fp16") for one in ("identity", "int8", "ef+fp16", "each*bf16")),
        (f"{SUM} / fp16 / sgd:0.1>adaptive:1", "each worker's message"),
        ("allreduce:ring,reduce=sum / fp16", "cannot run ring"),
        ("dynamic:0.1,reduce=sum / fp16", "only allreduce"),
    ],
)
def test_what_cannot_be_summed_is_refused(variant, message):
    with pytest.raises(ConfigurationError, match=message):
        mpiddl.simulate(replace(job("fp16"), variant=mpiddl.Variant.parse(f"bsp / {variant}")))


def test_the_bench_does_not_take_it_for_the_gathered_form():
    assert "reduce=sum" in missing_reference(job("fp16", 4, SUM))
    assert not missing_reference(job("fp16", 4, "allreduce"))
