"""Benchmark jobs and their outcomes.

Every job is simulated, which is cheap and reproducible. A job with `mpi=True` also runs under MPI,
and both results must be bitwise identical, unless the ranks round differently (arithmetic.py).
`bench.harness.runner.JobRunner` executes jobs.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, replace
from hashlib import sha256

import numpy as np

from bench.harness.arithmetic import CAUSE, GPU, REMEDY, TOLERANCE, close
from bench.harness.wrappers import Trace
from mpiddl.arrays import Array, on_host
from mpiddl.comm.simulated import Network
from mpiddl.problems import to_device
from mpiddl.record import COLUMNS, Curve
from mpiddl.train import Run

TIMED = ("seconds",)  # columns that necessarily differ between the simulator and MPI
SENT = ("bytes", "messages")  # the traffic columns
METRICS = ("loss", "grad_norm2", "consensus2", "distance2", "accuracy")  # affected by rounding


@dataclass(frozen=True)
class Job:
    """One run.

    Parameters
    ----------
    key : Hashable
        The job's identity; jobs with equal keys are simulated only once.
    run : Run
        The run to execute, on `run.ranks` ranks.
    watched : bool
        Whether to record gradients, iterates and residuals (requires a single bucket).
    mpi : bool
        Whether to also run under MPI and compare the results.
    network : Network or None
        The simulated network; None makes communication instantaneous.
    device : str
        Where to train; `run.problem` stays on the host, for the checks.
    """

    key: Hashable
    run: Run
    watched: bool = False
    mpi: bool = False
    network: Network | None = None
    device: str = "cpu"

    @property
    def placed(self) -> Run:
        """The run with its problem on `device`."""
        if self.device == "cpu":
            return self.run
        return replace(self.run, problem=to_device(self.run.problem, self.device))

    @property
    def size(self) -> int:
        """The number of ranks required."""
        return self.run.ranks


@dataclass(frozen=True)
class Made:
    """The result of one execution of a job, in the simulator or under MPI.

    Parameters
    ----------
    curve : Curve
        The training curve; it has full length even if the run diverged.
    diverged : bool
        Whether an update was not finite.
    sent, received : int
        Total bytes sent and received by all ranks.
    digests : tuple of str
        A hash of each rank's final model and trace.
    traces : tuple of Trace
        By rank, if the job was watched and did not diverge.
    services : array or None
        The servers' event log (`mpiddl.event_log`), if the run allows staleness.
    exposed : float
        Fraction of the time that workers spent waiting for communication (`mpiddl.train`).
    arithmetic : frozenset of str
        The `bench.harness.arithmetic.fingerprint` of each process that computed the result.
    """

    curve: Curve
    diverged: bool
    sent: int
    received: int
    digests: tuple[str, ...] = ()
    traces: tuple[Trace, ...] = ()
    services: Array | None = None
    exposed: float = 0.0
    arithmetic: frozenset[str] = frozenset()


@dataclass(frozen=True)
class Outcome:
    """The combined simulator and MPI results of a job.

    Parameters
    ----------
    job : Job
        The job.
    curve : Curve
        The training curve in the simulator, in simulated seconds.
    diverged : bool
        Whether an update was not finite in either execution.
    sent, received : int
        Total bytes sent and received by all ranks; from the MPI run if there is one.
    traces : tuple of Trace
        By rank, if the job was watched and did not diverge; from the MPI run if there is one.
    services : array or None
        The servers' event log (`mpiddl.event_log`), if the run allows staleness; from the MPI run
        if there is one.
    real : Curve or None
        The training curve under MPI, in wall-clock seconds. For an asynchronous run it differs
        from `curve`, because the arrival order depends on timing.
    same : bool or None
        Whether both executions are bitwise identical; an asynchronous run is compared with its
        replay in the simulator. None if the job did not run under MPI, or if it is `rounded`.
    differs : str
        A description of the first difference, if any.
    exposed : tuple of float
        Fraction of the time that workers spent waiting for communication: in the simulator, then
        under MPI if the job ran there.
    rounded : bool
        Whether the ranks round differently and only models and metrics differ. `differs` is then
        empty if the curves are close. Some methods amplify rounding errors, so neither case fails.
    arithmetic : frozenset of str
        As in `Made`; from the MPI run if there is one.
    """

    job: Job
    curve: Curve
    diverged: bool
    sent: int
    received: int
    traces: tuple[Trace, ...] = ()
    services: Array | None = None
    real: Curve | None = None
    same: bool | None = None
    differs: str = ""
    exposed: tuple[float, ...] = (0.0,)
    rounded: bool = False
    arithmetic: frozenset[str] = frozenset()

    @classmethod
    def of(cls, job: Job, simulated: Made, real: Made | None, replay: Made | None) -> Outcome:
        """Combine the executions of `job`; `replay` simulates a timing-dependent MPI run `real`."""
        preferred = real or simulated
        arithmetic = preferred.arithmetic if job.device == "cpu" else preferred.arithmetic | {GPU}
        expected, traffic_lags, rounded = replay or simulated, late(job.run), False
        differs = difference(expected, real, traffic_lags) if real else ""
        if real and differs and len(expected.arithmetic | arithmetic) > 1:
            differs = difference(expected, real, traffic_lags, bitwise=False)
            rounded = not differs
            if rounded and not all(close(expected.curve[c], real.curve[c]) for c in METRICS):
                differs = f"the curve by more than {TOLERANCE:g}, which rounding errors can reach"
            if differs:
                differs += f"; the ranks have {CAUSE}: {REMEDY}"
        return cls(
            job,
            simulated.curve,
            simulated.diverged or preferred.diverged,
            preferred.sent,
            preferred.received,
            preferred.traces,
            preferred.services,
            real.curve if real else None,
            not differs if real and not rounded else None,
            differs,
            tuple(made.exposed for made in (simulated, real) if made),
            rounded,
            arithmetic,
        )


Found = Mapping[Hashable, Outcome]  # the outcomes of finished jobs, by job key


def check(jobs: Iterable[Job]) -> None:
    """Raise ConfigurationError if a job is invalid; deterministic, so all ranks agree."""
    for job in jobs:
        job.run.check(job.size)


def stale(run: Run) -> bool:
    """Return whether `run` is timing-dependent, so that only a replay reproduces an MPI run."""
    return run.variant.left_to_chance  # left_to_chance: results depend on message timing


def late(run: Run) -> bool:
    """Return whether a round's messages may be sent after its snapshot (except the last one)."""
    return stale(run) or run.variant.sync.staleness > 0


def exposed(times: Iterable[tuple[float, float]]) -> float:
    """Return the overall fraction of time spent waiting, from each rank's `(exposed, worked)`."""
    waiting, worked = map(sum, zip(*times, strict=True))
    return waiting / worked if worked else 0.0


def digest(x: Array, trace: Trace | None) -> str:
    """Return the SHA-256 hash of a model and its trace."""
    checksum = sha256(np.ascontiguousarray(on_host(x)).data)
    for part in (trace.y, trace.g, trace.e, trace.v) if trace else ():
        if part is not None:
            checksum.update(np.ascontiguousarray(part).data)
    return checksum.hexdigest()


def difference(one: Made, other: Made, chance: bool, *, bitwise: bool = True) -> str:
    """Describe the first difference between two executions, or return an empty string.

    Set `chance` if the traffic before a snapshot depends on timing, for example on the order of a
    colocated server's replies. Traffic is then compared only at the last snapshot. Without
    `bitwise`, only the counts are compared, not the models and their metrics.
    """
    if one.diverged or other.diverged:
        return "" if one.diverged == other.diverged else "only one of the two diverged"
    for name in COLUMNS:
        first, second = one.curve[name], other.curve[name]
        if chance and name in SENT:
            first, second = first[-1:], second[-1:]
        if not bitwise and name in METRICS:
            continue
        if name not in TIMED and not np.array_equal(first, second, equal_nan=True):
            return f"the column {name} of the curve"
    if (one.sent, one.received) != (other.sent, other.received):
        return "the bytes sent or received"
    wrong = [
        r for r, pair in enumerate(zip(one.digests, other.digests, strict=True)) if len({*pair}) > 1
    ]
    return f"the model or the trace of rank {wrong[0]}" if wrong and bitwise else ""
