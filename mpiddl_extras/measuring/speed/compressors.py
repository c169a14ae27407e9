"""Hold the time of each compressor, in memory copies of the vector, to its limit."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import numpy as np

from bench.compare.compressors.builtin import typical_specs
from bench.compare.compressors.timer import AFTER_WARM_UP, CompressorTimer
from mpiddl.arrays import blocks_with_scratch
from mpiddl.compression import compressors
from mpiddl.compression.coding import write_signs
from mpiddl.compression.direct import open_compressor
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

ENTRIES = 2**20
VECTORS = 12
REPETITIONS = 11
LONG_ENTRIES = 25 * 2**20  # of a vector far larger than the cache
LONG_REPETITIONS = 3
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
LOW_RANK = "powersgd:4"  # timed on one rank: both projections and the reconstruction
LONG_LOW_RANK_LIMIT = 5  # two reads and a write of a long vector take almost 3 copies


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
