"""Time compressors relative to a memory copy of the vector, on one thread in float32.

Input vectors rotate so that neither the copy nor the compressor finds its input in the cache.
Times are thread CPU times, which exclude time taken by other processes.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import numpy as np

from mpiddl.arrays import blocks_with_scratch
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.coding import write_signs
from mpiddl.compression.direct import open_compressor
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

ENTRIES = 2**20
VECTORS = 12
REPETITIONS = 11
LONG_ENTRIES = 25 * 2**20  # of a vector far larger than the cache
LONG_REPETITIONS = 3
AFTER_WARM_UP = MessageKey(0, 0, 0, sequence=10**6)  # of any compressor
Limits = dict[str, tuple[float | None, float | None]]  # encode, decode; in memory copies
LIMITS: Limits = {
    "sign": (None, 1.2),
    "threshold:2.6": (4, None),
    "topk": (10, None),
    "qsgd:127": (None, None),
    "qsgd:127,dither=recycled": (None, None),
}
LONG_LIMITS = LIMITS | {"qsgd:127": (11, None), "qsgd:127,dither=recycled": (2.5, None)}
UNIT = "x memory copy"
PACK_LIMIT = 1.2  # for packing the sign bits alone
TIME_BUDGET = 0.2  # seconds: slow compressors get fewer repetitions
LOW_RANK = "powersgd:4"  # timed on one rank: both projections and the reconstruction
LONG_LOW_RANK_LIMIT = 5  # two reads and a write of a long vector take almost 3 copies
TYPICAL = {  # settings for compressors whose defaults do not compress
    "after": "after:10*sign",
    "clip": "clip*terngrad",
    "each": "each*sign",
    "threshold": "threshold:2.6",  # keeps 1% of standard normal entries
}


def builtin_names() -> list[str]:
    """Return the names of the built-in compressors, excluding examples."""
    return [name for name in compressors if compressors.package in compressors[name].__module__]


def typical_specs() -> list[str]:
    """Return a typical specification of each built-in compressor."""
    return [TYPICAL.get(name, name) for name in builtin_names()]


class CompressorTimer:
    """Times work on `vectors` Gaussian vectors of `entries`, each with an output buffer."""

    def __init__(self, entries: int, vectors: int) -> None:
        rng = np.random.default_rng(0)
        self.vectors = np.empty((vectors, entries), np.float32)
        for vector in self.vectors:
            rng.standard_normal(out=vector, dtype=np.float32)
        self.outputs = np.zeros_like(self.vectors)

    def time_in_copies(self, repetitions: int, *work: Callable[[Any, Any], object]) -> Any:
        """Return the time of each `work` relative to a memory copy, (repetitions, len(work))."""
        timings = np.empty((repetitions + 1, len(work) + 1))
        index = 0
        for row in timings:
            for column, task in enumerate((_copy, *work)):
                index = (index + 1) % len(self.vectors)
                began = time.thread_time()
                task(self.vectors[index], self.outputs[index])
                row[column] = time.thread_time() - began
        return timings[1:, 1:] / timings[1:, :1]  # drop the warm-up

    def copy_seconds(self, repetitions: int) -> float:
        """Return the median time of a copy."""
        timings = []
        for index in range(repetitions):
            vector = self.vectors[index % len(self.vectors)]
            out = self.outputs[index % len(self.outputs)]
            began = time.thread_time()
            _copy(vector, out)
            timings.append(time.thread_time() - began)
        return float(np.median(timings))

    def time_compressor(self, text: str, repetitions: int) -> Any:
        """Time the compressor `text` in memory copies: (<= repetitions, 2), encode and decode."""
        compressor = compressors.parse(text)
        first = self.vectors[0]
        payload = np.empty(compressor.wire_format(first.size, first.dtype).nbytes, np.uint8)

        # A first message shows how many repetitions fit the budget, and is the one to decode.
        began = time.thread_time()
        used = compressor.encode(first, payload, AFTER_WARM_UP)
        elapsed = time.thread_time() - began
        message = payload[:used].copy()
        repetitions = min(repetitions, max(2, int(TIME_BUDGET / elapsed)))

        return self.time_in_copies(
            repetitions,
            lambda v, out: compressor.encode(v, payload, AFTER_WARM_UP),
            lambda v, out: compressor.decode(message, out, AFTER_WARM_UP),
        )


def _copy(v: Any, out: Any) -> None:
    out[...] = v


def _local_averager(text: str, like: Any) -> Callable[[Any, Any], object]:
    """Return a function that runs the all-reduce rounds of compressor `text` on a single rank."""
    channel = open_compressor(compressors.parse(text), like, AFTER_WARM_UP)

    def compress(v: Any, out: Any) -> None:
        rounds = channel.average(v)
        part = next(rounds)
        with suppress(StopIteration):
            while True:
                part = rounds.send(part)

    return compress


def _pack_signs(v: Any, out: Any) -> None:
    packed = out.view(np.uint8)[: v.size // 8]
    for part, block, _ in blocks_with_scratch(v):
        write_signs(np.signbit(block), part, packed)


def time_compressors() -> list[Measurement]:
    """Time all compressors in memory copies, and those in `LONG_LIMITS` also on long vectors."""
    timer = CompressorTimer(ENTRIES, VECTORS)
    unlimited = {text: (None, None) for text in typical_specs() if text not in LIMITS}
    rows = [
        summarize("signs packed", UNIT, timer.time_in_copies(REPETITIONS, _pack_signs), PACK_LIMIT),
        _low_rank_row(timer, REPETITIONS, "", None),
        *_rows(timer, LIMITS | unlimited, REPETITIONS, ""),
    ]
    del timer
    long_timer = CompressorTimer(LONG_ENTRIES, 1)
    return [
        *rows,
        _low_rank_row(long_timer, LONG_REPETITIONS, ", 25M", LONG_LOW_RANK_LIMIT),
        *_rows(long_timer, LONG_LIMITS, LONG_REPETITIONS, ", 25M"),
    ]


def _low_rank_row(
    timer: CompressorTimer, repetitions: int, suffix: str, limit: float | None
) -> Measurement:
    ratios = timer.time_in_copies(repetitions, _local_averager(LOW_RANK, timer.vectors[0]))
    return summarize(f"{LOW_RANK} summed{suffix}", UNIT, ratios, limit)


def _rows(
    timer: CompressorTimer, limits: Limits, repetitions: int, suffix: str
) -> Iterator[Measurement]:
    for text, (encode_limit, decode_limit) in limits.items():
        encode, decode = timer.time_compressor(text, repetitions).T
        yield summarize(f"{text} enc{suffix}", UNIT, encode, encode_limit)
        yield summarize(f"{text} dec{suffix}", UNIT, decode, decode_limit)
