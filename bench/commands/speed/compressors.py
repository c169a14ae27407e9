"""Time compressors relative to a memory copy of the vector, on one thread in float32.

Input vectors rotate so that neither the copy nor the compressor finds its input in the cache.
Times are thread CPU times, which exclude time taken by other processes.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

import numpy as np

from bench.commands.speed.measure import Measure, of_repetitions
from mpiddl.arrays import blocks
from mpiddl.compression import Key, compressors
from mpiddl.compression.coding import write_signs
from mpiddl.compression.direct import opened

ENTRIES, VECTORS, REPETITIONS = 2**20, 12, 11
FAR, FAR_REPETITIONS = 25 * 2**20, 3  # entries of a vector far larger than the cache
LATE = Key(0, 0, 0, turn=10**6)  # a round after any compressor's warm-up phase
LIMITS: dict[str, tuple[float | None, float | None]] = {  # encode, decode; in memory copies
    "sign": (None, 1.2),
    "threshold:2.6": (4, None),
    "topk": (10, None),
    "qsgd:127": (11, None),
    "qsgd:127,dither=recycled": (2.5, None),
}
UNIT = "x memory copy"
PACKED = 1.2  # limit for packing the sign bits alone
ENOUGH = 0.2  # time budget in seconds: slow compressors get fewer repetitions
SUMMED = "powersgd:4"  # timed on one rank: both projections and the reconstruction
SUMS, FAR_SUMS = 3.5, 5  # limits; two reads and a write of a long vector take almost 3 copies
TYPICAL = {  # settings for compressors whose defaults do not compress
    "after": "after:10*sign",
    "clip": "clip*terngrad",
    "each": "each*sign",
    "threshold": "threshold:2.6",  # keeps 1% of standard normal entries
}


def names() -> list[str]:
    """Return the names of the built-in compressors, excluding examples."""
    # room: the package that the registry scans
    return [name for name in compressors if compressors.room in compressors[name].__module__]


def here() -> list[str]:
    """Return a typical specification of each built-in compressor."""
    return [TYPICAL.get(name, name) for name in names()]


class Bench:
    """Gaussian input vectors and matching output buffers (`room`).

    Parameters
    ----------
    entries, vectors : int
        Length and number of the vectors.
    """

    def __init__(self, entries: int, vectors: int) -> None:
        rng = np.random.default_rng(0)
        self.vectors = np.empty((vectors, entries), np.float32)
        for vector in self.vectors:
            rng.standard_normal(out=vector, dtype=np.float32)
        self.room = np.zeros_like(self.vectors)

    def copies(self, repetitions: int, *work: Callable[[Any, Any], object]) -> Any:
        """Return the time of each `work` relative to a memory copy, (repetitions, len(work))."""
        taken = np.empty((repetitions + 1, len(work) + 1))
        turn = 0
        for row in taken:
            for column, task in enumerate((_copy, *work)):
                turn = (turn + 1) % len(self.vectors)
                began = time.thread_time()
                task(self.vectors[turn], self.room[turn])
                row[column] = time.thread_time() - began
        return taken[1:, 1:] / taken[1:, :1]  # drop the warm-up

    def seconds(self, repetitions: int) -> float:
        """Return the median time of a copy."""
        taken = []
        for turn in range(repetitions):
            vector, out = (one[turn % len(one)] for one in (self.vectors, self.room))
            began = time.thread_time()
            _copy(vector, out)
            taken.append(time.thread_time() - began)
        return float(np.median(taken))

    def word(self, text: str, repetitions: int) -> Any:
        """Time the compressor `text` in memory copies: (<= repetitions, 2), encode and decode."""
        compressor, first = compressors.parse(text), self.vectors[0]
        payload = np.empty(compressor.wire(first.size, first.dtype).nbytes, np.uint8)
        began = time.thread_time()
        used = compressor.encode(first, payload, LATE)
        took, message = time.thread_time() - began, payload[:used].copy()
        repetitions = min(repetitions, max(2, int(ENOUGH / took)))
        return self.copies(
            repetitions,
            lambda v, out: compressor.encode(v, payload, LATE),
            lambda v, out: compressor.decode(message, out, LATE),
        )


def _copy(v: Any, out: Any) -> None:
    out[...] = v


def _summing(text: str, like: Any) -> Callable[[Any, Any], object]:
    """Return a function that runs the all-reduce rounds of compressor `text` on a single rank."""
    channel = opened(compressors.parse(text), like, LATE)  # opened: the state of a direct channel

    def compress(v: Any, out: Any) -> None:
        rounds = channel.rounds(v)
        part = next(rounds)
        with suppress(StopIteration):
            while True:
                part = rounds.send(part)

    return compress


def _pack(v: Any, out: Any) -> None:
    packed = out.view(np.uint8)[: v.size // 8]
    for part, block, _ in blocks(v):
        write_signs(np.signbit(block), part, packed)


def codes() -> list[Measure]:
    """Time all compressors in memory copies, and those with a limit also on long vectors."""
    near = Bench(ENTRIES, VECTORS)
    rows = [
        of_repetitions("signs packed", UNIT, near.copies(REPETITIONS, _pack), PACKED),
        _sums(near, REPETITIONS, "", SUMS),
        *_rows(near, dict.fromkeys([*LIMITS, *here()]), REPETITIONS, ""),
    ]
    del near
    far = Bench(FAR, 1)
    return [
        *rows,
        _sums(far, FAR_REPETITIONS, ", 25M", FAR_SUMS),
        *_rows(far, LIMITS, FAR_REPETITIONS, ", 25M"),
    ]


def _sums(bench: Bench, repetitions: int, suffix: str, limit: float) -> Measure:
    ratios = bench.copies(repetitions, _summing(SUMMED, bench.vectors[0]))
    return of_repetitions(f"{SUMMED} summed{suffix}", UNIT, ratios, limit)


def _rows(bench: Bench, texts: Iterable[str], repetitions: int, suffix: str) -> Iterator[Measure]:
    for text in texts:
        # word: time a compressor
        both = zip(("enc", "dec"), bench.word(text, repetitions).T, strict=True)
        for (what, ratios), limit in zip(both, LIMITS.get(text, (None, None)), strict=True):
            yield of_repetitions(f"{text} {what}{suffix}", UNIT, ratios, limit)
