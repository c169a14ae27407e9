"""Give fresh random draws to an optimizer that continues the training of a model.

A loop that builds an optimizer for each round would otherwise draw the same clients every time. So
the optimizers of one model and seed are numbered by the weights at which they start. The first has
the seed itself, and a run that is repeated from the same weights repeats its draws.

A loop may also load the last result into a new model after it has built the optimizer. The ranks
cannot then agree on another seed without waiting. So once that has happened, the next new model is
numbered as if it had been loaded already.
"""

from typing import NamedTuple

import numpy as np
from torch import nn
from torch.utils.weak import WeakIdKeyDictionary

from mpiddl.arrays import Array
from mpiddl.runtime.replicas import checksum

Starts = dict[int, dict[int, int]]  # by seed, the number of each checksum of starting weights


class _Result(NamedTuple):
    """What an optimizer left in its model."""

    checksum: int
    starts: Starts
    was_loaded_late: bool


_by_model = WeakIdKeyDictionary()
_last = _Result(-1, {}, False)  # a copy of the model that closed last continues it


class Start:
    """Of an optimizer of `model`, which has these `weights`.

    `number` tells from how many other weights the model was trained with `seed` before.
    """

    def __init__(self, model: nn.Module, weights: Array, seed: int) -> None:
        start = checksum(weights)
        self._may_be_loaded_late = model not in _by_model and start != _last.checksum
        self._was_loaded_late = False
        if self._may_be_loaded_late and _last.was_loaded_late:
            start = _last.checksum

        inherited = _last.starts if start == _last.checksum else {}
        self._starts: Starts = _by_model.setdefault(model, inherited)
        numbers = self._starts.setdefault(seed, {})
        self.number = numbers.setdefault(start, len(numbers))

    def note_first_round(self, weights: Array) -> None:
        """Note the `weights` at which the first round starts."""
        self._was_loaded_late = self._may_be_loaded_late and checksum(weights) == _last.checksum

    def note_result(self, weights: Array) -> None:
        """Note that the optimizer has closed, and left these `weights` in the model."""
        global _last
        _last = _Result(checksum(weights), self._starts, self._was_loaded_late)


def seed_of_draws(seed: int, number: int) -> int:
    """Return the seed for the optimizer with this `number`."""
    return int(np.random.SeedSequence([seed, number]).generate_state(1)[0]) if number else seed
