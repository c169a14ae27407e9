"""The guarantees of every registered compressor, on edge-case sizes and vectors."""

from itertools import chain, cycle, product

import numpy as np
import pytest

from bench.harness.predict import formula_parameters, payload_size
from mpiddl.arrays import l2_norms
from mpiddl.compression import Contractive, MessageKey, compressors, randk
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.randk import RandK
from mpiddl.compression.sign import ScaledSign
from mpiddl.compression.sparse import Sparsifier
from mpiddl.compression.topk import TopK
from mpiddl.errors import ConfigurationError
from tests.sampling import sweep
from tests.silent import SILENT
from theory.communication.wire import DATA_DEPENDENT, EXPECTED_ENTRIES, PAYLOAD_BYTES

SIZES = (0, 1, 7, 8, 9, 1000)
MESSAGES = sweep(quick=25, full=200)  # messages whose mean error is compared with the bound
DTYPES = (np.float32, np.float64)
SHAPES = [(b, dtype) for b in SIZES for dtype in DTYPES]
KEY = MessageKey(seed=7, sender=0, bucket=0)
CASES = [
    *compressors,
    *(
        "topk:0.3",
        "randk:0.3",
        "randk:0.3,mask=shared",
        "qsgd:1",
        "qsgd:4",
        "qsgd:300",
        "qsgd:127,dither=recycled",
        "qsgd:4,bucket=3",
        "elias:1",
        "elias:1,sparse=yes",
        "elias:3,bucket=100,sparse=yes",
        "terngrad:bucket=7",
        "elias:300,bucket=100",
    ),
    *("topk:0.2*qsgd:4", "topk:0.5*sign", "topk:1.0*sign", "after:0*sign"),
    *("threshold:0.5", "threshold:1*sign", "sampled:0.3,sample=0.5", "gaussiank:0.3"),
    *("bernoulli:0.3", "bernoulli:0.3,mask=shared", "optimal:0.3", "randk:0.3*natural"),
    *("adacomp:5", "adacomp:5*sign", "threelc:1.75", "binary:0.3"),
    *("factors:1", "atomo:1", "sketchml:1", "threshold*sketchml:3"),
]
every_compressor = pytest.mark.parametrize("name", CASES)
BOUNDED = [name for name in CASES if name not in SILENT]  # compressors with an error bound
every_bounded_compressor = pytest.mark.parametrize("name", BOUNDED)


def roundtrip(compressor, v, key=KEY):
    """Return the decompressed v and the payload size in bytes."""
    payload = np.full(compressor.wire_format(v.size, v.dtype).nbytes, 0xAB, np.uint8)
    used = compressor.encode(v, payload, key)
    out = np.full(v.shape, np.nan, v.dtype)
    compressor.decode(payload[:used].copy(), out, key)
    return out, used


class RecordingKey(MessageKey):
    """A key that records whether a random stream was requested."""

    drawn = False

    def _stream(self, *sender):
        RecordingKey.drawn = True
        return super()._stream(*sender)


def outcomes(compressor, v, turns=200):
    """Return `turns` decompressed samples of v, or one if the compressor is deterministic."""
    RecordingKey.drawn = False
    randk._MASKS.clear()  # a kept mask is not drawn again
    decoded = [roundtrip(compressor, v, RecordingKey(KEY.seed, 0, 0))[0]]
    more = range(1, turns if RecordingKey.drawn else 1)
    return decoded + [roundtrip(compressor, v, KEY.at(turn))[0] for turn in more]


def vectors(b, dtype, seed=0):
    rng = np.random.default_rng(seed)
    normal = rng.standard_normal(b)
    spiky = normal**5
    outlier = np.where(np.arange(b) == b // 2, 1e6, normal)
    yield from (v.astype(dtype) for v in (normal, spiky, outlier, np.ones(b), np.zeros(b)))


@pytest.mark.slow
@every_bounded_compressor
def test_error_bound_holds_on_every_vector(name):
    compressor = compressors.parse(name)
    assert 0 < compressor.error_bound(0).delta <= 1
    some = [*zip(SIZES, cycle(DTYPES), strict=False), (1000, np.float32)]  # sampling can be slow
    for v in (v for b, dtype in some for v in vectors(b, dtype) if v.any()):
        decoded, quality = outcomes(compressor, v, MESSAGES), compressor.error_bound(v.size)
        errors = np.array([((each - v.astype(float)) ** 2).sum() for each in decoded])
        lowest = errors.mean() - 4 * errors.std() / np.sqrt(len(errors))
        factor = 1 - quality.delta if isinstance(quality, Contractive) else quality.omega
        assert 0 < quality.delta <= 1
        bound = factor * (v.astype(float) ** 2).sum()
        assert lowest <= bound * (1 + 100 * np.finfo(v.dtype).eps) + 1e-30, (v.size, v.dtype)


def test_wrong_error_bound_is_detected(monkeypatch):
    monkeypatch.setattr(TopK, "error_bound", lambda self, b: Contractive(0.9))
    with pytest.raises(AssertionError, match="<="):
        test_error_bound_holds_on_every_vector("topk")


@pytest.mark.slow
@every_bounded_compressor
def test_delta_decreases_no_faster_than_one_over_size(name):
    """Wrappers that select a variable number of entries rely on this."""
    quality = compressors.parse(name).error_bound
    for b in (*range(1, 40), 1000, 12_345):
        assert b * quality(b).delta >= quality(1).delta * (1 - 1e-12)


@pytest.mark.slow
@pytest.mark.filterwarnings("error")
@every_bounded_compressor
def test_subnormal_inputs_stay_small(name):
    compressor = compressors.parse(name)
    for dtype, v in product(DTYPES, (np.eye(9)[4], np.ones(9), np.arange(-4, 5))):
        unit = np.finfo(dtype).smallest_subnormal
        for turn in range(3):
            out, _ = roundtrip(compressor, (v * unit).astype(dtype), KEY.at(turn))
            assert (np.abs(out) <= 1000 * unit).all()


@pytest.mark.slow
@every_bounded_compressor
def test_zeros_decode_to_zeros(name):
    for b, dtype in SHAPES:
        out, _ = roundtrip(compressors.parse(name), np.zeros(b, dtype))
        assert np.array_equal(out, np.zeros(b, dtype))


@pytest.mark.slow
@every_compressor
def test_input_is_read_only_and_may_be_strided_or_reversed(name):
    compressor = compressors.parse(name)
    tables = [np.random.default_rng(1).standard_normal((b, 3)) for b in SIZES]
    views = [(x[:, 1], x[::-1, 2], np.asfortranarray(x)[:, 0]) for x in tables]
    for view in chain(*views):
        view.flags.writeable = False
        before = view.copy()
        out, used = roundtrip(compressor, view)
        again, same = roundtrip(compressor, np.ascontiguousarray(view))
        assert np.array_equal(out, again)
        assert used == same
        assert np.array_equal(view, before)


@pytest.mark.slow
@every_compressor
def test_all_nan_input_propagates(name):
    for b in (1, 8, 1000):
        out, _ = roundtrip(compressors.parse(name), np.full(b, np.nan))
        assert not np.isfinite(out).all()


@pytest.mark.slow
@every_compressor
def test_single_nonfinite_entry_propagates(name):
    compressor = compressors.parse(name)
    for bad, size in product((np.nan, np.inf, -np.inf), (1.0, 1e30)):
        v = np.random.default_rng(0).standard_normal(1000) * size
        v[333] = bad
        with np.errstate(invalid="ignore"):  # other entries may become non-finite too
            out, _ = roundtrip(compressor, v)
        assert not np.isfinite(out).all(), (bad, size)


@pytest.mark.slow
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("name", [name for name in BOUNDED if not name.startswith("threshold:")])
def test_compression_is_scale_equivariant(name):
    """Squares and scales near the limits of the dtype neither overflow nor underflow."""
    compressor = compressors.parse(name)
    for dtype, decade in product(DTYPES, (-0.9, -0.5, 0.5, 0.9)):
        unit = np.random.default_rng(1).choice([-1.0, -0.5, 0.25, 1.0], 100).astype(dtype)
        scale = dtype(2.0 ** round(decade * np.finfo(dtype).maxexp))
        small, large = roundtrip(compressor, unit)[0], roundtrip(compressor, unit * scale)[0]
        assert np.allclose(large, small * scale, rtol=30 * np.finfo(dtype).eps), (dtype, decade)


@pytest.mark.slow
@every_compressor
def test_same_key_same_payload_and_no_global_generator(name):
    compressor, v = compressors.parse(name), np.random.default_rng(2).standard_normal(100)
    state = np.random.get_state()[1].copy()  # noqa: NPY002 - the generator that must stay untouched
    assert np.array_equal(roundtrip(compressor, v)[0], roundtrip(compressor, v)[0])
    assert np.array_equal(state, np.random.get_state()[1])  # noqa: NPY002


@pytest.mark.slow
@every_compressor
def test_oversized_buffer_gives_the_same_payload(name):
    """An inner compressor writes into the buffer of its wrapper."""
    compressor = compressors.parse(name)
    for b in (1, 5, 73):
        v = np.random.default_rng(b).standard_normal(b)
        narrow = np.full(compressor.wire_format(b, v.dtype).nbytes, 7, np.uint8)
        wide = np.full(narrow.size + 8, 7, np.uint8)
        used = compressor.encode(v, narrow, KEY)
        assert compressor.encode(v, wide, KEY) == used
        assert np.array_equal(wide[:used], narrow[:used])
        assert (wide[narrow.size :] == 7).all()


@pytest.mark.slow
@every_compressor
def test_spec_round_trips(name):
    assert str(compressors.parse(str(compressors.parse(name)))) == str(compressors.parse(name))


OF_THEORY = [
    name for name in CASES if compressors.parse(name).name in {**PAYLOAD_BYTES, **DATA_DEPENDENT}
]


def formula(compressor, decoded, v):
    """Return the predicted payload size of `v` (b,), which decompresses to `decoded`."""
    if compressor.name in PAYLOAD_BYTES:
        return payload_size(compressor, decoded.itemsize)(decoded.size)
    numbers = formula_parameters(compressor, decoded.itemsize)
    if compressor.name == "elias" and v.any():
        units = l2_norms(v, compressor.size(v.size)) / compressor.levels
        units = np.repeat(units, compressor.size(v.size))[: v.size]
        decoded = np.rint(np.divide(decoded, units, out=np.zeros_like(decoded), where=units > 0))
    return DATA_DEPENDENT[compressor.name](decoded, decoded.itemsize, **numbers)


@pytest.mark.slow
@pytest.mark.parametrize("name", [*OF_THEORY, *(f"qsgd:{s}" for s in (2, 3, 8, 255, 256, 32767))])
def test_payload_size_matches_the_formula(name):
    compressor = compressors.parse(name)
    for b, dtype in SHAPES:
        for v in vectors(b, dtype):
            decoded, used = roundtrip(compressor, v)
            if decoded.any() or not compressor.name == "bernoulli":  # sampled zeros are sent
                assert used == formula(compressor, decoded, v), (b, dtype)
        long = np.ones(100 * (b + 1), dtype)
        assert used <= formula(compressor, long, 0 * long)  # for elias, the ones are levels


@pytest.mark.slow
@pytest.mark.parametrize("name", OF_THEORY)
def test_size_formula_off_by_one_byte_is_detected(name, monkeypatch):
    kind = compressors.parse(name).name
    table = PAYLOAD_BYTES if kind in PAYLOAD_BYTES else DATA_DEPENDENT
    usual = table[kind]
    monkeypatch.setitem(table, kind, lambda *args, **numbers: usual(*args, **numbers) + 1)
    with pytest.raises(AssertionError):
        test_payload_size_matches_the_formula(name)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["bernoulli:0.02", "bernoulli:0.5", "optimal:0.05", "optimal:0.5"])
def test_mean_number_of_sent_entries_matches_theory(name):
    compressor, v = compressors.parse(name), np.random.default_rng(4).standard_normal(40)
    counts = [np.count_nonzero(roundtrip(compressor, v, KEY.at(turn))[0]) for turn in range(1000)]
    expected = EXPECTED_ENTRIES[compressor.name](40, compressor.ratio)
    tolerance = 4.5 * np.std(counts) / np.sqrt(1000)
    assert abs(np.mean(counts) - expected) < tolerance
    assert abs(np.mean(counts) - 1.1 * expected) > tolerance


def test_no_compressor_has_two_size_formulas():
    assert not {*PAYLOAD_BYTES} & {*DATA_DEPENDENT}


@pytest.mark.parametrize("b", [2, 3, 1000])
def test_topk_keeps_the_largest_and_breaks_ties_by_index(b):
    out, _ = roundtrip(TopK(0.5), np.ones(b))
    k = TopK(0.5).count(b)
    assert out.nonzero()[0].tolist() == list(range(k))
    v = np.random.default_rng(3).permutation(b) + 1.0
    kept = roundtrip(TopK(0.5), v)[0]
    assert sorted(kept[kept > 0]) == sorted(v)[b - k :]


@pytest.mark.parametrize("ratio", [0, -0.1, 1.5, float("nan"), "many"])
def test_ratio_outside_0_1_is_rejected(ratio):
    kinds = [
        kind for kind in map(compressors.__getitem__, compressors) if issubclass(kind, Sparsifier)
    ]
    assert {TopK, RandK} < set(kinds)
    for kind in kinds:
        with pytest.raises(ConfigurationError, match=f"{kind.name} requires a ratio in"):
            kind(ratio)


@pytest.mark.parametrize(
    ("ratio", "b", "k"), [(1e-9, 1000, 1), (1, 7, 7), (0.5, 3, 2), (0.1, 0, 0)]
)
def test_number_of_selected_entries(ratio, b, k):
    assert TopK(ratio).count(b) == RandK(ratio).count(b) == k


def test_sign_uses_the_sign_bit_of_zeros():
    out, used = roundtrip(compressors.parse("sign"), np.array([0.0, -0.0, 1.0, -1.0]))
    assert out.tolist() == [0.5, -0.5, 0.5, -0.5]
    assert used == 8 + 1  # one true bit per entry


@pytest.mark.parametrize("b", SIZES)
def test_signs_uses_one_bit_per_entry_and_alternates_on_zeros(b):
    compressor, v = compressors.parse("signs"), np.random.default_rng(b).standard_normal(b)
    v[::3] = 0.0
    v[::6] = -0.0
    for turn, zero in enumerate((1, -1, 1, -1)):
        out, used = roundtrip(compressor, v, KEY.at(turn))
        assert np.array_equal(out, np.where(v == 0, zero, np.sign(v)))
        assert used == -(-b // 8)


@pytest.mark.parametrize(
    "text",
    [
        *("ef+signs", "diff+signs", "ef+after:3*signs", "topk:0.1*signs", "randk:0.1*signs"),
        *("budget*adacomp*signs", "ef+clip", "diff+after:3*clip*sign", "topk:0.1*clip"),
    ],
)
def test_compressors_without_an_error_bound_are_rejected_where_one_is_required(text):
    with pytest.raises(ConfigurationError, match="use [a-z]"):
        parse_channel(text)


def test_worst_cases_attain_the_constants():
    b = 8
    error2 = ((roundtrip(TopK(0.25), np.ones(b))[0] - 1) ** 2).sum()
    assert error2 == (1 - TopK(0.25).error_bound(b).delta) * b
    spike = np.zeros(b)
    spike[0] = 1.0
    error2 = ((roundtrip(compressors.parse("sign"), spike)[0] - spike) ** 2).sum()
    assert error2 == pytest.approx(1 - 1 / b, rel=1e-14)


@pytest.mark.parametrize(("name", "bits"), [("natural", 9), ("dithering", 4)])
def test_zero_entries_stay_zero(name, bits):
    v = np.array([0.0, -0.0, 1.0, 0.0], np.float32)
    out = roundtrip(compressors.parse(name), v)[0]
    assert out[[0, 1, 3]].tolist() == [0, 0, 0]
    assert compressors.parse(name).wire_format(8, v.dtype).fields["packed"][1] == bits


@pytest.mark.slow
def test_equal_magnitudes_attain_the_dithering_bound():
    compressor, v = compressors.parse("dithering:4"), np.ones(400)  # x = 20 / 8
    draws = [roundtrip(compressor, v, KEY.at(turn))[0] for turn in range(400)]
    errors = ((np.array(draws) - 1) ** 2).sum(axis=1) / 400
    omega = compressor.error_bound(400).omega
    assert omega == 1.5
    assert abs(errors.mean() - omega) < 4 * errors.std() / 20


def test_opposite_extremes_and_zeros_attain_the_int8_bound():
    compressor, v = compressors.parse("int8:50"), np.zeros(50)
    v[:2] = 1, -1
    lost = ((roundtrip(compressor, v)[0] - v) ** 2).sum() / 2
    assert lost == pytest.approx(1 - compressor.error_bound(50).delta, rel=1e-10)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_natural_neither_overflows_nor_underflows(dtype):
    kind = np.finfo(dtype)
    v = np.array([kind.max, -kind.max, kind.tiny, kind.smallest_subnormal, 0.75 * kind.max], dtype)
    decoded = [roundtrip(compressors.parse("natural"), v, KEY.at(turn))[0] for turn in range(200)]
    shares = np.array(decoded)[:, [0, 1, 2, 4]] / kind.max
    assert np.array_equal(decoded[0][:3], v[:3])
    assert set(shares[:, 3].round(3)) == {0.5, 1.0}


def test_bf16_rounds_to_the_nearest_and_ties_to_even():
    v = np.array([1 + 2.0**-8, 1 + 3 * 2.0**-8, 1 + 2.0**-8 + 2.0**-20, 3.4e38, 2.0**-133 * 1.5])
    out = roundtrip(compressors.parse("bf16"), v.astype(np.float32))[0].astype(float)
    largest = (2 - 2.0**-7) * 2.0**127
    assert out.tolist() == [1, 1 + 2.0**-6, 1 + 2.0**-7, largest, 2.0**-132]
    assert roundtrip(compressors.parse("bf16"), v[:1])[0] == 1


@pytest.mark.parametrize("ratio", [0.1, 0.3, 0.5, 1.0])
def test_topk_sign_worst_case_is_equal_magnitudes_or_one_hot(ratio):
    b, compressor = 20, TopK(ratio, inner=ScaledSign())
    k, lost = compressor.count(b), []
    one_hot = np.eye(b)[3] * 4.0 + 1e-20  # exact zeros would not be sent
    for v in (np.ones(b), one_hot, np.random.default_rng(0).standard_normal(b)):
        lost.append(((roundtrip(compressor, v)[0] - v) ** 2).sum() / (v**2).sum())
        one = np.sort(np.abs(v))[-k:].sum()
        assert lost[-1] == pytest.approx(1 - one**2 / k / (v**2).sum(), abs=1e-14)
    assert max(lost[:2]) == pytest.approx(1 - compressor.error_bound(b).delta, abs=1e-14)
