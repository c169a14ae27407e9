"""Joint compressors conserve updates, give all ranks the same result and require all ranks."""

import numpy as np
import pytest

from mpiddl.architecture.means import CollectiveRunner
from mpiddl.comm.collectives import allgathers, allreduces
from mpiddl.comm.simulated import Simulator
from mpiddl.compression import MessageKey
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.gtopk import _State as GTopKLine
from mpiddl.compression.joint import pack_sparse, unpack_sparse
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.theory.communication.cyclic_leader import (
    cyclic_leader_fraction,
    cyclic_leader_worst_case,
)
from theory.communication.compressors.sparsifiers import CYCLIC_LEADER
from theory.communication.cost.exchanges import oktopk

COMPRESSORS = ["countsketch", "gtopk", "oktopk", "scalecom"]
every_compressor = pytest.mark.parametrize("method", COMPRESSORS)


def compress_jointly(text, inputs, lost=None, seed=0):
    """Compress the vectors `inputs` (turns, n, b) jointly on n ranks.

    Return the outputs (n, turns, b), the channel states, and the messages and bytes sent. The last
    vector of rank `lost` bypasses its residual.
    """
    turns, n, b = inputs.shape
    lines = [
        parse_channel(text).open(inputs[0, 0], MessageKey(seed, i, 0, senders=n)) for i in range(n)
    ]

    def program(comm, _):
        answers = CollectiveRunner(comm, allreduces["tree"], allgathers["bruck"])
        received = []
        for turn, vectors in enumerate(inputs):
            line = lines[comm.rank]
            if comm.rank == lost and turn == turns - 1:
                line = line.compressor_state
            rounds = line.average(vectors[comm.rank])
            asked = next(rounds)
            while True:
                found = yield from answers(asked, 0)
                try:
                    asked = rounds.send(found)
                except StopIteration as stop:
                    received.append(stop.value.copy())
                    break
        return np.array(received)

    world = Simulator(n)
    received = np.array(world.run(program)).reshape(n, turns, b)
    sent = [comm.traffic.sent for comm in world.communicators]
    return received, lines, np.array([[each.messages, each.bytes] for each in sent]).sum(axis=0)


@every_compressor
def test_joint_compressors_work_after_warmup(method):
    inputs = np.random.default_rng(0).standard_normal((4, 3, 29))
    received, lines, _ = compress_jointly(f"ef+after:2*{method}:0.1", inputs)
    assert np.allclose(received[0, :2], inputs[:2].mean(axis=1))
    assert (np.count_nonzero(received[0, 2:], axis=1) < 10).all()


def test_scalecom_matches_the_worst_case_of_the_theory():
    x, kept = cyclic_leader_worst_case(3, 10, 2), []
    for turns in (1, 2, 3):
        _, lines, _ = compress_jointly("scalecom:0.2", np.tile(x, (turns, 1, 1)))
        kept.append(sum((line.decompressed() ** 2).sum() for line in lines) / (x**2).sum())
    assert np.mean(kept) == pytest.approx(cyclic_leader_fraction(x, 2), rel=1e-12)
    assert CYCLIC_LEADER.at(n=3, b=10, k=2) < np.mean(kept) < 2 / 10


@pytest.mark.slow
@pytest.mark.sampled
@every_compressor
@pytest.mark.parametrize(
    ("n", "dtype"), [(1, "f8"), (2, "f4"), (3, "f8"), (5, "f4"), (8, "f8"), (8, "f4")]
)
def test_outputs_plus_residuals_equal_inputs(method, n, dtype):
    inputs = np.random.default_rng(n).standard_normal((34, n, 29)).astype(dtype)
    for ratio in (0.01, 0.2):
        received, lines, _ = compress_jointly(f"ef+{method}:{ratio}", inputs)
        assert len({each.tobytes() for each in received}) == 1
        memories = np.array([line.residual for line in lines])
        total = n * received[0].sum(axis=0) + memories.sum(axis=0)
        tolerance = 100 * np.finfo(dtype).eps * max(1, np.abs(memories).max())
        assert np.allclose(total, inputs.sum(axis=(0, 1)), rtol=0, atol=n * tolerance)


@every_compressor
def test_updates_are_lost_without_error_feedback(method):
    """Negative control for the conservation test."""
    inputs = np.random.default_rng(0).standard_normal((40, 3, 29))
    received, *_ = compress_jointly(f"{method}:0.2", inputs)
    assert not np.allclose(3 * received[0].sum(axis=0), inputs.sum(axis=(0, 1)), rtol=0, atol=0.1)


def test_entries_dropped_by_merges_must_enter_the_residual(monkeypatch):
    """Negative control: as published, an entry dropped by only some merges is undercounted."""
    join = GTopKLine._join

    def join_without_residual(self, one, other):
        payload = join(self, one, other)
        self.dropped[...] = 0
        return payload

    monkeypatch.setattr(GTopKLine, "_join", join_without_residual)
    with pytest.raises(AssertionError):
        test_outputs_plus_residuals_equal_inputs("gtopk", 5, "f8")


@pytest.mark.parametrize("method", ["gtopk", "oktopk"])
def test_large_entries_that_cancel_are_not_selected(method):
    """There is no contraction factor and residuals grow, but they cancel across ranks."""
    inputs = np.tile([[1e6, 1, 0, 0], [-1e6, 0, 1, 0]], (9, 1, 1))
    received, lines, _ = compress_jointly(f"ef+{method}:0.5", inputs)
    assert np.allclose(received[0], [0, 0.5, 0.5, 0])
    assert np.allclose([line.residual[0] for line in lines], [9e6, -9e6])


@pytest.mark.slow
def test_single_leader_selection_is_best_on_heterogeneous_data():
    objective, loss = problem("het", 2, 0, sigma2=0.0, zeta2=10.0), {}
    for method in ("topk", "gtopk", "oktopk", "scalecom"):
        variant = Variant.parse(f"bsp / allreduce / ef+{method}:0.1 / whole / sgd:0.1")
        loss[method] = simulate(Run(variant, objective, 100, eval_every=100))[0].curve["loss"][-1]
    assert loss.pop("scalecom") < 0.1 * min(loss.values())


@every_compressor
@pytest.mark.parametrize("b", [0, 1, 2])
def test_short_vectors(method, b):
    inputs = np.ones((3, 4, b))
    assert (compress_jointly(f"{method}:1.0", inputs)[0] == 1).all()
    assert not compress_jointly(f"{method}:1.0", np.zeros((3, 4, b)))[0].any()


@pytest.mark.slow
@pytest.mark.sampled(pairs=True)
@every_compressor
@pytest.mark.parametrize("memory", ["ef", "diff"])
@pytest.mark.parametrize("bad", [np.nan, np.inf])
def test_non_finite_input_reaches_all_ranks_but_no_residual(method, memory, bad):
    for lost in range(3):
        inputs = np.random.default_rng(1).standard_normal((5, 3, 29))
        inputs[-1, lost, 7] = bad
        with np.errstate(invalid="ignore"):
            received, lines, _ = compress_jointly(f"{memory}+{method}:0.1", inputs, lost)
        assert not np.isfinite(received[:, -1]).all(axis=1).any()
        kept = [line.residual if memory == "ef" else line.own_reference for line in lines]
        assert np.isfinite(kept).all()


@every_compressor
@pytest.mark.parametrize(
    "cell",
    [
        "bsp / ps",
        "local:2 / gossip:ring",
        "ssp:1 / allreduce",
        "asp / allreduce:quorum=solo",
        "bsp / ps:down=diff+{}",
    ],
)
def test_independent_compression_is_rejected_with_a_remedy(method, cell):
    for channel in (f"ef+{method}:0.1", f"after:5*{method}:0.1"):
        line = f"{cell.format(method)} / {channel} / whole / sgd:0.1>sgd:1"
        with pytest.raises(ConfigurationError, match=r"use .*topk"):
            Run(Variant.parse(line), problem("breast_cancer", 3, 0), 3).check(3)


@every_compressor
@pytest.mark.parametrize("wrapper", ["topk:0.1", "threshold:1", "accordion"])
def test_per_rank_wrappers_reject_joint_compressors(method, wrapper):
    line = f"bsp / allreduce / ef+{wrapper}*{method}:0.1 / whole / sgd:0.1"
    with pytest.raises(ConfigurationError, match=r"compresses independently: use .*\*topk:0.1"):
        Run(Variant.parse(line), problem("breast_cancer", 3, 0), 3).check(3)


@pytest.mark.slow
@every_compressor
def test_joint_compressors_work_with_infrequent_averaging(method):
    variant = Variant.parse(f"local:2 / dynamic:0.001 / diff+{method}:0.3 / layerwise / sgd:0.1")
    results = simulate(Run(variant, problem("breast_cancer", 3, 0), 20, eval_every=10))
    assert results[0].curve["loss"][-1] < 0.5 * results[0].curve["loss"][0]


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_payload_size_determines_the_entry_count(dtype):
    for b in (0, 1, 8, 100, 1025):
        for k in {0, min(1, b), b // 50, b // 3, b}:
            places = np.sort(np.random.default_rng(k).permutation(b)[:k])
            payload = pack_sparse(places, places.astype(dtype), b)
            for found in unpack_sparse(payload, b, dtype):
                assert np.array_equal(found, places)


@pytest.mark.parametrize("n", [1, 2, 3, 5, 8])
def test_oktopk_bytes_match_the_selected_entries(n):
    inputs, k = np.random.default_rng(n).standard_normal((2, n, 61)), 7
    first, both = (compress_jointly("oktopk:0.1", inputs[:turns])[2] for turns in (1, 2))
    order = np.argsort(-np.abs(inputs), axis=-1)
    kept = np.where(np.argsort(order, axis=-1) < k, inputs, 0)
    places = np.sort(order[0, :, :k], axis=-1)
    inner = places[:, [j * k // n for j in range(1, n)]].mean(axis=0).astype(int)
    regions = np.searchsorted(inner, np.arange(61), side="right")
    least, sums = (np.abs(each.sum(axis=0)) for each in kept)
    large = sums >= np.sort(least)[-k]

    def counts(chosen):
        return np.bincount(regions[chosen], minlength=n).tolist()

    entries = [counts(row != 0) for row in kept[1]]
    cost = oktopk("bruck", 8, counts(regions >= 0), entries, counts(large))
    assert (both - first).tolist() == [cost.messages, cost.bytes]


@pytest.mark.slow
@pytest.mark.parametrize("n", [1, 2, 3, 5])
def test_all_ranks_use_the_largest_scale(n):
    inputs = np.tile(np.random.default_rng(n).standard_normal((n, 29)), (100, 1, 1))
    received, *_ = compress_jointly("terngrad:shared", inputs)
    scale = np.abs(inputs[0]).max()
    digits = received[0] * n / scale
    assert np.allclose(digits, digits.round(), rtol=0, atol=1e-12)
    assert np.allclose(
        received[0].mean(axis=0), inputs[0].mean(axis=0), atol=5 * scale / np.sqrt(100 * n)
    )
    assert len({each.tobytes() for each in received}) == 1


def test_shared_scale_is_computed_after_clipping():
    inputs = np.random.default_rng(0).standard_normal((3, 100))
    inputs[1, 7] = 1000.0
    received, lines, _ = compress_jointly("clip:2*terngrad:shared", inputs[None])
    digits = received[0, 0] * 3 / (2 * np.linalg.norm(inputs[1]) / 10)  # clipped at 2 sigma
    assert np.allclose(digits, digits.round(), rtol=0, atol=1e-12)
    assert digits.any()
    assert np.allclose(sum(line.decompressed() for line in lines) / 3, received[0, 0])


@pytest.mark.slow
def test_shared_scale_has_the_variance_of_the_concatenated_vector():
    """Worst case: one entry has magnitude 1, all others 1 / (1 + sqrt(n b))."""
    x, lost = np.full((3, 12), 1 / 7), []
    x[1, 5] = 1
    for seed in range(200):
        _, lines, _ = compress_jointly("terngrad:shared", x[None], seed=seed)
        lost.append(
            sum(
                ((line.decompressed() - row) ** 2).sum() for line, row in zip(lines, x, strict=True)
            )
        )
    omega = parse_channel("terngrad").compressor.error_bound(36).omega
    assert abs(np.mean(lost) - omega * (x**2).sum()) < 4 * np.std(lost) / np.sqrt(200)


def test_shared_scale_with_error_feedback_is_jointly_contractive():
    """For the worst-case vectors, the rescaled error is independent of the random draws."""
    x = np.full((3, 12), 1 / 7)
    x[1, 5] = 1
    _, lines, _ = compress_jointly("ef+terngrad:shared", x[None])
    lost = sum((line.residual**2).sum() for line in lines)
    delta = parse_channel("terngrad").compressor.error_bound(36).delta
    assert lost == pytest.approx((1 - delta) * (x**2).sum())


@pytest.mark.parametrize("bad", [np.nan, np.inf])
def test_non_finite_scale_reaches_all_ranks_but_no_residual(bad):
    inputs = np.random.default_rng(1).standard_normal((5, 3, 29))
    inputs[-1, 1, 7] = bad
    with np.errstate(invalid="ignore"):
        received, lines, _ = compress_jointly("ef+terngrad:shared", inputs, lost=1)
    assert not np.isfinite(received[:, -1]).any()
    memories = np.array([line.residual for line in lines])
    assert np.isfinite(memories).all()
    inputs[-1, 1] = 0
    total = 3 * received[0, :-1].sum(axis=0) + memories.sum(axis=0)
    last = sum(lines[rank].decompressed() for rank in (0, 2))
    assert np.allclose(total + last, inputs.sum(axis=(0, 1)), rtol=0, atol=1e-12)


def test_shared_scale_requires_a_synchronous_allreduce():
    for cell in ("bsp / ps", "ssp:1 / allreduce"):
        variant = Variant.parse(f"{cell} / terngrad:shared / whole / sgd:0.1")
        with pytest.raises(ConfigurationError, match="compresses independently: use terngrad,"):
            variant.check(problem("breast_cancer", 3, 0), 3)
    with pytest.raises(ConfigurationError, match="supports the scales own and shared"):
        parse_channel("terngrad:largest")
