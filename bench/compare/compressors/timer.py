"""Time compressors relative to a memory copy of the vector, on one thread in float32.

Input vectors rotate so that neither the copy nor the compressor finds its input in the cache.
Times are thread CPU times, which exclude time taken by other processes.
"""

import time
from collections.abc import Callable
from typing import Any

import numpy as np

from mpiddl.compression import MessageKey, compressors

AFTER_WARM_UP = MessageKey(0, 0, 0, sequence=10**6)  # of any compressor
TIME_BUDGET = 0.2  # seconds: slow compressors get fewer repetitions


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
