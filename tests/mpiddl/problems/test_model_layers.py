"""Model layers: gradient checks, and array access only between NEED and READY."""

from typing import Any

import numpy as np
import pytest

from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.parts import Layer, Sequential, run_to_completion
from mpiddl.problems.parts.attention import Attention
from mpiddl.problems.parts.convolution import Convolution
from mpiddl.problems.parts.dense import Dense, perceptron
from mpiddl.problems.parts.gelu import Gelu
from mpiddl.problems.parts.lstm import LSTM
from mpiddl.problems.parts.masked import MaskedPrediction
from mpiddl.problems.parts.norm import LayerNorm
from mpiddl.problems.parts.pool import AvgPool, Reshape
from mpiddl.problems.parts.positional import PositionalEmbedding
from mpiddl.problems.parts.residual import Residual
from mpiddl.problems.parts.tanh import Tanh
from mpiddl.problems.parts.tied import TiedEmbedding
from mpiddl.problems.parts.transformer import transformer
from tests.fake_device import FakeDevice

TEXT = np.array([[0, 3, 3, 5], [1, 2, 3, 4]])  # two sequences; tokens have no gradient
ASKED = np.column_stack((TEXT, [[3, 0], [1, 2]]))

# Every layer with its input or input shape; the first axis is the batch.
LAYERS: dict[str, tuple[Layer, Any]] = {
    "asked": (MaskedPrediction(4, TiedEmbedding(6, 3, Tanh())), ASKED),
    "attention": (Attention(2, causal=False), (3, 5, 12)),
    "causal attention": (Attention(2, causal=True), (3, 5, 12)),
    "dense": (Dense(5, 3), (4, 5)),
    "dense at every place": (Dense(5, 3), (2, 4, 5)),
    "gelu": (Gelu(), (4, 5)),
    "lstm": (LSTM(3), (2, 4, 12)),
    "convolution": (Convolution(2, 3), (2, 4, 6, 2)),
    "convolution of one channel": (Convolution(1, 3, 5), (2, 4, 6, 1)),
    "pool": (AvgPool(), (2, 4, 6, 3)),
    "shaped": (Reshape(2, 3), (4, 6)),
    "norm": (LayerNorm(5), (2, 4, 5)),
    "places": (PositionalEmbedding(4, 5), (2, 4, 5)),
    "residual": (Residual(Sequential(LayerNorm(5), Dense(5, 5), Tanh())), (4, 5)),
    "tanh": (Tanh(), (4, 5)),
    "tied": (TiedEmbedding(6, 4, Sequential(Dense(4, 16), LSTM(4))), TEXT),
    "transformer": (transformer(4, 6, heads=2, blocks=2, causal=True), (2, 4, 6)),
    "chain": (Sequential(Dense(5, 4), Tanh(), Sequential(Tanh(), Dense(4, 3)), Tanh()), (4, 5)),
}
every = pytest.mark.parametrize("name", LAYERS)


def make_layer(name: str) -> tuple[Layer, list[Any], Any]:
    """Return a layer, its perturbed initial parameters and its input."""
    layer, inputs = LAYERS[name]
    random = np.random.default_rng(3)
    w = [np.zeros(each) for each in layer.shapes]
    layer.initialize(w, iter(lambda: np.random.default_rng(4), None))
    return (
        layer,
        [each + 0.1 * random.standard_normal(each.shape) for each in w],
        random.normal(size=inputs) if isinstance(inputs, tuple) else inputs,
    )


def gradients(layer: Layer, w: list[Any], a: Any, e: Any) -> list[Any]:
    """Return the gradients of <e, output> with respect to `w` and `a`."""
    g = [np.full_like(each, np.nan) for each in w]
    _, kept = run_to_completion(layer(w, a))
    return [*g, run_to_completion(layer.backpropagate(w, kept, e, g))]


@every
def test_gradients_match_finite_differences(name):
    layer, w, a = make_layer(name)
    e = np.random.default_rng(5).standard_normal(run_to_completion(layer(w, a))[0].shape)
    for array, gradient in zip([*w, a], gradients(layer, w, a, e), strict=True):
        if array is TEXT or array is ASKED:
            assert gradient is None
            continue
        assert gradient.shape == array.shape
        direction, kept, found = (
            np.random.default_rng(6).standard_normal(array.shape),
            array.copy(),
            [],
        )
        for h in (1e-5, -1e-5):
            array[...] = kept + h * direction
            found.append(np.vdot(e, run_to_completion(layer(w, a))[0]))
        array[...] = kept
        assert (found[0] - found[1]) / 2e-5 == pytest.approx(np.vdot(gradient, direction), rel=1e-7)


@every
def test_arrays_are_accessed_only_between_need_and_ready(name):
    layer, w, a = make_layer(name)
    e = np.random.default_rng(5).standard_normal(run_to_completion(layer(w, a))[0].shape)
    plain, given, errors = gradients(layer, w, a, e), a.copy(), e.copy()
    seen, g, got = ([np.full_like(each, np.nan) for each in w] for _ in range(3))
    events = []

    def watched(steps: Any) -> Any:
        while True:
            try:
                event, i = next(steps)
            except StopIteration as end:
                return end.value
            events.append((event, i))
            if event is PARAMS_NEEDED:
                seen[i][...] = w[i]
            else:
                got[i][...] = g[i]
                seen[i][...] = g[i][...] = np.nan

    _, kept = watched(layer(seen, a))
    back = watched(layer.backpropagate(seen, kept, e, g))
    numbers = range(len(w))
    assert events == [(PARAMS_NEEDED, i) for i in numbers] + [
        (GRAD_READY, i) for i in reversed(numbers)
    ]
    assert all(map(np.array_equal, [*got, back], plain))
    assert all(np.isnan(each).all() for each in g)
    assert np.array_equal(a, given), "another layer may keep it"
    assert np.array_equal(e, errors), "another layer may keep it"


@every
def test_float32_is_preserved_and_close_to_float64(name):
    layer, w, a = make_layer(name)
    z = run_to_completion(layer(w, a))[0]
    narrow = [each.astype(np.float32) for each in w], a.astype(np.float32)
    found = run_to_completion(layer(*narrow))[0]
    assert found.dtype == np.float32
    assert np.allclose(found, z, rtol=1e-5, atol=1e-5)
    both = gradients(layer, *narrow, np.ones_like(found)), gradients(layer, w, a, np.ones_like(z))
    for short, exact in zip(*both, strict=True):
        if short is exact is None:
            continue
        assert short.dtype == np.float32
        assert np.allclose(short, exact, rtol=1e-4, atol=1e-4)


@every
def test_device_results_are_bitwise_identical_without_host_reads(name):
    layer, w, a = make_layer(name)
    device = FakeDevice()
    on_device = [device.array(each, np.float64) for each in (*w, a)]
    z, _ = run_to_completion(layer(on_device[:-1], on_device[-1]))
    e = np.ones(z.shape)
    g = [device.array(each, np.float64) for each in w]
    _, kept = run_to_completion(layer(on_device[:-1], on_device[-1]))
    back = run_to_completion(
        layer.backpropagate(on_device[:-1], kept, device.array(e, np.float64), g)
    )
    for there, here in zip([*g, back], gradients(layer, w, a, e), strict=True):
        assert there is here is None or np.array_equal(there.get(), here)


def test_input_gradient_of_the_first_layer_is_skipped():
    layer = perceptron(5, 4, 3)
    w = [np.ones(shape) for shape in layer.shapes]
    assert gradients(layer, w, np.ones((2, 5)), np.ones((2, 3)))[-1] is None
