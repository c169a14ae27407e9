"""What the rungs of `mpiddl.recipes.ladder` cost, and the choice of `auto` and `advise` among them.

A rung's time to a loss, per step of dense training, is

    steps (compute + (latency + exposed transfer + coding) / H)

where `steps` is relative to dense training. Above `int8` it is a n^b on n workers, fitted to
ladder.csv, which has one row per run; docs/performance.md has the command.
stalls.py warns of variants that are like those that stall in that table.
"""

import csv
from collections import Counter
from functools import cache
from math import ceil, exp, inf, log2, prod
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import numpy as np

from mpiddl.compression import Compressor, Shapes
from mpiddl.compression.after import without_delay
from mpiddl.compression.low_rank import LowRankCompressor
from mpiddl.recipes import ladder
from mpiddl.variant import Variant

TABLE = Path(__file__).with_name("ladder.csv")
DENSE = "dense"
GROUPED = "int8"  # the rung in which `launch` makes each host a group
OPTIMIZERS = "adam", "momentum"  # those of the table
# The other tasks of the table check the fit.
FITTED_TASKS = "digits", "digits sgd", "characters", "characters sgd", "transformer"
SPREAD_DEVIATIONS = 1.645  # nine in ten normal errors are smaller
# PowerSGD costs more steps the more it shrinks a gradient. It shrinks those of the table at most
# 7-fold. The transformer of `peers --only text`, at 29-fold, takes 1.6 times the steps, not 1.15.
TABLE_COMPRESSION = 7
MEASURED_COMPRESSION = 30  # beyond it, the cost is extrapolated
COMPRESSION_EXPONENT = 0.23  # of the power law through these two points
STALL_STEPS = 3  # the table has inf for a higher cost; the fit takes this
TOLERANCE = 0.1  # a milder rung is preferred if it is predicted to be at most this much slower
CLEAR_GAIN = 1.2  # local steps are suggested if they are predicted to be this many times as fast
BUCKET_BYTES = 25e6  # gradients are sent in such buckets, during the backward pass
BACKWARD_FRACTION = 2 / 3  # of a step's computation
COPIES_PER_LEVEL = 3  # of a group's tree: a message to the leader, an addition, and a message back


class Conditions(NamedTuple):
    """What the choice depends on, in seconds and bytes."""

    workers: int
    nbytes: int  # of the gradient
    optimizer: str  # one of `OPTIMIZERS`, or "" for any other
    compute: float  # per step
    latency: float  # of an all-reduce
    bandwidth: float  # what a worker sends per second in an all-reduce
    copy_time: float  # per byte, in memory
    ranks_per_host: int = 1
    spare_bytes: float = inf  # of memory, on the worker with the least, beside dense training
    shapes: Shapes = ()  # of the layers; without them, the gradient is one square matrix of float32
    group: int = 1  # the ranks of each host, if there are several hosts of equal size


def ring_factor(workers: int) -> float:
    """Return the vectors that each worker sends in a ring all-reduce."""
    return 2 * (workers - 1) / workers


@cache
def _table() -> list[dict[str, str]]:
    return list(csv.DictReader(TABLE.read_text("utf-8").splitlines()))


class StepsFit(NamedTuple):
    """Steps over dense training's on n workers: `scale` n^`exponent`, within a factor `spread`."""

    scale: float
    exponent: float
    spread: float
    max_workers: int  # of the fitted runs
    compression: float = 1.0  # of a low-rank rung: the gradient's bytes over the payload's

    def steps(self, workers: int, factor: float = 1.0) -> float:
        """Return the expected cost times `factor`, at least 1."""
        factor *= max(1.0, self.compression / TABLE_COMPRESSION) ** COMPRESSION_EXPONENT
        return max(1.0, factor * self.scale * float(workers**self.exponent))

    def interval(self, workers: int) -> tuple[float, float]:
        """Return the range of likely costs."""
        return self.steps(workers, 1 / self.spread), self.steps(workers, self.spread)

    def describe(self, workers: int) -> str:
        """Return the cost with its range where that is known, and say if it is extrapolated."""
        text = f"{self.steps(workers):.2f} times the steps"
        if self.compression > MEASURED_COMPRESSION:
            return (
                f"{text}, extrapolated from smaller layers to {self.compression:.0f}-fold "
                "compression with unknown error"
            )

        low, high = self.interval(workers)
        text += f" (likely {low:.1f} to {high:.1f})"
        if workers > self.max_workers:
            text += f", extrapolated beyond the {self.max_workers} workers that were measured"
        return text


class Rung(NamedTuple):
    """A variant with its outer optimizer, and what it costs beside communication."""

    variant: str
    outer: str | None = None
    encode: float = 0.0  # the time, in memory copies of the model
    decode: float = 0.0  # likewise, of one message
    vectors: float = 0.0  # the whole life's peak beyond dense steps', in models, without payloads
    bucket_bytes: float = BUCKET_BYTES  # of its schedule
    step_vectors: float = 0.0  # the part of `vectors` that it takes in steps, at least

    def compressor(self) -> Compressor:
        """Return the compressor of all messages but the first few."""
        return without_delay(Variant.parse(self.variant).channel.compressor)

    def runs(self) -> list[dict[str, str]]:
        """Return its rows of the table."""
        method = self.variant, self.outer or ""
        return [row for row in _table() if (row["variant"], row["outer"]) == method]

    def fit(self, conditions: Conditions | None = None) -> StepsFit | None:
        """Return the least-squares fit of the logarithms on `FITTED_TASKS`; None without runs.

        The line is Adam's, which costs more than momentum SGD there, and weighs its tasks equally.
        The spread is that of all runs around it. `conditions` give a low-rank rung's compression.
        """
        runs = [row for row in self.runs() if row["task"] in FITTED_TASKS]
        if not runs:
            return None

        workers = np.array([int(row["workers"]) for row in runs])
        log_workers = np.log(workers)
        log_steps = np.log([min(float(row["steps"]), STALL_STEPS) for row in runs])

        counts = Counter(row["task"] for row in runs)
        weights = [1 / counts[row["task"]] if row["optimizer"] == "adam" else 0 for row in runs]
        exponent, intercept = np.polyfit(log_workers, log_steps, 1, w=np.sqrt(weights)).tolist()
        errors = log_steps - intercept - exponent * log_workers
        spread = exp(SPREAD_DEVIATIONS * fmean(errors**2) ** 0.5)
        fit = StepsFit(exp(intercept), exponent, spread, int(workers.max()))

        if conditions and isinstance(self.compressor(), LowRankCompressor):
            payload, _ = self._payloads(conditions)
            return fit._replace(compression=conditions.nbytes / payload)
        return fit

    def relative_steps(self, conditions: Conditions) -> float:
        """Return the expected steps over dense training's, at least 1; inf if unknown.

        `int8` changes a gradient too little for the optimizer to matter, and costs its runs' mean.
        """
        if self == RUNGS[DENSE]:
            return 1.0
        if self == RUNGS["int8"]:
            return fmean([float(row["steps"]) for row in self.runs()] or [inf])
        fit = self.fit(conditions)
        return fit.steps(conditions.workers) if fit and conditions.optimizer in OPTIMIZERS else inf

    def scatters(self, workers: int) -> bool:
        """Return whether it averages by shards: 2 (n - 1) / n payloads in place of n - 1."""
        if "reduce=gather" in self.variant:
            return False
        return "reduce=scatter" in self.variant or workers > 2

    def _payloads(self, conditions: Conditions) -> tuple[int, int]:
        """Return the bytes of the model's payload, and how many such a worker holds and decodes."""
        size = sum(map(prod, conditions.shapes)) or conditions.nbytes // 4
        dtype = np.dtype(np.float64 if conditions.nbytes == 8 * size else np.float32)
        nbytes = self.compressor().for_shapes(conditions.shapes).wire_format(size, dtype).nbytes
        return nbytes, 2 if self.scatters(conditions.workers) else conditions.workers

    def extra_bytes(self, conditions: Conditions) -> float:
        """Return the memory that a worker needs beyond dense steps, also to save and to load."""
        if self == RUNGS[DENSE]:
            return 0.0
        payload, count = self._payloads(conditions)
        return self.vectors * conditions.nbytes + count * payload

    def step_bytes(self, conditions: Conditions) -> float:
        """Return the part of `extra_bytes` that a worker has used once it has taken steps."""
        return self.extra_bytes(conditions) - (self.vectors - self.step_vectors) * conditions.nbytes

    def fits_in_memory(self, conditions: Conditions) -> bool:
        """Return whether every worker can spare its `extra_bytes`."""
        return self.extra_bytes(conditions) <= max(conditions.spare_bytes, 0)

    def _group(self, conditions: Conditions) -> int:
        """Return the number of ranks that send as one."""
        return conditions.group if self == RUNGS[GROUPED] else 1

    def _transfer_time(self, conditions: Conditions) -> float:
        """Return the seconds for which a round's payloads occupy the link."""
        payload, count = self._payloads(conditions)
        sent = count * payload * (conditions.workers - 1) / conditions.workers
        if not self.compressor().allreducible:  # nothing is summed in a host, so its ranks compete
            sent *= conditions.ranks_per_host / self._group(conditions)
        return sent / conditions.bandwidth

    def _latency(self, conditions: Conditions) -> float:
        """Return the latency of a round; PowerSGD's has two all-reduces."""
        return conditions.latency * (1 if self.compressor().single_phase else 2)

    def step_costs(self, conditions: Conditions) -> tuple[float, float, float]:
        """Return the seconds per step of encoding, of exposed communication and of decoding."""
        nbytes = conditions.nbytes
        variant = Variant.parse(self.variant)
        _, count = self._payloads(conditions)
        transfer = self._transfer_time(conditions)
        if not self.outer:  # all buckets but the last can hide behind the backward pass
            can_hide = transfer * max(0, 1 - self.bucket_bytes / nbytes)
            transfer -= min(can_hide, BACKWARD_FRACTION * conditions.compute)
        period = variant.sync.period
        copy = conditions.copy_time * nbytes / period
        within_group = COPIES_PER_LEVEL * ceil(log2(self._group(conditions))) * copy
        exposed = (self._latency(conditions) + transfer) / period + within_group
        decoding = self.decode * copy * count
        return self.encode * copy, exposed, decoding

    def time_to_loss(self, conditions: Conditions) -> float:
        """Return the seconds in which it gains what a dense step gains; inf if that is unknown."""
        steps = self.relative_steps(conditions)
        return steps * (conditions.compute + sum(self.step_costs(conditions)))


def _with_costs(name: str, **costs: float) -> Rung:
    rung = ladder.RUNGS[name]
    return Rung(rung.variant, rung.outer, **costs)


FIXED = {name: _with_costs(name) for name in ladder.FIXED}
ADAPTIVE = {
    name: _with_costs(name, encode=18, decode=decode, vectors=7, step_vectors=2)
    for name, decode in zip(ladder.ADAPTIVE, (4, 3.4, 3.4), strict=True)
}
SPARSE = FIXED | ADAPTIVE
_INT8 = _with_costs("int8", encode=4, decode=3, vectors=2.5)
_POWERSGD = _with_costs(
    "powersgd", encode=8, decode=1, vectors=3.5, step_vectors=3, bucket_bytes=2 * 2**20
)
AVERAGED = {"int8": _INT8, "powersgd": _POWERSGD}  # they average compressed gradients
COMPRESSED = AVERAGED | ADAPTIVE  # what `auto` and `advise` weigh against dense training
RUNGS = {DENSE: _with_costs(DENSE), **AVERAGED, **SPARSE}  # `auto` moves rightward


def in_groups(group: int) -> str:
    """Return the variant of the rung `GROUPED` in groups of `group` ranks."""
    sync, architecture, channel = RUNGS[GROUPED].variant.split(" / ")
    option = f",group={group}" if group > 1 else ""
    return f"{sync} / {architecture}{option} / {channel}"


def mildest[T](times: dict[T, float]) -> T:
    """Return the first key whose time is within `TOLERANCE` of the least."""
    limit = (1 + TOLERANCE) * min(times.values())
    return next(key for key, seconds in times.items() if seconds <= limit)


def soonest(times: dict[str, float]) -> str:
    """Return the `mildest` rung for these `times` to a loss; of the sparse ones, only the fastest.

    A shorter period is not the safer one: transformers need more steps with 4 than with 8.
    """
    sparse = sorted((name for name in times if name in SPARSE), key=times.__getitem__)
    return mildest({name: seconds for name, seconds in times.items() if name not in sparse[1:]})


def candidates(local_steps: bool) -> list[str]:
    """Return the rungs that `auto` weighs, mildest first; `local_steps` replace `powersgd`."""
    return [DENSE, "int8", *ADAPTIVE] if local_steps else [DENSE, *AVERAGED]


def choose(conditions: Conditions | None, local_steps: bool = False) -> str:
    """Return the name of the rung to train on; `conditions` is None on one machine."""
    if conditions is None:
        return DENSE
    names = [name for name in candidates(local_steps) if RUNGS[name].fits_in_memory(conditions)]
    return soonest({name: RUNGS[name].time_to_loss(conditions) for name in names})
