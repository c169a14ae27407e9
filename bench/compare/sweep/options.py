"""The options of `sweep`."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.options import Options

PROBLEMS = ("digits_cnn", "hamlet_lstm")
VARIANTS = {
    "S-SGD": "bsp",
    "local SGD": "local-4",
    "ASP": "asp",
    "D-PSGD": "gossip-ring",
    "QSGD": "ps-2-qsgd",
    "EF top-k": "bsp / allreduce:reduce=auto / ef+topk:0.1 / whole",
    "CHOCO-SGD": "choco",
}
SHARDINGS = {"iid": "IID", "sorted": "non-IID"}
SNAPSHOTS = 8  # per run, after the initial model; each costs a pass over the data


@dataclass(frozen=True)
class SweepOptions(Options):
    """The options that `bench.parsers.add_sweep` describes.

    For `worker_counts`, `epochs` and `repetitions`, None selects a default that depends on `quick`.
    """

    worker_counts: tuple[int, ...] | None = None
    shardings: tuple[str, ...] = tuple(SHARDINGS)
    epochs: float | None = None
    repetitions: int | None = None
    batch: int = 8
    time_limit: float | None = None
    plugin: Sequence[Path] | None = None
    scales: tuple[float, ...] | None = None  # multiples of a variant's step size; None: untuned
    snapshots: int = SNAPSHOTS
