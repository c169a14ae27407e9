"""Channels: the state that senders and receivers keep between messages."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey, channel_types, compressors
from mpiddl.compression.diana import Diana, DianaState
from mpiddl.compression.difference import Difference
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.error_feedback import ErrorFeedback, ErrorFeedbackState
from mpiddl.compression.identity import Identity
from mpiddl.compression.qsgd import QSGD
from mpiddl.compression.randk import RandK
from mpiddl.compression.topk import TopK
from tests.silent import SILENT

KEY = MessageKey(seed=3, sender=0, bucket=0)
CASES = ["topk:0.3", "randk:0.3", "randk:0.3,mask=shared", "qsgd:1", "powersgd:1"]
CASES += [name for name in compressors if name not in SILENT]
CHANNELS = [MemorylessChannel, *(channel_types[name] for name in channel_types)]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_sent_plus_residual_equals_the_sum_of_inputs(name, dtype):
    rng = np.random.default_rng(0)
    state = ErrorFeedback(compressors.parse(name)).open(np.zeros(37, dtype), KEY)
    inputs, decoded = np.zeros(37), np.zeros(37)
    for _ in range(50):
        v = rng.standard_normal(37).astype(dtype)
        state.encode_message(v)
        inputs += v
        decoded += state.decompressed()
        largest = max(1, np.abs(decoded).max(), np.abs(state.residual).max())
        tolerance = 200 * np.finfo(dtype).eps * largest
        assert np.allclose(decoded + state.residual, inputs, rtol=0, atol=tolerance)


def test_without_error_feedback_small_entries_are_lost():
    state = MemorylessChannel(TopK(0.25)).open(np.zeros(4), KEY)
    decoded = np.zeros(4)
    for _ in range(20):
        state.encode_message(np.array([4.0, 3.0, 2.0, 1.0]))
        decoded += state.decompressed()
    assert decoded.tolist() == [80, 0, 0, 0]  # entries 2 to 4 are never sent


def test_with_error_feedback_every_entry_is_sent():
    state = ErrorFeedback(TopK(0.25)).open(np.zeros(4), KEY)
    decoded = np.zeros(4)
    for _ in range(20):
        state.encode_message(np.array([4.0, 3.0, 2.0, 1.0]))
        decoded += state.decompressed()
    assert (decoded > 0).all()
    assert np.array_equal(decoded + state.residual, [80, 60, 40, 20])


def test_residual_of_a_lossless_compressor_stays_zero():
    state = ErrorFeedback(Identity()).open(np.zeros(5), KEY)
    state.encode_message(np.arange(5.0))
    assert not state.residual.any()


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_sender_and_receiver_decode_the_same_values(name):
    rng, start = np.random.default_rng(1), np.arange(20.0)
    for channel in (make(compressors.parse(name)) for make in CHANNELS):
        sender = channel.open(np.zeros(20), KEY, start)
        receiver = channel.open(np.zeros(20), MessageKey(seed=3, sender=1, bucket=0), start)
        for _ in range(3):
            payload = sender.encode_message(rng.standard_normal(20)).copy()
            assert np.array_equal(receiver.decode_message(0, payload), sender.decompressed()), str(
                channel
            )
            assert np.array_equal(sender.decode_message(0, payload), sender.decompressed()), str(
                channel
            )


@pytest.mark.parametrize("make", CHANNELS)
@pytest.mark.parametrize("compressor", [Identity(), RandK(0.25, "shared")], ids=str)
def test_allreduce_matches_the_mean_of_decoded_messages(make, compressor):
    """`average` returns the mean of the senders' decompressed values."""
    rng, n, start = np.random.default_rng(4), 3, np.arange(8.0)
    by_sums, by_messages = (
        [make(compressor).open(np.zeros(8), MessageKey(3, i, 0), start) for i in range(n)]
        for _ in range(2)
    )
    for _ in range(4):
        updates = rng.standard_normal((n, 8))
        rounds = [state.average(v) for state, v in zip(by_sums, updates, strict=True)]
        mean = np.mean([next(each) for each in rounds], axis=0)
        for state, v in zip(by_messages, updates, strict=True):
            state.encode_message(v)
        expected = np.mean([state.decompressed() for state in by_messages], axis=0)
        for each in rounds:
            with pytest.raises(StopIteration) as stop:
                each.send(mean.copy())
            assert np.allclose(stop.value.value, expected, rtol=0, atol=1e-14)


@pytest.mark.parametrize("memory", CHANNELS)
def test_lossless_rounds_return_the_mean_and_leave_no_residual(memory):
    state = memory(Identity()).open(np.zeros(4), KEY)
    rounds = state.average(np.arange(4.0))
    part = next(rounds)
    assert np.array_equal(part, np.arange(4.0))
    with pytest.raises(StopIteration) as stop:
        rounds.send(part * 0.5)
    assert np.array_equal(stop.value.value, np.arange(4.0) / 2)
    assert not getattr(state, "residual", np.zeros(4)).any()


@pytest.mark.parametrize("make", CHANNELS)
def test_channel_reports_whether_it_keeps_a_residual_or_reference(make):
    channel = make(TopK(0.25))
    assert channel.has_residual == (make not in (MemorylessChannel, Difference, Diana))
    assert channel.has_reference == (make in (Difference, Diana))


@pytest.mark.parametrize("compressor", [TopK(0.25), QSGD(15), RandK(0.5), RandK(0.1)], ids=str)
def test_reference_converges_to_a_constant_input(compressor):
    v = np.random.default_rng(2).standard_normal(40)
    state = Difference(compressor).open(np.zeros(40), KEY)
    delta, gaps = compressor.error_bound(40).delta, [float(v @ v)]
    for _ in range(60):
        state.encode_message(v)
        gaps.append(float(((v - state.decompressed()) ** 2).sum()))
    assert gaps[-1] <= gaps[0] * (1 - delta) ** 60 * 30  # in expectation, if randomized
    if isinstance(compressor, TopK):
        assert all(b <= a * (1 - delta) * (1 + 1e-12) for a, b in zip(gaps, gaps[1:], strict=False))


@pytest.mark.slow
def test_diana_is_unbiased_and_diff_is_biased():
    """With random-k, one diff message carries k / b of v - h in expectation."""
    v, h = np.arange(1.0, 9.0), np.full(8, 2.0)
    decoded = {Diana: [], Difference: []}
    for seed in range(2000):
        for make, samples in decoded.items():
            state = make(RandK(0.25)).open(np.zeros(8), MessageKey(seed, 0, 0), h)
            state.encode_message(v)
            samples.append(state.decompressed())
    tolerance = 4 * np.std(decoded[Diana], axis=0) / np.sqrt(2000) + 1e-12
    assert np.all(np.abs(np.mean(decoded[Diana], axis=0) - v) <= tolerance)
    assert np.abs(np.mean(decoded[Difference], axis=0) - v)[-1] > 4


@pytest.mark.slow
@pytest.mark.parametrize(
    "compressor", [RandK(0.25), RandK(0.25, "shared"), QSGD(1), TopK(0.25)], ids=str
)
def test_diana_converges_to_a_constant_input(compressor):
    """With a reference step size of 1, the unbiased compressors diverge instead."""
    v = np.random.default_rng(2).standard_normal(16)
    state = Diana(compressor).open(np.zeros(16), KEY)
    whole = DianaState(
        MemorylessChannel(compressor).open(np.zeros(16), KEY), np.zeros(16), None, 0, 1.0
    )
    for _ in range(300):
        for each in (state, whole):
            each.encode_message(v)
    assert np.abs(state.decompressed() - v).max() < 1e-6
    if compressor != TopK(0.25):
        assert np.abs(whole.decompressed() - v).max() > 1e6


def test_diana_with_a_contractive_compressor_equals_diff():
    rng, states = np.random.default_rng(5), [make(TopK(0.25)) for make in (Diana, Difference)]
    states = [channel.open(np.zeros(12), KEY) for channel in states]
    for v in rng.standard_normal((5, 12)):
        assert np.array_equal(*(state.encode_message(v) for state in states))
        assert np.array_equal(*(state.decompressed() for state in states))


def test_references_start_at_the_given_vector_and_are_created_on_first_receive():
    start = np.arange(6.0)
    state = Difference(Identity()).open(np.zeros(6), KEY, start)
    assert np.array_equal(state.decompressed(), start)
    payload = state.encode_message(start + 1)
    assert np.array_equal(payload.view(float), np.ones(6))  # the difference is sent
    receiver = Difference(Identity()).open(np.zeros(6), MessageKey(3, 1, 0), start)
    assert not receiver.references
    assert np.array_equal(receiver.decode_message(0, payload), start + 1)
    assert list(receiver.references) == [0]
    assert np.array_equal(start, np.arange(6.0))


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("compressor", [RandK(0.25), RandK(0.25, "shared"), QSGD(1)], ids=str)
@pytest.mark.parametrize("make", [ErrorFeedback, Difference])
def test_stateful_channels_scale_unbiased_compressors_to_contractions(make, compressor):
    v, squares = np.ones(16), []
    for seed in range(400):
        state = make(compressor).open(np.zeros(16), MessageKey(seed, 0, 0))
        state.encode_message(v)
        squares.append(((state.decompressed() - v) ** 2).sum())
    tolerance = 4 * np.std(squares) / 20 + 1e-12
    delta = compressor.error_bound(16).delta
    assert abs(np.mean(squares) - (1 - delta) * 16) <= tolerance  # attained at equal magnitudes
    assert delta == pytest.approx(0.25)


def test_residual_of_a_noncontractive_compressor_diverges():
    """Negative control: omit the factor 1 / (1 + omega)."""
    states = {
        "scaled": ErrorFeedback(RandK(0.1)).open(np.zeros(50), KEY),
        "as it is": ErrorFeedbackState(
            MemorylessChannel(RandK(0.1)).open(np.zeros(50), KEY), np.zeros(50)
        ),
    }
    for state in states.values():
        for _ in range(200):
            state.encode_message(np.ones(50))
    assert np.abs(states["scaled"].residual).max() < 200
    assert np.abs(states["as it is"].residual).max() > 1e10


def test_nonfinite_values_can_bypass_the_residual():
    state = ErrorFeedback(TopK(0.5)).open(np.zeros(4), KEY)
    state.encode_message(np.array([1.0, 2.0, 3.0, 4.0]))
    before = state.residual.copy()
    state.compressor_state.encode_message(np.full(4, np.nan))
    assert np.isnan(state.compressor_state.decompressed()).any()
    assert np.array_equal(state.residual, before)


def test_nonfinite_values_can_bypass_the_references():
    state = Difference(TopK(0.5)).open(np.zeros(4), KEY)
    state.encode_message(np.array([1.0, 2.0, 3.0, 4.0]))
    before = state.decompressed().copy()
    state.compressor_state.encode_message(np.full(4, np.nan))
    assert np.isnan(state.compressor_state.decompressed()).any()
    assert np.array_equal(state.decompressed(), before)
