"""One round of a rule as straight-line programs, which `mpiddl_extras.rules.analysis` interprets.

A value is one vector per worker. It is *shared* if all workers hold the same vector, as after a
mean, and is then stored once. A shared value is compressed once for all, as a server would do it.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from typing import NamedTuple

import numpy as np

from mpiddl.arrays import Array

Key = str | int  # of a value: a name in the state, or the number of the operation that computes it
StateLayout = Mapping[Key, slice]  # the place of each name among the vectors of the whole state
GRADIENTS = ("grad", "grads")
ALWAYS_PRIVATE = (*GRADIENTS, "sample", "missed", "copy")  # operations, even on a shared value


class JointDraw(NamedTuple):
    """The inputs of consecutive operations that share a batch, a delay, or a sample of `size`."""

    sources: tuple[Key, ...]
    size: int = 0


class Operation(NamedTuple):
    """The assignment target = kind(sum of factor * value over `terms`).

    All but a "sum" have one term, with the factor 1. `option` holds the weights (1 or n, n) of an
    "average", the `Channel` of "compress", or the `JointDraw` of "grads" and "sample". "grad" is a
    gradient on a batch of its own.

    A stale read has one "missed" for each of its value's last changes, the newest first, with one
    `JointDraw`. With the delay d, the first d return their input and the others zero. If the delays
    are fixed, it is each worker's "copy" of a past value instead.
    """

    kind: str
    target: Key
    terms: dict[Key, float]
    option: Array = None


def private_values(operations: Sequence[Operation], private_names: Iterable[Key]) -> set[Key]:
    """Return the values that differ between workers after a round, given the names that did."""
    private = set(private_names)
    for kind, target, terms, option in operations:
        reads_private = not private.isdisjoint(terms)
        is_mean = kind == "average" and len(option) == 1
        if kind in ALWAYS_PRIVATE or (reads_private and not is_mean):
            private.add(target)
    return private


class Program:
    """The `operations` of a round on n workers. The last ones assign the state, x first.

    `counts` has the number of vectors in each value, 1 or n. `state` has the place of each name
    among the `vectors` that make up the whole state. `gradients` counts one worker's gradients, and
    `channels` has the compressor of each compression.
    """

    def __init__(
        self, operations: list[Operation], names: list[str], n: int, private_names: Iterable[Key]
    ) -> None:
        private = private_values(operations, private_names)
        self.operations = [
            step._replace(kind="sum")
            if step.kind == "average" and private.isdisjoint(step.terms)
            else step
            for step in operations
        ]

        self.counts = {step.target: n if step.target in private else 1 for step in operations}
        self.gradients = sum(step.kind in GRADIENTS for step in operations)
        self.channels = {step.target: step.option for step in operations if step.kind == "compress"}

        self.state: dict[Key, slice] = {}
        self.vectors = 0
        for name in names:
            self.state[name] = slice(self.vectors, self.vectors + self.counts[name])
            self.vectors += self.counts[name]


class Branch(NamedTuple):
    """The program of a round in which the rule's coins show `coins`."""

    probability: float
    coins: tuple[bool, ...]
    program: Program


Round = tuple[Branch, ...]  # whose programs have the same layout of the state
INITIAL_LAYOUT: StateLayout = {"x": slice(0, 1)}


@cache
def mean_weights(n: int) -> Array:
    """Return the matrix (1, n) that averages n vectors; it is always the same object."""
    return np.full((1, n), 1 / n)
