"""The rows of a training log, computed from one record per worker, and their CSV file.

Source  McCandlish et al., "An empirical model of large-batch training", 2018, appendix A.
        arXiv:1812.06162
Idea    The n workers' gradients g_i have independent noise. With u_i = g_i - mean(g),

            grad_variance = sum |u_i|^2 / (n - 1)               estimates sigma2 + n zeta2 / (n - 1)
            grad_norm2    = |mean(g)|^2 - grad_variance / n     |grad f|^2 - zeta2 / (n - 1)
            heterogeneity = mean <u_i, u_i of the last probe>     zeta2

        where sigma2 is the variance within a shard and zeta2 = mean |grad f_i - grad f|^2. The
        third holds as far as the differences between the shards persist between probes.

        If the workers have shares p_i that sum to 1, all means are weighted, and n = 1 / sum p_i^2.
        Their noise may differ too, as with unequal batches, and sigma2 / n is that of mean(g). So

            grad_norm2 = sum_{i != j} p_i p_j <g_i, g_j> / (1 - 1 / n)

        which has no term of noise, and is the same for equal shares. grad_variance / n is the rest
        of |mean(g)|^2. The last probe corrects both, so that zeta2 enters them as above.
"""

import math
import os
import warnings
import weakref
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError

COLUMNS = (
    *("step", "seconds", "bytes", "lr", "loss"),
    *("grad_norm2", "grad_variance", "heterogeneity", "consensus2", "workers"),
    "undelivered",
)
HEADER = (",".join(COLUMNS) + "\n").encode()
FORMER_HEADER = HEADER.replace(b",undelivered", b"")  # such a log continues with its own columns
# A further column, which is 1, if a row's probes are of one model at different moments. Their
# consensus2 then includes how far that model has moved, and is no sign of workers that drift.
SHARED_MODEL = "shared_model"
EFFECTIVE_WORKERS = "effective_workers"  # a further column with n, if the weights are unequal


class WorkerRecord(NamedTuple):
    """A worker's measurements after `step` steps; None where there is none.

    `losses` are the sum and the number of the losses since its last record. `probe` holds the
    sketches of its model and its gradient, in float64; the latter may be empty.
    """

    step: int
    seconds: float
    bytes: int | None
    lr: float | None
    losses: tuple[float, int]
    probe: tuple[Array, Array] | None
    undelivered: float | None = None


class LogFile:
    """Writes rows to `path`. A row replaces those from its step on, so a resumed run continues.

    Rows that meet a full disk wait in memory, and are written with a later row or on closing.
    """

    def __init__(self, path: Path) -> None:
        self.path = path.resolve()
        self.has_shared_model = False
        self.shares: Sequence[float] = ()  # of weighted workers
        self.round_shares: dict[int, Sequence[float]] = {}  # of manual rounds without a row yet
        self._latest: dict[int, WorkerRecord] = {}
        self._probes: dict[int, tuple[Array, Array]] = {}  # not yet in a row
        self._gradients: _Centered | None = None  # of the last probe
        self._steps: list[int] = []
        self._sizes: list[int] = []  # of the file with 0, 1, ... rows
        self._next_step = 0  # after the last row of this run
        self._counters: dict[str, float | None] = {}  # of that row
        self._unwritten: deque[Mapping[str, float | None]] = deque()
        self._earlier_run: bytes | None = None  # the file before this run's first row
        self._has_warned = False
        try:
            self._open()
        except (OSError, ValueError) as error:
            raise ConfigurationError(
                f"cannot write the log {str(path)!r} ({error}): choose another file"
            ) from None

    def _open(self) -> None:
        if self.path.exists() and not self.path.is_file():
            raise ValueError("it is not a regular file")
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self._file = self.path.open("a+b", buffering=0)
        self._close_file = weakref.finalize(self, self._file.close)

        with self.path.open("rb") as file:
            header = file.readline(2 * len(HEADER))
            usual_columns = header.rstrip().removesuffix(f",{EFFECTIVE_WORKERS}".encode())
            usual_columns = usual_columns.removesuffix(f",{SHARED_MODEL}".encode())
            if header and usual_columns not in (HEADER.rstrip(), FORMER_HEADER.rstrip()):
                raise ValueError("it exists and is not a training log")
            self._columns = (header or HEADER).decode().rstrip().split(",")
            self._sizes = [len(header) or self._append(HEADER, 0)]
            for line in file if header else ():
                step = line.partition(b",")[0]
                if not line.endswith(b"\n") or not step.isdigit():  # a killed job's last row
                    break
                self._steps.append(int(step))
                self._sizes.append(self._sizes[-1] + len(line))

    def add(self, records: Mapping[int, WorkerRecord], mean_step: bool = False) -> None:
        """Write the row of `records`, by worker; its step is the workers' largest or their mean."""
        self._latest.update(records)
        self._probes.update({worker: one.probe for worker, one in records.items() if one.probe})

        steps, seconds, sent, *_ = zip(*self._latest.values(), strict=True)
        shares = self._shares_of(records)
        workers = len(records)
        if round_shares := self.round_shares.pop(steps[0], None):
            shares = {worker: share for worker, share in enumerate(round_shares) if share}
            workers = len(shares)
        total = sum(share * records[worker].losses[0] for worker, share in shares.items())
        count = sum(share * records[worker].losses[1] for worker, share in shares.items())
        row = {
            "step": sum(steps) // len(steps) if mean_step else max(steps),
            "seconds": round(max(seconds), 6),
            "bytes": None if None in sent else sum(sent) // len(sent),
            "lr": next((one.lr for one in records.values() if one.lr is not None), None),
            "loss": total / count if count else None,
            "workers": workers,
            SHARED_MODEL: 1 if self.has_shared_model else None,
            EFFECTIVE_WORKERS: _effective_workers(shares),
            "undelivered": next(iter(records.values())).undelivered,  # equal on all workers
        }
        self._counters = {name: row[name] for name in ("seconds", "bytes", "lr", "workers")}

        if self._probes.keys() >= records.keys():
            probes = self._probes
            self._probes = {}
            with np.errstate(over="ignore", invalid="ignore"):
                row |= self._estimates(probes)
        self._write(row)

    def end_diverged(self, step: int, seconds: float, sent: float, workers: int) -> None:
        """Write a last row whose loss is NaN, at `step` or after this run's rows, and close.

        It repeats the counters of this run's last row, or else has the given ones.
        """
        if not self._file.closed:
            nbytes = None if math.isnan(sent) else sent
            counters = self._counters or {"seconds": seconds, "bytes": nbytes, "workers": workers}
            row = counters | {"step": max(step, self._next_step), "loss": math.nan}
            self._write(row)
            self.close()

    def flush(self) -> None:
        """Write the rows that wait, as far as the disk has space."""
        try:
            while self._unwritten:
                self._write_row(self._unwritten[0])
                self._unwritten.popleft()
        except OSError as error:  # a full disk must not end training
            if not self._has_warned:
                self._has_warned = True
                message = f"cannot write to {self.path} ({error}): its rows wait until that works"
                warnings.warn(message, stacklevel=1)

    def close(self) -> None:
        """Write the rows that wait, or warn that they are lost, and close the file."""
        self.flush()
        self._close_file()
        if lost := len(self._unwritten):
            self._unwritten.clear()
            warnings.warn(f"the last {lost} rows are missing from {self.path}", stacklevel=1)

    def restore_earlier_run(self) -> None:
        """Put back the rows that the file had before this run, if any, and close it."""
        self._unwritten.clear()
        try:
            if self._earlier_run and not self._file.closed:
                self._append(self._earlier_run, 0)
        except OSError as error:
            warnings.warn(f"cannot restore the earlier rows of {self.path}: {error}", stacklevel=1)
        finally:
            self.close()

    def _shares_of(self, workers: Iterable[int]) -> dict[int, float]:
        """Return the weights of `workers`. One of weight 0 is left out: its loss may be NaN."""
        shares = {worker: self.shares[worker] if self.shares else 1 for worker in workers}
        return {worker: share for worker, share in shares.items() if share}

    def _estimates(self, probes: Mapping[int, tuple[Array, Array]]) -> dict[str, float]:
        if not (shares := self._shares_of(probes)):
            return {}
        models = _centered({worker: probes[worker][0] for worker in shares}, shares)
        columns: dict[str, float] = {"consensus2": models.squares / sum(shares.values())}

        shares = {worker: share for worker, share in shares.items() if probes[worker][1].size}
        total = sum(shares.values())
        n = _effective_workers(shares)
        if len(shares) < 2 or n <= 1:
            return columns
        gradients = _centered({worker: probes[worker][1] for worker in shares}, shares)
        variance = gradients.squares / (total - total / n)
        variance += _excess_variance(gradients, gradients, shares)

        last = self._gradients
        self._gradients = gradients
        if last and last.deviations.keys() == shares.keys():
            products = (
                shares[k] * (u @ last.deviations[k]) for k, u in gradients.deviations.items()
            )
            columns["heterogeneity"] = sum(products) / total
            variance -= _excess_variance(gradients, last, shares)  # what persists is no noise
        norm2 = gradients.mean @ gradients.mean - variance / n
        return columns | {"grad_norm2": norm2, "grad_variance": variance, "workers": len(shares)}

    def _write(self, row: Mapping[str, float | None]) -> None:
        self._next_step = int(row["step"] or 0) + 1
        if not self._file.closed:
            self._unwritten.append(row)
            self.flush()

    def _write_row(self, row: Mapping[str, float | None]) -> None:
        """Write `row` in place of those from its step on. After an OSError, it can be repeated."""
        if self._earlier_run is None:
            self._file.seek(0)
            self._earlier_run = self._file.read() if self._steps else b""

        step = int(row["step"] or 0)
        rows = bisect_left(self._steps, step)
        del self._steps[rows:], self._sizes[rows + 1 :]
        has_other_columns = {*self._further_columns()} != {*self._columns} - {*COLUMNS}
        if not rows and (has_other_columns or not self._sizes[0]):
            self._replace_header()
        if EFFECTIVE_WORKERS in {*self._further_columns()} - {*self._columns}:
            # The run has resumed a log of equal workers, whose only column for n is this one.
            row = {**row, "workers": row.get(EFFECTIVE_WORKERS, row["workers"])}

        line = (",".join(_cell(row.get(name)) for name in self._columns) + "\n").encode()
        self._sizes.append(self._append(line, self._sizes[-1]))
        self._steps.append(step)

    def _append(self, lines: bytes, size: int) -> int:
        """Write all of `lines` or nothing after the first `size` bytes; return the new size."""
        if self._file.seek(0, os.SEEK_END) > size:
            self._file.truncate(size)
        if self._file.write(lines) != len(lines):
            self._file.truncate(size)
            raise OSError("the disk is full")
        return size + len(lines)

    def _further_columns(self) -> list[str]:
        is_used = {SHARED_MODEL: self.has_shared_model, EFFECTIVE_WORKERS: len({*self.shares}) > 1}
        return [name for name in is_used if is_used[name]]

    def _replace_header(self) -> None:
        """Empty the file, and begin it with the columns of this run."""
        self._columns = [*COLUMNS, *self._further_columns()]
        self._sizes = [0]  # until the header is written
        self._sizes = [self._append((",".join(self._columns) + "\n").encode(), 0)]


def _effective_workers(shares: Mapping[int, float]) -> float:
    """Return the number of equal workers whose mean has as much noise as this weighted one."""
    return sum(shares.values()) ** 2 / sum(share**2 for share in shares.values()) if shares else 0


def _cell(value: float | None) -> str:
    if value is None:
        return ""
    return str(value) if isinstance(value, int) else f"{value:.9g}"


class _Centered(NamedTuple):
    """A `mean` (m,), the `deviations` (m,) from it, and the weighted sum of `squares`."""

    mean: Array
    deviations: dict[int, Array]
    squares: float


def _excess_variance(gradients: _Centered, other: _Centered, shares: Mapping[int, float]) -> float:
    """Return sum p_i (n p_i - 1) <u_i, u'_i + 2 mean(g')> / (1 - 1 / n), for the `other` probe g'.

    With g' = g, this turns the weighted variance into the one that leaves only the products of
    different workers in grad_norm2. Unlike those products, it is exactly 0 for equal gradients.
    """
    if len({*shares.values()}) == 1:
        return 0.0
    total = sum(shares.values())
    n = _effective_workers(shares)
    excess = 0.0
    for worker, u in gradients.deviations.items():
        p = shares[worker] / total
        excess += p * (n * p - 1) * (u @ (other.deviations[worker] + 2 * other.mean))
    return excess / (1 - 1 / n)


def _centered(vectors: Mapping[int, Array], shares: Mapping[int, float]) -> _Centered:
    """Center the workers' `vectors` (m,). The deviations are exactly 0 for equal vectors."""
    first, *_ = vectors.values()
    weights = np.array([[shares[worker]] for worker in vectors])
    deviations = np.array(list(vectors.values()))
    deviations -= first
    shift = (weights * deviations).sum(axis=0) / weights.sum()
    deviations -= shift
    squares = np.vdot(weights * deviations, deviations)
    return _Centered(first + shift, dict(zip(vectors, deviations, strict=True)), squares)
