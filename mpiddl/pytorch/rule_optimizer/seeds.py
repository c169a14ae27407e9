"""Give fresh random draws to an optimizer that continues the training of a model.

A loop that builds an optimizer for each round would otherwise draw the same clients every time. So
the optimizers of one model and seed are numbered by the weights at which they start. The first has
the seed itself, and a run that is repeated from the same weights repeats its draws.
"""

import numpy as np
from torch import nn
from torch.utils.weak import WeakIdKeyDictionary

from mpiddl.arrays import Array
from mpiddl.runtime.replicas import checksum

Starts = dict[int, dict[int, int]]  # by seed, the number of each checksum of starting weights

_by_model = WeakIdKeyDictionary()
_by_last_result: dict[int, Starts] = {}  # a copy of the model that closed last continues it


def number_of_start(model: nn.Module, weights: Array, seed: int) -> int:
    """Return from how many other weights `model` was trained with `seed`, before these."""
    start = checksum(weights)
    starts: Starts = _by_model.get(model) or _by_last_result.get(start, {})
    _by_model[model] = starts
    numbers = starts.setdefault(seed, {})
    return numbers.setdefault(start, len(numbers))


def note_result(model: nn.Module, weights: Array) -> None:
    """Note that an optimizer has closed, and left these `weights` in `model`."""
    _by_last_result.clear()
    _by_last_result[checksum(weights)] = _by_model[model]


def seed_of_draws(seed: int, number: int) -> int:
    """Return the seed for the optimizer with this `number_of_start`."""
    return int(np.random.SeedSequence([seed, number]).generate_state(1)[0]) if number else seed
