"""What the script has written into each layer: in the current round, and after the last steps.

A write that follows almost every step, like a mask or a clamp, is a *constraint*. It clears only
the residuals of the entries that it changes. Any other write, and every load, *replaces* its layers
and clears all their residuals, since a rollback also means the entries that happen to have the old
value. The number of changed entries in a layer decides between the two; see the constants.

A script may undo a round by copying older weights through `.data`. If a sparse compressor sent
nothing of some layer in that round, the copy does not change that layer, yet its residual holds the
unwanted update. So a replacement directly after a round also clears the layers that the round did
not move. A write of zeros alone is taken for a new mask, and does not clear them.

Entries are counted on the device. The counts are read when they are needed, usually at the end of
the round, so that a step does not wait for a GPU.
"""

from collections import deque
from collections.abc import Iterable
from copy import deepcopy
from typing import NamedTuple

import numpy as np
from torch import Tensor

from mpiddl_extras.pytorch.flat import FlatParameters

# A write is a constraint if both of these hold:
# - USUAL_STEPS of the last REMEMBERED_STEPS were followed by a write of at least MIN_SHARE times as
#   many entries.
# - It changes at most MAX_GROWTH times as many entries as the largest write after those steps.
REMEMBERED_STEPS = 3
USUAL_STEPS = 2  # not all, since a round may leave a constraint nothing to do
MAX_GROWTH = 1.1
MIN_SHARE = 0.5
# A stored table has a column for each layer. Its rows are these marks, then the counts, and then
# the mark `load_calls`, which older tables lack.
LEADING_MARKS = "written", "replaced", "loaded", "unmoved"


class Marks(NamedTuple):
    """The layers to which something has happened in the current round."""

    written: set[int]  # with a changed entry
    replaced: set[int]  # written, and not by a constraint
    loaded: set[int]  # that hold loaded weights
    unmoved: set[int]  # left out by the last round's messages, so a rollback changes no entry
    load_calls: set[int]  # named in a load, even one that has changed nothing on this worker

    @property
    def has_new_weights(self) -> bool:
        """Whether a load has changed this worker's weights."""
        return not self.loaded.isdisjoint(self.replaced)


class TakenWrites(NamedTuple):
    """The writes that were found at one time."""

    layers: list[int]
    counts: Tensor  # of the changed entries in each of them
    loaded: set[int]
    has_nonzeros: dict[int, Tensor]  # by layer; only known right after a round left layers unmoved


class WriteHistory:
    """The marks of the layers of `flat`, and the sizes of their recent writes."""

    def __init__(self, flat: FlatParameters) -> None:
        self.flat = flat
        layers = len(flat.parameters)
        # The number of entries written in each layer: in this step, and in the earlier ones.
        self._current_counts = np.zeros(layers)
        self._earlier_counts = np.zeros((REMEMBERED_STEPS, layers))  # the latest step first
        self._unread: deque[TakenWrites | None] = deque()  # None is the end of a step
        self.known_marks = Marks(  # without the unread writes
            written=set(), replaced=set(), loaded=set(), unmoved=set(), load_calls=set()
        )

    @property
    def marks(self) -> Marks:
        """The marks of all writes so far; this may wait for a GPU."""
        self._read()
        return self.known_marks

    def clear_marks(self) -> None:
        """Begin a round."""
        for layers in self.marks:
            layers.clear()

    def add(self, taken: TakenWrites) -> None:
        """Note writes of the current step."""
        self._unread.append(taken)

    def end_step(self) -> None:
        """Begin the next step."""
        self._unread.append(None)

    def is_usual(self, layer: int, count: int, steps: int = USUAL_STEPS) -> bool:
        """Return whether `steps` recent steps had writes of about `count` entries in `layer`."""
        self._read()
        return self._resembles_recent(layer, count, steps)

    def _resembles_recent(self, layer: int, count: int, steps: int) -> bool:
        earlier = self._earlier_counts[:, layer]
        similar_steps = np.count_nonzero(earlier >= MIN_SHARE * count)
        return bool(similar_steps >= steps and count <= MAX_GROWTH * earlier.max())

    def _read(self) -> None:
        """Bring the marks and counts up to date."""
        while self._unread:
            taken = self._unread.popleft()
            if taken is None:
                self._shift_counts()
            else:
                self._mark(taken)

    def _shift_counts(self) -> None:
        self._earlier_counts = np.vstack([self._current_counts, self._earlier_counts[:-1]])
        self._current_counts[...] = 0

    def _mark(self, taken: TakenWrites) -> None:
        """Sort the `taken` writes into loads, replacements and constraints."""
        marks = self.known_marks
        replaced = set()
        for layer, count in zip(taken.layers, taken.counts.tolist(), strict=True):
            if count == 0:
                continue
            marks.written.add(layer)
            if layer in taken.loaded:  # a load is never a constraint, nor a sign of one
                replaced.update(taken.loaded)
                continue

            is_constraint = self._resembles_recent(layer, count, USUAL_STEPS)
            if not is_constraint:
                replaced.add(layer)
                may_be_rollback = taken.has_nonzeros.get(layer)  # a mask writes only zeros
                if may_be_rollback:
                    marks.replaced.update(marks.unmoved)
            self._current_counts[layer] = max(self._current_counts[layer], count)

        if self.flat.are_most(replaced):  # then the rest was meant too
            replaced = set(range(len(self.flat.parameters)))
        marks.replaced.update(replaced)
        marks.loaded.update(taken.loaded)

    def table(self, loaded: Iterable[int] = (), load_calls: Iterable[int] = ()) -> np.ndarray:
        """Return the state, with any pending loads, as an array that a resize may average."""
        marks = deepcopy(self.marks)
        marks.loaded.update(loaded)
        marks.load_calls.update(load_calls)
        rows = [self._row_of(getattr(marks, name)) for name in LEADING_MARKS]
        rows += [self._current_counts, *self._earlier_counts]
        rows.append(self._row_of(marks.load_calls))
        return np.vstack(rows)

    def set_table(self, table: np.ndarray | None) -> None:
        """Restore what `table` returned; None stands for no writes."""
        self.clear_marks()
        self._current_counts[...] = 0
        self._earlier_counts[...] = 0
        if table is None:
            return

        rows = deque(table)
        for name in LEADING_MARKS:
            getattr(self.known_marks, name).update(_layers_in(rows.popleft()))
        self._current_counts[...] = rows.popleft()
        for counts in self._earlier_counts:
            counts[...] = rows.popleft()
        if rows:
            self.known_marks.load_calls.update(_layers_in(rows.popleft()))

    def _row_of(self, layers: set[int]) -> np.ndarray:
        """Return a row of the table that is 1 in the columns of `layers`."""
        row = np.zeros(len(self.flat.parameters))
        row[list(layers)] = 1
        return row


def _layers_in(row: np.ndarray) -> list[int]:
    """Return the layers that a `row` of the table marks."""
    return list(map(int, np.flatnonzero(row)))
