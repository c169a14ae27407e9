"""Selectors under error feedback, whose input is mostly residual and far from Gaussian."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey
from mpiddl.compression.adacomp import AdaComp
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.direct import open_compressor
from mpiddl.compression.error_feedback import ErrorFeedback

KEY = MessageKey(0, 0, 0)
ENTRIES = 2000


def messages(channel, updates):
    """Return the decoded message of a single worker for each row of `updates`."""
    state = parse_channel(channel).open(updates[0], KEY)
    sent = np.empty_like(updates)
    for step, update in enumerate(updates):
        state.encode_message(update)
        sent[step] = state.decompressed()
    return sent


def noisy_updates(steps):
    random = np.random.default_rng(0)
    return random.standard_normal(ENTRIES) + random.standard_normal((steps, ENTRIES))


@pytest.mark.slow
@pytest.mark.parametrize("ratio", [0.002, 0.01, 0.1])
def test_every_message_of_gaussiank_is_within_a_third_of_k(ratio):
    counts = np.count_nonzero(messages(f"ef+gaussiank:{ratio}", noisy_updates(200)), axis=1)
    assert abs(counts / (ratio * ENTRIES) - 1).max() <= 1 / 3


@pytest.mark.slow
@pytest.mark.parametrize("selector", ["sampled:0.01", "adacomp:200", "variance:20", "threshold:60"])
def test_a_selector_delivers_nearly_as_much_as_top_k_of_its_density(selector):
    updates = noisy_updates(200)
    sent = messages(f"ef+{selector}", updates)
    density = np.count_nonzero(sent) / sent.size
    exact = messages(f"ef+topk:{density}", updates)

    assert 0.005 < density < 0.03
    residual = np.linalg.norm((updates - sent).sum(axis=0))
    assert residual < 1.5 * np.linalg.norm((updates - exact).sum(axis=0))


@pytest.mark.parametrize("channel", ["ef+adacomp:4", "ecq+adacomp:4", "ef+after:0*adacomp:4"])
def test_adacomp_looks_one_update_ahead(channel):
    # The second input is (0, 4, 3, 3), and only its last entry is growing.
    updates = np.array([[10.0, 4, 3, 2], [0, 0, 0, 1]])
    assert messages(channel, updates).tolist() == [[10, 0, 0, 0], [0, 4, 0, 3]]


def test_a_residual_without_an_update_attains_the_bound_of_adacomp():
    v = np.array([1, *[1 - 1e-9] * 99])
    state = open_compressor(AdaComp(100), v, KEY)
    state.note_update(0 * v)
    state.encode_message(v)
    kept = np.sum(state.decompressed() ** 2) / np.sum(v**2)
    assert kept == pytest.approx(AdaComp(100).error_bound(100).delta)


def test_a_subclass_of_adacomp_keeps_its_own_selection():
    class First(AdaComp):
        def select(self, v, key):
            return np.arange(1)

    state = ErrorFeedback(First()).open(np.ones(3), KEY)
    state.encode_message(np.ones(3))
    assert state.decompressed().tolist() == [1, 0, 0]


def test_accordion_sees_a_tenfold_fall_behind_the_residual():
    updates = noisy_updates(90)
    updates[60:] /= 10
    counts = np.count_nonzero(messages("ef+accordion*topk:0.01", updates), axis=1)
    assert counts[::10].tolist() == [200, 200, 20, 20, 20, 20, 20, 200, 20]


@pytest.mark.parametrize("compressor", ["adacomp:feedback={}*sign", "accordion:feedback={}*topk"])
@pytest.mark.parametrize("is_declared", [True, False])
def test_a_callers_own_residual_acts_as_the_channels_if_declared(compressor, is_declared):
    updates = noisy_updates(60)
    updates[30:] /= 10
    state = parse_channel(compressor.format(is_declared)).open(updates[0], KEY)
    residual = np.zeros(ENTRIES)
    for update in updates:
        residual += update
        state.encode_message(residual)
        residual -= state.decompressed()

    sent = messages("ef+" + compressor.format(False), updates)
    assert np.allclose(residual, (updates - sent).sum(axis=0)) == is_declared
