"""Tell an exceptional gradient from an ordinary one, by this worker's recent norms.

A script may clip, repair or skip such a gradient, which no compressor can know. So reducer.py sends
it uncompressed: in a compressor's memory, such a *spike* would swamp later gradients, even if the
script clips it. The norm is summed while the buckets leave, without a `GradScaler`'s scale. It is
compared with that of whole gradients, so a single layer may grow freely.

    limit = SPIKE_FACTOR min(high^2 / low, the largest `high` so far)

`high` and `low` are quantiles of the recent norms, so steady norms give 10 times the usual one.
Late in training most batches have a tiny gradient, and a hard one has that of the first steps. Then
the spread high / low widens the limit, but never beyond what it was in those steps.

The history of norms is empty on a new rung of `auto`, and after a resume from rank 0's checkpoint.
"""

from dataclasses import dataclass, field
from math import inf, isfinite, sqrt

from mpiddl.arrays import Array, on_host
from mpiddl.devices import device_of

SPIKE_FACTOR = 10  # ordinary training was measured to reach about half of the limit
REMEMBERED_PASSES = 64  # ordinary backward passes, whose norms give the quantiles
LOW_QUANTILE = 0.1
HIGH_QUANTILE = 0.9
# After so many spikes in a series, the norm has risen for good, and theirs replace the history.
# Early in a run, a shorter series is enough if it outnumbers the ordinary passes before it.
MAX_SERIES = 8
# The ordinary passes in a row that end a series. Without a memory, a large gradient that recurs, as
# that of one task among several, soon counts as ordinary. In a memory it would swamp the small
# ones, so there it is always sent uncompressed.
GAP_WITH_MEMORY = 1
GAP_WITHOUT_MEMORY = 16
FIRST_PASSES = 2  # that have too few norms before them to be judged
DEVICE_BLOCK = 1 << 20  # entries; CuPy stores all the products of a dot product


@dataclass
class NormHistory:
    """What a worker remembers of its norms. Checkpoints store the fields under their names."""

    recent: list[float] = field(default_factory=list)  # of the last ordinary passes
    series: list[float] = field(default_factory=list)  # of the latest spikes
    passes_since_spike: int = 0
    peak: float = 0.0  # the largest high quantile so far
    has_risen: bool = False  # whether the recent norms began with a series of spikes


class SpikeDetector:
    """Follows the norm of this worker's gradient, for a compressor with or without a memory."""

    def __init__(self, protects_memory: bool) -> None:
        self._protects_memory = protects_memory
        self._gap = GAP_WITH_MEMORY if protects_memory else GAP_WITHOUT_MEMORY
        self.history = NormHistory()
        self.follows_drop = False  # whether the script has dropped the last pass's mean
        self._squares = 0.0  # of the current pass so far
        self._limit = inf

    def begin_pass(self) -> None:
        """Start a new sum."""
        self._squares = 0.0
        self._limit = inf
        history = self.history
        if norms := sorted(history.recent):
            low = norms[int(LOW_QUANTILE * (len(norms) - 1))]
            high = norms[int(HIGH_QUANTILE * (len(norms) - 1))]
            history.peak = max(history.peak, high)
            self._limit = SPIKE_FACTOR * min(high * high / low, history.peak)

    def add(self, part: Array) -> None:
        """Include a `part` (b,) of the gradient; this waits for a GPU."""
        if device_of(part) is None:
            self._squares += float(part @ part)
        elif part.size:
            starts = range(0, part.size, DEVICE_BLOCK)
            blocks = (part[start : start + DEVICE_BLOCK] for start in starts)
            self._squares += float(on_host(sum(block @ block for block in blocks)))

    @property
    def norm(self) -> float:
        """The norm of the gradient so far."""
        return sqrt(self._squares)

    @property
    def is_finite(self) -> bool:
        """Whether the gradient is finite so far."""
        return isfinite(self._squares)

    @property
    def is_spike(self) -> bool:
        """Whether the gradient so far is not finite, or far above the recent ones."""
        return not self.is_finite or self.norm > self._limit

    @property
    def follows_missed_spike(self) -> bool:
        """Whether the whole gradient shows that the first, risen or dropped ones were spikes.

        A spike can enter the memory unnoticed: the first gradient, for example, has nothing to be
        compared with. That shows when a later norm is SPIKE_FACTOR times below all recent ones.
        The memory is then reset, and the small gradient is sent uncompressed.

        This is tested only while the history is in doubt: in the second and third pass, after a
        lasting rise until the history is full again, and in the pass after a dropped gradient.
        """
        recent = self.history.recent
        unproven = REMEMBERED_PASSES - 1 if self.history.has_risen else FIRST_PASSES
        is_in_doubt = len(recent) <= unproven or self.follows_drop
        if not (self._protects_memory and recent and is_in_doubt):
            return False
        return 0 < SPIKE_FACTOR * self.norm < min(recent)

    def end_pass(self, repeats_spike: bool) -> None:
        """Remember the norm. A pass that adds to a spike's mean `repeats_spike`, and is no news."""
        norm = self.norm
        if repeats_spike or not 0 < norm < inf:
            return

        history = self.history
        if self.is_spike:
            history.passes_since_spike = 0
            history.series.append(norm)
            if len(history.series) >= min(MAX_SERIES, len(history.recent) + 1):
                self.history = NormHistory(recent=history.series, peak=history.peak, has_risen=True)
        elif self.follows_missed_spike:
            self.history = NormHistory(recent=[norm])
        else:
            history.recent = [*history.recent, norm][-REMEMBERED_PASSES:]
            history.passes_since_spike += 1
            if history.passes_since_spike >= self._gap:
                history.series = []
