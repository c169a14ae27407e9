"""Measure the peak memory of a bench job, for docs/performance.md.

    python docs/scripts/bench_memory.py RANKS [ROWSxFEATURES] [OPTION ...]

The options go to the bench. With a shape, it trains on a random sparse table of that size.
"""

import re
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

ONES_PER_ROW = 11.7  # on average, as in w8a
SAMPLE_SECONDS = 0.3


def write_table(path: Path, rows: int, width: int) -> None:
    """Write a LIBSVM file with features of 0 or 1, and noisy labels of a linear model."""
    random = np.random.default_rng(0)
    features = random.random((rows, width), np.float32) < ONES_PER_ROW / width
    scores = features @ random.standard_normal(width) + 2 * random.standard_normal(rows)
    with path.open("w", encoding="utf-8") as file:
        for score, row in zip(scores, features, strict=True):
            entries = (f"{column + 1}:1" for column in np.flatnonzero(row))
            print("+1" if score > 0 else "-1", *entries, file=file)


def job_bytes(pid: str) -> int:
    """Return the proportional set size of a process and its descendants."""
    process = Path("/proc", pid)
    total = 0
    with suppress(OSError):  # the process may have ended
        if size := re.search(rb"Pss:\s+(\d+) kB", (process / "smaps_rollup").read_bytes()):
            total += 1024 * int(size[1])
        for children in process.glob("task/*/children"):
            total += sum(map(job_bytes, children.read_text("utf-8").split()))
    return total


def main(ranks: str, *options: str) -> int:
    """Run the bench, print its peak memory, and return its exit code."""
    with TemporaryDirectory() as folder:
        if options and (shape := re.fullmatch(r"(\d+)x(\d+)", options[0])):
            path = Path(folder, f"{shape[0]}.svm")
            write_table(path, int(shape[1]), int(shape[2]))
            options = ("--problem", str(path), *options[1:])

        command = ["mpirun", "-np", ranks, sys.executable, "-m", "mpiddl.bench", *options]
        peak = 0
        with subprocess.Popen(command, stdin=subprocess.DEVNULL) as job:
            while job.poll() is None:
                peak = max(peak, job_bytes(str(job.pid)))
                time.sleep(SAMPLE_SECONDS)
    print(f"peak memory: {peak / 1e9:.2f} GB")
    return job.returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if sys.argv[1:] else __doc__)
