"""Benchmark jobs and their outcomes.

Every job is simulated, which is cheap and reproducible. A job with `mpi=True` also runs under MPI,
and both results must be bitwise identical, unless the ranks round differently (arithmetic.py).
`bench.harness.runner.JobRunner` executes jobs.
"""

from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, replace
from hashlib import sha256

import numpy as np

from bench.harness.arithmetic import GPU_FINGERPRINT, ROUNDING_NOTE, TOLERANCE, columns_close
from bench.harness.wrappers import Trace
from mpiddl.arrays import Array, on_host
from mpiddl.comm.simulated import Network
from mpiddl.event_log import EVENT_FIELDS
from mpiddl.problems import to_device
from mpiddl.runtime.record import COLUMNS, Curve
from mpiddl.train import Run

TIME_COLUMNS = ("seconds",)  # columns that necessarily differ between the simulator and MPI
TRAFFIC_COLUMNS = ("bytes", "messages")
METRICS = ("loss", "grad_norm2", "consensus2", "distance2", "accuracy")  # affected by rounding


@dataclass(frozen=True)
class Job:
    """One run, on `run.ranks` ranks."""

    key: Hashable  # jobs with equal keys are simulated only once
    run: Run
    traced: bool = False  # whether to record gradients, iterates and residuals; needs one bucket
    mpi: bool = False  # whether to also run under MPI and compare the results
    network: Network | None = None  # simulated; None makes communication instantaneous
    device: str = "cpu"  # `run.problem` stays on the host, for the checks

    @property
    def run_on_device(self) -> Run:
        """The run with its problem on `device`."""
        if self.device == "cpu":
            return self.run
        return replace(self.run, problem=to_device(self.run.problem, self.device))

    @property
    def ranks(self) -> int:
        """The number of ranks required."""
        return self.run.ranks


@dataclass(frozen=True)
class Execution:
    """The result of one execution of a job, in the simulator or under MPI."""

    curve: Curve  # has full length even if the run diverged
    diverged: bool
    sent: int  # bytes, summed over ranks
    received: int
    digests: tuple[str, ...] = ()  # of each rank's final model and trace
    traces: tuple[Trace, ...] = ()  # by rank, if the job is traced and did not diverge
    event_log: Array | None = None  # if the run allows staleness
    wait_fraction: float = 0.0  # of the time, for communication
    rounding_ids: frozenset[str] = frozenset()  # each process's `arithmetic.fingerprint`


@dataclass(frozen=True)
class Outcome:
    """The combined simulator and MPI results of a job.

    Bytes, traces, event log and rounding IDs are those of the MPI `Execution`, if any. The
    two curves of an asynchronous run differ, because the arrival order depends on timing; such a
    run is compared with its replay in the simulator.

    With `rounding_only`, the ranks round differently and only models and metrics differ.
    `difference` is then empty if the curves are close. Some methods amplify rounding errors, so
    neither case fails.
    """

    job: Job
    curve: Curve  # in the simulator, in simulated seconds
    diverged: bool  # in either execution
    sent: int
    received: int
    traces: tuple[Trace, ...] = ()
    event_log: Array | None = None
    mpi_curve: Curve | None = None  # in wall-clock seconds
    identical: bool | None = None  # bitwise; None without an MPI run or with `rounding_only`
    difference: str = ""  # describes the first one
    wait_fractions: tuple[float, ...] = (0.0,)  # in the simulator, then under MPI
    rounding_only: bool = False
    rounding_ids: frozenset[str] = frozenset()

    @classmethod
    def of(
        cls, job: Job, simulated: Execution, under_mpi: Execution | None, replay: Execution | None
    ) -> Outcome:
        """Combine the executions of `job`; `replay` simulates a timing-dependent MPI run."""
        preferred = under_mpi or simulated
        rounding_ids = preferred.rounding_ids
        if job.device != "cpu":
            rounding_ids |= {GPU_FINGERPRINT}

        expected = replay or simulated
        traffic_lags = traffic_may_lag(job.run)
        rounding_only = False
        difference = first_difference(expected, under_mpi, traffic_lags) if under_mpi else ""
        if under_mpi and difference and len(expected.rounding_ids | rounding_ids) > 1:
            # The processes round differently. Counts must still be equal, but metrics only close.
            difference = first_difference(expected, under_mpi, traffic_lags, bitwise=False)
            rounding_only = not difference
            close = (columns_close(expected.curve[name], under_mpi.curve[name]) for name in METRICS)
            if rounding_only and not all(close):
                difference = (
                    f"the curve by more than {TOLERANCE:g}, which rounding errors can reach"
                )
            if difference:
                difference += f"; {ROUNDING_NOTE}"

        return cls(
            job=job,
            curve=simulated.curve,
            diverged=simulated.diverged or preferred.diverged,
            sent=preferred.sent,
            received=preferred.received,
            traces=preferred.traces,
            event_log=preferred.event_log,
            mpi_curve=under_mpi.curve if under_mpi else None,
            identical=not difference if under_mpi and not rounding_only else None,
            difference=difference,
            wait_fractions=tuple(
                execution.wait_fraction for execution in (simulated, under_mpi) if execution
            ),
            rounding_only=rounding_only,
            rounding_ids=rounding_ids,
        )


Outcomes = Mapping[Hashable, Outcome]  # the outcomes of finished jobs, by job key


def stack_traces(outcomes: Iterable[Outcome], name: str, ranks: slice = slice(None)) -> Array:
    """Return the field `name` of the traces of `ranks`, as an array (runs, steps, ranks, d)."""
    by_run = []
    for outcome in outcomes:
        by_rank = [getattr(trace, name) for trace in outcome.traces[ranks]]
        by_run.append(np.stack(by_rank, axis=1))
    return np.stack(by_run)


def validate_jobs(jobs: Iterable[Job]) -> None:
    """Raise ConfigurationError if a job is invalid; deterministic, so all ranks agree."""
    for job in jobs:
        job.run.check(job.ranks)


def timing_dependent(run: Run) -> bool:
    """Return whether only a replay of its arrival order reproduces an MPI execution of `run`."""
    return run.variant.timing_dependent


def traffic_may_lag(run: Run) -> bool:
    """Return whether a round's messages may be sent after its snapshot (except the last one)."""
    return timing_dependent(run) or run.variant.sync.staleness > 0


def event_column(outcome: Outcome, column: str) -> Array:
    """Return a column of a run's event log, such as the delay of every push."""
    assert outcome.event_log is not None
    return outcome.event_log[:, EVENT_FIELDS.index(column)]


def exposed_fraction(times: Iterable[tuple[float, float]]) -> float:
    """Return the fraction of time spent waiting, from each rank's (waiting, total) seconds."""
    waiting, total = map(sum, zip(*times, strict=True))
    return waiting / total if total else 0.0


def digest(x: Array, trace: Trace | None) -> str:
    """Return the SHA-256 hash of a model and its trace."""
    checksum = sha256(np.ascontiguousarray(on_host(x)).data)
    if trace is not None:
        for part in (trace.query_points, trace.gradients, trace.residuals, trace.server_models):
            if part is not None:
                checksum.update(np.ascontiguousarray(part).data)
    return checksum.hexdigest()


def first_difference(
    one: Execution, other: Execution, traffic_lags: bool, *, bitwise: bool = True
) -> str:
    """Describe the first difference between two executions, or return an empty string.

    With `traffic_lags`, the traffic before a snapshot depends on timing, for example on the order
    of a colocated server's replies, and is compared only at the last snapshot. Without `bitwise`,
    only the counts are compared, not the models and their metrics.
    """
    if one.diverged or other.diverged:
        return "" if one.diverged == other.diverged else "only one of the two diverged"

    for name in COLUMNS:
        first = one.curve[name]
        second = other.curve[name]
        if traffic_lags and name in TRAFFIC_COLUMNS:
            first = first[-1:]
            second = second[-1:]
        if not bitwise and name in METRICS:
            continue
        if name not in TIME_COLUMNS and not np.array_equal(first, second, equal_nan=True):
            return f"the column {name} of the curve"

    if (one.sent, one.received) != (other.sent, other.received):
        return "the bytes sent or received"
    for rank, (ours, theirs) in enumerate(zip(one.digests, other.digests, strict=True)):
        if bitwise and ours != theirs:
            return f"the model or the trace of rank {rank}"
    return ""
