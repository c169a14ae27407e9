"""Neural network layers whose forward and backward passes yield per-parameter events.

    forward(w, a)            a -> output       (NEED, i) just before the array w[i] is read
    backward(w, kept, e, g)  e -> dl/da        (READY, i) once g[i] is final, last to first

`w` and `g` are the layer's parameter and gradient arrays, as shaped views of the flat vectors. `a`
(b, ..) is the input batch, and `e` the gradient of the loss l with respect to the output. Both
methods are generators, so communication can overlap with them. A container forwards the events of
its children with `shifted` indices. A shared parameter is READY only after its last use.

After (READY, i), neither w[i] nor g[i] may be accessed, so compute any input gradient that needs
w[i] first. Do not modify `a` or `e`: another layer may have saved them. Layers compute on the
device and in the dtype of their arrays.

Reading order: dense.py, tanh.py, entropy.py; convolution.py, pool.py, norm.py, residual.py; for
text, tied.py, lstm.py, positional.py, attention.py, gelu.py, transformer.py, masked.py.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from itertools import accumulate
from typing import Any, TypeAlias, TypeVar, cast

import numpy as np

from mpiddl.arrays import Array
from mpiddl.problems import Event

__all__ = ["Chain", "Layer", "Steps", "shifted"]

T = TypeVar("T")
Steps: TypeAlias = Generator[tuple[Event, int], None, T]  # yields events, then returns T


class Layer:
    """Base class for layers: a differentiable function with parameters.

    `names` and `shapes` describe the parameter arrays, in the order in which they are read.
    """

    names: tuple[str, ...] = ()
    shapes: tuple[tuple[int, ...], ...] = ()

    def initialize(self, w: Sequence[Array], streams: Iterator[np.random.Generator]) -> None:
        """Initialize the zero-filled parameters `w`, drawing from the next of `streams`."""

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, Any]]:
        """Return the output for `a` (b, ..) and the values to save for `backward`."""
        raise NotImplementedError

    def backward(self, w: Sequence[Array], kept: Any, e: Array, g: Sequence[Array]) -> Steps[Array]:
        """Return the input gradient, given the output gradient `e`; write dl/dw to `g`.

        `kept` holds the values saved by `forward`. Parameter gradients are summed over the batch;
        `e` already includes the weight of each sample.
        """
        raise NotImplementedError

    def __call__(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, Any]]:
        """Run `forward`, as a container does for each of its layers."""
        return self.forward(w, a)

    def backpropagate(
        self, w: Sequence[Array], kept: Any, e: Array, g: Sequence[Array]
    ) -> Steps[Array]:
        """Run `backward`, as a container does for each of its layers."""
        return self.backward(w, kept, e, g)


def shifted(steps: Steps[T], by: int) -> Steps[T]:
    """Run `steps`, adding `by` to the parameter index of each event."""
    while True:
        try:
            event, i = next(steps)
        except StopIteration as end:
            return cast(T, end.value)
        yield event, by + i


def run_to_completion(steps: Steps[T]) -> T:
    """Run `steps` to completion, ignoring the events, and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return cast(T, end.value)


class Chain(Layer):
    """A sequential container: each layer's output is the next layer's input."""

    def __init__(self, *layers: Layer) -> None:
        self.names = tuple(name for layer in layers for name in layer.names)
        self.shapes = tuple(shape for layer in layers for shape in layer.shapes)
        ends = accumulate(len(layer.shapes) for layer in layers)
        self._layers = [
            (layer, slice(end - len(layer.shapes), end))
            for layer, end in zip(layers, ends, strict=True)
        ]

    def initialize(self, w: Sequence[Array], streams: Iterator[np.random.Generator]) -> None:
        """Initialize each layer."""
        for layer, span in self._layers:
            layer.initialize(w[span], streams)

    def forward(self, w: Sequence[Array], a: Array) -> Steps[tuple[Array, Any]]:
        """Return the output of the last layer."""
        kept = []
        for layer, span in self._layers:
            a, saved = yield from shifted(layer(w[span], a), span.start)
            kept.append(saved)
        return a, kept

    def backward(self, w: Sequence[Array], kept: Any, e: Array, g: Sequence[Array]) -> Steps[Array]:
        """Return the input gradient of the first layer."""
        for (layer, span), saved in zip(reversed(self._layers), reversed(kept), strict=True):
            e = yield from shifted(layer.backpropagate(w[span], saved, e, g[span]), span.start)
            if e is None:  # earlier layers need no gradient
                break
        return e
