"""Neural network classifiers: cross-entropy loss with layer-by-layer backpropagation.

    l_k  = cross-entropy of the model's output for the row a_k, against its labels y_k
    f(x) = (1/m) sum_k l_k(x) + (lam/2) |x|^2

Each parameter array is one layer of x. The forward pass requests a layer just before reading it, so
later layers can still be in transit. The backward pass releases the last layers first, so they can
be sent while earlier gradients are computed. The data is kept on the device of x; evaluation runs
on the host.

A row may have several labels, such as the next character at each position of a sequence. l_k is
then the mean over its labels.

Known exactly
        the gradient variance, computed from the per-sample gradients of all rows
"""

from collections.abc import Iterator
from contextvars import copy_context
from hashlib import sha256
from itertools import count
from math import nan
from typing import Any

import numpy as np

from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, Event
from mpiddl.problems.base import IGNORE_OVERFLOW
from mpiddl.problems.finite_sum import FiniteSum
from mpiddl.problems.parts import Events, Layer, run_to_completion
from mpiddl.problems.parts.entropy import cross_entropy, cross_entropy_gradient
from mpiddl.problems.penalty import named_penalty
from mpiddl.problems.sampling import Batch

CHUNK_ROWS = 2048  # evaluated at a time, which limits the memory for activations


class NeuralNetwork(FiniteSum):
    """The mean cross-entropy of a model, plus (lam/2) |x|^2.

    >>> from mpiddl.problems.network import NeuralNetwork
    >>> from mpiddl.problems.parts.dense import Dense
    >>> points = np.random.default_rng(0).normal(size=(100, 2))
    >>> rows = np.column_stack([points, points[:, 0] > 0])  # the class comes last
    >>> workers, seed = 4, 0
    >>> model = Dense(2, 2, first=True)
    >>> problem = NeuralNetwork("halves", workers, seed, rows[:80], rows[80:], model, lam=0.0)
    >>> result = mpiddl.simulate(mpiddl.Run("bsp / sgd:0.5", problem, rounds=40))[0]
    >>> print(problem.test_accuracy(result.x))
    1.0

    Parameters
    ----------
    rows, held_out : float64 (m, p + labels_per_row)
        Training and test rows: the inputs, followed by class labels in 0 .. C-1.
    model : Layer
        From (b, p) to (b, C), or to (b, .., C) with one output per label.
    lam : float
        Weight of the penalty, at least 0.
    penalty : {"ridge", "nonconvex", "none"}
        See penalty.py.
    **options
        sharding, batch (16 by default), sort, zeta2 and dtype, see `SampledProblem`.

    Raises
    ------
    ConfigurationError
        If an option is out of range, two options conflict, or the rows do not fit the model.
    """

    def __init__(
        self,
        name: str,
        workers: int,
        seed: int,
        rows: Array,
        held_out: Array,
        model: Layer,
        lam: float,
        *,
        labels_per_row: int = 1,
        penalty: str = "ridge",
        **options: Any,
    ) -> None:
        layout = Layout(_unique_names(model.names), model.shapes)
        super().__init__(name, workers, seed, layout, rows, named_penalty(penalty, lam), **options)

        self._held_out = held_out
        self._model = model
        self._labels_per_row = labels_per_row

        self._check(rows)
        self._check(held_out)

    def data_digest(self) -> str:
        """Return a hash of every training and test row."""
        return sha256(self._rows.tobytes() + self._held_out.tobytes()).hexdigest()

    def _all_samples(self) -> tuple[Array, Array]:
        return self._rows, self._held_out

    def _check(self, rows: Array) -> None:
        try:
            logits, _ = self._logits(rows[:1] * 0, np.zeros(self.layout.size))
        except (ValueError, IndexError) as error:
            raise ConfigurationError(
                f"rows of {rows.shape[1]} columns, of which {self._labels_per_row} are labels, "
                f"do not fit the model of {self.name}: {error}"
            ) from error

        y = rows[:, -self._labels_per_row :]
        classes = logits.shape[-1]
        wrong = y[(y < 0) | (y >= classes) | (y != np.floor(y))]
        if len(wrong):
            raise ConfigurationError(
                f"{self.name} has {classes} classes, got the label {wrong[0]:g}: use integer "
                f"labels from 0 to {classes - 1}"
            )

    def start(self) -> Array:
        """Return x0 (d,); each layer is initialized from its own random stream."""
        x = np.zeros(self.layout.size)
        streams = (random_stream(self.seed, Purpose.INITIALIZATION, k) for k in count())
        self._model.initialize(self.layout.views(x), streams)
        return x.astype(self.dtype)

    def _split_labels(self, rows: Array) -> tuple[Array, Array]:
        k = self._labels_per_row
        return rows[:, :-k], rows[:, -k:].astype(np.intp).reshape(-1)

    def _logits(self, rows: Array, x: Array) -> tuple[Array, Array]:
        """Return the logits (k, C) of `rows`, and their classes (k,)."""
        inputs, y = self._split_labels(rows)
        w = self.layout.views(x)
        chunks = (inputs[k : k + CHUNK_ROWS] for k in range(0, max(len(inputs), 1), CHUNK_ROWS))
        logits = np.concatenate([run_to_completion(self._model(w, chunk))[0] for chunk in chunks])
        return logits.reshape(len(y), logits.shape[-1]), y

    def _forward_backward(
        self, rows: Array, scale: float, w: list[Array], g: list[Array]
    ) -> Events[None]:
        """Run forward and backward; write `scale` times the summed row gradients into `g`."""
        inputs, y = self._split_labels(rows)
        logits, saved = yield from self._model(w, inputs)
        grad_logits = cross_entropy_gradient(logits.reshape(len(y), logits.shape[-1]), y)
        grad_logits *= scale / self._labels_per_row
        yield from self._model.backpropagate(w, saved, grad_logits.reshape(logits.shape), g)

    def _gradient_events(
        self, rows: Array, batch: Batch, x: Array, out: Array
    ) -> Iterator[tuple[Event, int]]:
        steps = self._steps(rows, batch, x, out)
        context = copy_context()
        context.run(np.seterr, over="ignore", invalid="ignore")  # does not affect the caller
        while (event := context.run(next, steps, None)) is not None:
            yield event

    def _steps(self, rows: Array, batch: Batch, x: Array, out: Array) -> Events[None]:
        """Backpropagate and add the penalty and the worker's shift; NumPy warnings stay on."""
        penalised = self._penalty.L > 0
        views = self.layout.views
        for event, layer in self._forward_backward(rows, batch.scale, views(x), views(out)):
            if event is GRAD_READY and (penalised or batch.shift):
                g = out[self._spans[layer]]
                if penalised:
                    g += self._penalty.gradient(x[self._spans[layer]])
                g += batch.shift
            yield event, layer

    def _complete_gradient(self, rows: Array, batch: Batch, x: Array) -> Array:
        out = super()._complete_gradient(rows[:CHUNK_ROWS], batch, x)
        g = np.empty_like(out)
        w = self.layout.views(x)
        for k in range(CHUNK_ROWS, len(rows), CHUNK_ROWS):
            chunk = rows[k : k + CHUNK_ROWS]
            run_to_completion(self._forward_backward(chunk, batch.scale, w, self.layout.views(g)))
            out += g
        return out

    def _value(self, rows: Array, x: Array) -> float:
        return cross_entropy(*self._logits(rows, x))

    def _variance(self, rows: Array, x: Array) -> float:
        w = self.layout.views(x)
        g = np.empty_like(x)
        mean = np.zeros_like(x)
        squares = 0.0
        for k in range(len(rows)):
            run_to_completion(self._forward_backward(rows[k : k + 1], 1.0, w, self.layout.views(g)))
            squares += float(g @ g) / len(rows)
            mean += g / len(rows)
        return max(squares - float(mean @ mean), 0.0)

    def accuracy(self, x: Array) -> float:
        """Return the top-1 accuracy on the training labels."""
        return self._accuracy(self._rows64, x)

    def test_accuracy(self, x: Array) -> float:
        """Return the top-1 accuracy on the held-out labels."""
        return self._accuracy(self._held_out, x)

    @IGNORE_OVERFLOW
    def _accuracy(self, rows: Array, x: Array) -> float:
        logits, y = self._logits(rows, np.asarray(x, dtype=np.float64))
        return float(np.mean(logits.argmax(axis=1) == y)) if len(y) else nan


def _unique_names(names: tuple[str, ...]) -> tuple[str, ...]:
    """Return `names`; those that occur more than once get a number."""
    return tuple(
        name if names.count(name) == 1 else f"{name}{names[: i + 1].count(name)}"
        for i, name in enumerate(names)
    )
