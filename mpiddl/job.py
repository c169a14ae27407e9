"""The configuration of a training run and its per-rank result."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from itertools import chain
from math import inf
from numbers import Integral
from typing import NamedTuple

import numpy as np

from mpiddl.architecture.replay import REMEDY, require_choices
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.event_log import SNAPSHOT_LOG, ReplayOrder
from mpiddl.layout import Plan
from mpiddl.limits import MAX_ROUNDS, require_at_most
from mpiddl.problems import Problem
from mpiddl.problems.base import require_integer, require_number
from mpiddl.runtime.agreement import comparable
from mpiddl.runtime.record import Curve, snapshot_rounds
from mpiddl.variant import Variant

SAME_FILES_HINT = ", which requires identical files and packages on every host"


class Progress(NamedTuple):
    """The argument of a run's callback: one worker's state after a round.

    `clock` and `step` count the completed rounds and their steps. `x` (d,) is the worker's model;
    it must not be modified, and the next round overwrites it. `seconds` and `bytes` are the time
    taken and the bytes sent by this rank since the call of `run`.
    """

    rank: int
    clock: int
    step: int
    x: Array
    seconds: float
    bytes: int

    @property
    def round(self) -> int:
        """The number of completed rounds; the same as `clock`."""
        return self.clock


@dataclass(frozen=True)
class Result:
    """The result of a run on one rank.

    `x` (d,) is the final model, or the initial one on a dedicated server. `curve` is None except on
    rank 0. `diverged` is the (rank, round) of the first non-finite value, or None.

    `events` is the event log, with columns `mpiddl.event_log.FIELDS`. It is available on rank 0
    if the run has servers or is timing-dependent, and None otherwise.

    `exposed` is the part of `train_seconds` (wall-clock or simulated) spent waiting for messages.
    """

    x: Array
    curve: Curve | None
    diverged: tuple[int, int] | None
    events: Array | None = None
    exposed: float = 0.0
    train_seconds: float = 0.0


@dataclass(frozen=True, init=False)
class Run:
    """The configuration of a training run, identical on all ranks.

    Parameters
    ----------
    variant : Variant
        The algorithm.
    problem : Problem
        The training problem; its seed is the seed of the run.
    clocks, rounds : int
        Number of communication rounds, at least 1, under either name; `rounds` takes precedence.
    every : int or None
        Rounds between snapshots; None gives about fifty snapshots.
    compute : float or callable
        Additional seconds per gradient (simulated, or real under MPI): a number, or a function of
        worker and step such as a `mpiddl.stragglers.Pace`.
    replay_order : mapping or None
        The event order of an earlier run, from `mpiddl.event_log.replay_order_of`. If None, events
        are processed in arrival order.
    ends : tuple of int or None
        Number of rounds per worker, at most `clocks`, if some workers finish early. Requires a
        parameter server or a timing-dependent variant.
    shares : tuple of float or None
        Relative compute time of each layer, in any unit; None means equal times.
    curve : bool
        Whether to take snapshots and evaluate them. If False, `Result.curve` is None.
    """

    variant: Variant
    problem: Problem
    clocks: int
    every: int | None = None
    compute: float | Callable[[int, int], float] = 0.0
    replay_order: ReplayOrder | None = None
    ends: tuple[int, ...] | None = None
    shares: tuple[float, ...] | None = None
    curve: bool = True

    def __init__(
        self,
        variant: Variant,
        problem: Problem,
        clocks: int | None = None,
        every: int | None = None,
        compute: float | Callable[[int, int], float] = 0.0,
        replay_order: ReplayOrder | None = None,
        ends: tuple[int, ...] | None = None,
        shares: tuple[float, ...] | None = None,
        curve: bool = True,
        *,
        rounds: int | None = None,
    ) -> None:
        # `rounds` is not a field, so that `dataclasses.replace` works with either name.
        clocks = clocks if rounds is None else rounds
        if clocks is None:
            raise ConfigurationError("a run needs its number of rounds (clocks): add rounds=100")
        vars(self).update(variant=variant, problem=problem, clocks=clocks, every=every, ends=ends)
        vars(self).update(compute=compute, replay_order=replay_order, shares=shares, curve=curve)
        self.__post_init__()

    def __post_init__(self) -> None:
        """Check types early, since ranks compare these fields before `check` runs."""
        for name, value, kind, remedy in (
            ("variant", self.variant, Variant, "use Variant.parse(...)"),
            (
                "replay_order",
                self.replay_order,
                Mapping | None,
                "use mpiddl.event_log.replay_order_of(...)",
            ),
            ("ends", self.ends, tuple | list | None, "write a tuple with one number per worker"),
            ("shares", self.shares, tuple | list | None, "write a tuple with one number per layer"),
            ("curve", self.curve, bool, "write True or False"),
        ):
            if not isinstance(value, kind):
                raise ConfigurationError(f"{name} = {value!r} has the wrong type: {remedy}")

    @property
    def rounds(self) -> int:
        """Number of communication rounds; the same as `clocks`."""
        return self.clocks

    @property
    def ranks(self) -> int:
        """Number of ranks required: workers plus dedicated servers."""
        return self.problem.workers + self.variant.architecture.servers

    @cached_property
    def plan(self) -> Plan:
        """The partition of the model into buckets."""
        return self.variant.plan(self.problem)

    @property
    def worker_rounds(self) -> tuple[int, ...]:
        """Number of rounds per worker."""
        return self.ends or (self.clocks,) * self.problem.workers

    @property
    def snapshot_every(self) -> int:
        """Number of rounds between snapshots."""
        return self.every or max(1, self.clocks // 50)

    def check(self, size: int) -> None:
        """Raise ConfigurationError if the run is invalid on `size` ranks; no side effects."""
        require_at_most(require_integer("clocks", self.clocks, 1), MAX_ROUNDS, "rounds")
        if not callable(self.compute):
            require_number("compute", self.compute)
        if self.shares is not None:
            self._check_shares(self.shares)
        if self.ends is not None:
            self._check_ends(self.ends)
        if self.replay_order is not None:
            self._check_replay(self.replay_order)
        if self.every is not None:
            require_integer("every", self.every, 1)
        if (dtype := np.dtype(self.problem.dtype)) not in (np.dtype("f4"), np.dtype("f8")):
            raise ConfigurationError(
                f"problem {self.problem.name} has unsupported dtype {dtype}: use float32 or float64"
            )
        self.variant.check(self.problem, size)

    def _check_replay(self, replay_order: ReplayOrder) -> None:
        variant, problem, rounds = self.variant, self.problem, self.worker_rounds
        if not variant.timing_dependent:
            raise ConfigurationError(
                f"{variant} is deterministic, so it takes no replay order: omit replay_order"
            )
        for choice in chain.from_iterable(replay_order.values()):
            if not isinstance(choice, Integral):
                raise ConfigurationError(
                    f"replay order entries must be integers, got {choice!r}: {REMEDY}"
                )
        spans = [bucket.span for bucket in self.plan.buckets]
        events = {at: choices for at, choices in replay_order.items() if at[0] != SNAPSHOT_LOG}
        variant.architecture.check_replay(events, spans, self.ranks, rounds, variant.sync)
        if not self.curve:
            return
        snapshots = {at: choices for at, choices in replay_order.items() if at[0] == SNAPSHOT_LOG}
        due = snapshot_rounds(self.snapshot_every, self.clocks)
        workers = range(0 if variant.architecture.has_servers else problem.workers)
        require_choices(snapshots, {(SNAPSHOT_LOG, worker): len(due) for worker in workers})
        for (_, worker), clocks in snapshots.items():
            if not {*clocks} <= {*due, rounds[worker]}:
                raise ConfigurationError(
                    f"the replay order refers to rounds in which worker {worker} has no snapshot: "
                    f"{REMEDY}"
                )

    def _check_shares(self, shares: tuple[float, ...]) -> None:
        layers = len(self.problem.layout.names)
        found = [require_number("shares", share) for share in shares]
        if len(found) != layers or not 0 < sum(found) < inf:
            raise ConfigurationError(
                f"shares must give the relative compute time of each of the {layers} layers, got "
                f"{shares}: pass a tuple with one number per layer, not all 0"
            )

    def _check_ends(self, ends: tuple[int, ...]) -> None:
        variant = self.variant
        if not variant.architecture.has_servers and not variant.timing_dependent:
            raise ConfigurationError(
                f"{variant.sync} / {variant.architecture} waits for all workers, so none can "
                "finish early: use ps or asp"
            )
        found = [require_integer("ends", end, 1) for end in ends]
        if len(found) != self.problem.workers or max(found) != self.clocks:
            raise ConfigurationError(
                f"ends must give each of the {self.problem.workers} workers 1 to {self.clocks} "
                f"rounds, with a maximum of {self.clocks}, got {ends}"
            )

    def layer_seconds(self, worker: int, step: int) -> tuple[list[float], list[float]]:
        """Return the additional seconds per layer of the forward and the backward pass."""
        seconds = self.compute(worker, step) if callable(self.compute) else self.compute
        shares = self.shares or (1.0,) * len(self.problem.layout.names)
        unit = seconds / sum(shares) / 3  # one matrix product forward, two backward
        return [unit * share for share in shares], [2 * unit * share for share in shares]

    @property
    def signature(self) -> dict[str, object]:
        """The settings that must match on all ranks; its size is independent of the model's."""
        problem, layout, dtype = self.problem, self.problem.layout, np.dtype(self.problem.dtype)
        ends = [bucket.span.stop for bucket in self.plan.buckets]
        return {
            "the variant": str(self.variant),
            "the problem and seed": (problem.name, problem.seed),
            "the options": sorted(
                (name, comparable(value)) for name, value in problem.options.items()
            ),
            "the layers": f"{len(layout.names)} of {layout.size} {dtype}, {_digest(layout.shapes)}",
            f"the plan{SAME_FILES_HINT}": f"{len(ends)} buckets, {_digest(ends)}",
            f"the graph{SAME_FILES_HINT}": self.variant.architecture.fingerprint(self.ranks),
            "the clocks": self.worker_rounds,
            "the snapshots": self.every if self.curve else "none",
            "the replay order": hash(
                frozenset((at, *one) for at, one in (self.replay_order or {}).items())
            ),
        }


def _digest(value: object) -> str:
    """Return a short hash of `value`."""
    return sha256(repr(value).encode()).hexdigest()[:16]
