"""Low-rank compressors: exact recovery, agreement across ranks and degenerate inputs."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from theory.communication.cost import ALLREDUCE
from theory.communication.wire import factor_entries

SHAPES = ((20, 30), (30,), (20, 30), (20, 30), (20, 30), (8, 3, 5))
SIZE = 4 * 600 + 30 + 120


def of_rank(r, seed=0, dtype=np.float64):
    """Return a vector whose layers are matrices of rank r."""
    rng, layers = np.random.default_rng(seed), []
    for first, *others in SHAPES:
        rest = int(np.prod(others))
        layers.append(rng.standard_normal((first, r)) @ rng.standard_normal((r, rest)))
    return np.concatenate([layer.ravel() for layer in layers]).astype(dtype)


def open_channels(text, ranks=3, dtype=np.float64, shapes=SHAPES, size=SIZE):
    like = np.zeros(size, dtype)
    return [
        parse_channel(text).open(like, MessageKey(1, i, 0, shapes=shapes)) for i in range(ranks)
    ]


def aggregate(states, vectors):
    """Return the decompressed mean and the number of all-reduces that it took."""
    rounds = [state.average(v) for state, v in zip(states, vectors, strict=True)]
    parts, sums = [next(each).copy() for each in rounds], 0
    while True:
        mean, parts, decoded = np.mean(parts, axis=0), [], []
        sums += 1
        for each in rounds:
            try:
                parts.append(each.send(mean.copy()).copy())
            except StopIteration as stop:
                decoded.append(stop.value)
        if decoded:
            assert all(np.array_equal(decoded[0], one, equal_nan=True) for one in decoded)
            return decoded[0], sums


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("rank", [1, 2, 3])
def test_powersgd_recovers_low_rank_matrices_with_orthonormal_factors(rank, dtype):
    states, whole = open_channels(f"powersgd:{rank}", dtype=dtype), of_rank(rank, dtype=dtype)
    for tolerance in (10_000, 200, 200):  # random columns may be nearly parallel
        mean, sums = aggregate(states, [0 * whole, whole, 2 * whole])
        assert sums == 2
        assert np.allclose(mean, whole, rtol=0, atol=tolerance * np.finfo(dtype).eps)
        for state in states:
            assert np.allclose(
                np.mean([state.decompressed() for state in states], axis=0), mean, atol=1e-5
            )
            for _, p, _ in state.own_factors.matrices:
                assert np.abs(p.T @ p - np.eye(rank)).max() < 1e-6


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("rank", [2, 4])
def test_powersgd_handles_zero_and_rank_deficient_matrices(rank):
    """Directions that only appear in later inputs are still recovered."""
    states, later = open_channels(f"powersgd:{rank}"), of_rank(rank, seed=1)
    for v in (np.zeros(SIZE), of_rank(1), np.zeros(SIZE)):
        assert np.allclose(aggregate(states, [v] * 3)[0], v, atol=1e-12)
        for _, p, _ in states[0].own_factors.matrices:
            assert np.abs(p.T @ p - np.eye(rank)).max() < 1e-12
    aggregate(states, [later] * 3)
    assert np.allclose(aggregate(states, [later] * 3)[0], later, atol=1e-11)


@pytest.mark.parametrize("text", ["efg+after:2*powersgd:4", "powersgd:2"])
@pytest.mark.parametrize("used_rows", [[7], [1, 5, 9], range(2, 18)])
def test_powersgd_keeps_rows_and_columns_that_are_zero_on_all_ranks(text, used_rows):
    states = open_channels(text, dtype=np.float32, shapes=((20, 30),), size=600)
    is_used = np.zeros((20, 30), bool)
    is_used[used_rows, 3:] = True
    for gradients in np.random.default_rng(0).standard_normal((8, 3, 600), np.float32):
        mean, _ = aggregate(states, gradients * is_used.ravel())
        assert np.array_equal(mean != 0, is_used.ravel())


def test_delayed_powersgd_decodes_in_place_to_the_same_means():
    text = "efg+after:2*powersgd:4"
    (plain,) = open_channels(text, ranks=1)
    (in_place,) = open_channels(text, ranks=1)
    out = np.empty(SIZE)
    in_place.compressor_state.decode_into(out)
    for seed in range(4):
        out[...] = of_rank(6, seed)
        mean, _ = aggregate([in_place], [out])
        assert np.array_equal(mean, aggregate([plain], [of_rank(6, seed)])[0])
        assert (mean is out) == (seed >= 2)
    assert "sent_vector" not in vars(in_place.compressor_state.last_state)


def test_nan_propagates_without_corrupting_the_warm_start():
    states, v = open_channels("powersgd:2"), of_rank(2)
    with np.errstate(invalid="ignore"):
        assert np.isnan(aggregate(states, [v, v, np.full(SIZE, np.nan)])[0]).all()
    assert np.allclose(aggregate(states, [v] * 3)[0], v, atol=1e-11)


def test_warm_start_has_less_error_than_cold_start():
    """On a repeated matrix, power iteration converges to the top singular vectors."""
    v = np.random.default_rng(0).standard_normal((40, 40)) @ np.diag(0.8 ** np.arange(40.0))
    best = 1 - (np.linalg.svd(v, compute_uv=False)[:2] ** 2).sum() / (v**2).sum()
    lost = {}
    for text in ("powersgd:2", "powersgd:2,warm=no"):
        states, losses = open_channels(text, 1, shapes=(v.shape,), size=v.size), []
        for _ in range(20):
            decoded, _ = aggregate(states, [v.ravel()])
            losses.append(((decoded - v.ravel()) ** 2).sum() / (v**2).sum())
        lost[text] = np.mean(losses[10:])
    assert best <= lost["powersgd:2"] < 1.001 * best
    assert lost["powersgd:2,warm=no"] > 1.1 * best


def test_cold_start_is_resampled_for_each_message():
    """Otherwise every message would drop the same subspace, and the residual would grow."""
    v = np.random.default_rng(0).standard_normal(100)
    states = open_channels("powersgd:1,warm=no", 1, shapes=((10, 10),), size=100)
    first = aggregate(states, [v])[0].copy()
    assert not np.allclose(aggregate(states, [v])[0], first, atol=0.01)


def test_stale_warm_start_can_lose_almost_everything():
    """Negative control: a warm start has no contraction guarantee. This one keeps 1e-6."""
    old, new = np.zeros((2, 10, 12))
    old[0, 0] = 1
    new[1, 1], new[0, 0] = 1, 1e-3
    kept = {}
    for text in ("powersgd:1", "powersgd:1,warm=no"):
        states = open_channels(text, 1, shapes=(old.shape,), size=old.size)
        aggregate(states, [old.ravel()])
        kept[text] = (aggregate(states, [new.ravel()])[0] ** 2).sum()
    assert kept["powersgd:1"] == pytest.approx(1e-6, rel=1e-3)
    assert kept["powersgd:1,warm=no"] > 0.1


def test_initial_factors_match_across_ranks_and_differ_across_layers():
    states = open_channels("powersgd:2")
    starts = [state.random_q for state in states]
    assert all(np.array_equal(starts[0], start) for start in starts)
    assert not np.array_equal(starts[0][:60], starts[0][60:120])


def test_point_to_point_powersgd_uses_local_factors():
    sender, receiver = open_channels("powersgd:2", 2)
    v = of_rank(2)
    assert np.allclose(receiver.decode_message(0, sender.encode_message(v)), v, atol=1e-11)
    assert not any(
        np.array_equal(p, q)
        for (_, p, _), (_, q, _) in zip(
            sender.own_factors.matrices, receiver.own_factors.matrices, strict=True
        )
    )


@pytest.mark.slow
@pytest.mark.parametrize("b", [64, 100, 1000])
def test_equal_singular_values_attain_the_error_bound(b):
    compressor, rows = parse_channel("factors:2").compressor, int(np.sqrt(b))
    v, lost = np.zeros(b), []
    v[: rows * (b // rows)] = np.eye(rows, b // rows).ravel()
    for turn in range(300):
        payload, decoded = (
            np.empty(compressor.wire_format(b, v.dtype).nbytes, np.uint8),
            np.empty(b),
        )
        compressor.encode(v, payload, MessageKey(0, 0, 0, turn))
        compressor.decode(payload, decoded, MessageKey(0, 0, 0, turn))
        lost.append(((decoded - v) ** 2).sum() / rows)
    assert np.mean(lost) == pytest.approx(1 - compressor.error_bound(b).delta, rel=1e-10)


@pytest.mark.parametrize(
    "text", ["powersgd:0", "factors:1.5", "powersgd:2,warm=3", "gradiveq:1,every=0"]
)
def test_invalid_options_are_rejected(text):
    with pytest.raises(ConfigurationError, match="use (powersgd|factors|gradiveq):"):
        parse_channel(text)


@pytest.mark.slow
@pytest.mark.parametrize("rank", [1, 3])
def test_atomo_samples_with_variance_minimizing_probabilities(rank):
    """The error matches that of the optimal probabilities, found here by grid search."""
    values = np.array([8, 3, 2, 1, 1, 1, 0.5, 0.25, 0, 0])
    rng = np.random.default_rng(0)
    u, w = (np.linalg.qr(rng.standard_normal((size, 10)))[0] for size in (10, 12))
    v, compressor = (u * values @ w.T).ravel(), parse_channel(f"atomo:{rank}").compressor
    compressor, lost, decoded = compressor.for_shapes(((10, 12),)), [], np.empty(120)
    for turn in range(600):
        payload = np.empty(compressor.wire_format(120, v.dtype).nbytes, np.uint8)
        compressor.encode(v, payload, MessageKey(0, 0, 0, turn))
        compressor.decode(payload, decoded, MessageKey(0, 0, 0, turn))
        lost.append(((decoded - v) ** 2).sum())
        assert np.linalg.matrix_rank(decoded.reshape(10, 12), 1e-9) <= rank
    scales = np.geomspace(0.01, 10, 4000)[:, None]
    probabilities = np.minimum(1, scales * values[:8])
    probabilities = probabilities[np.abs(probabilities.sum(axis=1) - rank).argmin()]
    least = (values[:8] ** 2 * (1 / probabilities - 1)).sum()
    assert np.mean(lost) == pytest.approx(least, abs=4 * np.std(lost) / 600**0.5 + 0.01 * least)


def test_gradiveq_periodically_refits_its_basis_to_the_mean():
    """Rows within the fitted subspace are recovered from their coefficients; others are not."""
    shapes, rng = ((20, 30), (7,)), np.random.default_rng(0)
    there, elsewhere = rng.standard_normal((2, 3, 30))
    states = open_channels("gradiveq:3,every=4", shapes=shapes, size=607)
    for turn in range(9):
        basis = there if turn < 6 else elsewhere
        vectors = [
            np.append(rng.standard_normal((20, 3)) @ basis, rng.standard_normal(7))
            for _ in range(3)
        ]
        mean, sums = aggregate(states, vectors)
        assert sums == 1
        assert np.allclose(
            np.mean([state.decompressed() for state in states], axis=0), mean, atol=1e-12
        )
        lost = np.linalg.norm(mean - np.mean(vectors, axis=0)) / np.linalg.norm(mean)
        assert lost < 1e-12 if turn not in (6, 7) else lost > 0.5


def test_nan_does_not_corrupt_the_gradiveq_basis():
    states, v = open_channels("gradiveq:2,every=2"), of_rank(2)
    aggregate(states, [v] * 3)
    aggregate(states, [v] * 3)
    assert np.isnan(aggregate(states, [v, v, np.full(SIZE, np.nan)])[0]).all()
    assert np.allclose(aggregate(states, [v] * 3)[0], v, atol=1e-11)


def test_gradiveq_sends_coefficients_between_uncompressed_rounds():
    spec = "bsp / allreduce:ring / ef+gradiveq:2,every=3 / whole / sgd:1"
    task = problem("digits_mlp", 3)
    job = Run(Variant.parse(spec), task, 7, eval_every=1)
    first, _ = factor_entries(task.layout.size, 2, task.layout.shapes)
    sizes = [task.layout.size if clock % 3 == 0 else first for clock in range(7)]
    bytes_of = [ALLREDUCE["ring"].at(n=3, b=size, w=8).bytes for size in sizes]
    assert np.diff(simulate(job)[0].curve["bytes"]).tolist() == bytes_of
    with pytest.raises(ConfigurationError, match="use factors:2"):
        Run(Variant.parse(spec.replace("allreduce:ring", "ps")), task, 7).check(3)
