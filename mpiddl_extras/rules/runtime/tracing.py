"""Call a rule on symbolic vectors, round after round, and record its programs.

Between rounds, what the rule keeps is split into vectors, which become the programs' state, and
the rest: counters, flags, and the lists that hold the vectors. The rest stays with the tracer. Once
it no longer changes, a round can differ from the last only through `worker.round`.

This rule's counter stops changing in round 2, and the program has it only in the factor -0.2. Each
step applies its kind to a weighted sum of the state's vectors and of earlier, numbered results:

>>> from mpiddl_extras.rules.runtime.tracing import Rule
>>> def warm_up(worker, state, lr):
...     state.count = min(getattr(state, "count", 0) + 1, 2)
...     state.m = 0.9 * state.m + worker.grad(state.x)
...     state.x -= lr * state.count * state.m
>>> rule = Rule(warm_up, graph=None, compressor=None)
>>> rule.equal_from(n=4, lr=0.1)
2
>>> for step in rule.trace(n=4, lr=0.1, equal_from=2).operations:
...     print(step.target, "=", step.kind, step.terms)
0 = sum {'x': 1}
1 = grad {0: 1}
2 = sum {'m': 0.9, 1: 1}
3 = sum {'x': 1, 2: -0.2}
4 = sum {3: 1}
5 = sum {2: 1}
x = sum {4: 1}
m = sum {5: 1}
"""

import pickle
import random
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from io import BytesIO
from itertools import chain, count, islice, repeat
from traceback import extract_tb
from typing import Any, NamedTuple

import numpy as np

from mpiddl_extras.rules.runtime.isolation import IsolatedFunction, RuleFunction, code_of
from mpiddl_extras.rules.runtime.program import (
    Branch,
    Key,
    Operation,
    Program,
    Round,
    private_values,
)
from mpiddl_extras.rules.runtime.recording import (
    NOT_LINEAR,
    SAME_READS,
    Compressors,
    Graphs,
    NotTraceable,
    Recording,
    TracedState,
    Vector,
    Worker,
    is_zero,
)
from mpiddl_extras.rules.runtime.state import Restart, StateUsage

MAX_INITIAL_ROUNDS = 300  # before rounds become equal, as while a queue of gradients fills
# Rounds that are compared if a rule reads `worker.round`: all early ones, and those around numbers
# at which a schedule or a long period would act.
EARLY_ROUNDS = 1024
LATE_ROUNDS = [
    multiple + offset
    for multiple in (*range(2000, 10_000, 500), 10**5, 10**6, 720_720 * 10**20)
    for offset in (-1, 0, 1)
]
REPETITIONS = 3  # of a cycle, among the rounds that are compared
VECTOR = b""  # in place of the pickle of a name that holds just a vector
ON_WORKER = "worker."  # the prefix of names that a rule keeps on the worker
HISTORY = "stale#"  # and that of the names of the stale reads' histories


class Cycle(NamedTuple):
    """From round `start` on, a rule repeats the same `length` rounds.

    That `is_observed` if the rule counts rounds itself, so that late ones cannot be looked at.
    """

    start: int
    length: int = 1
    is_observed: bool = False


@dataclass(frozen=True)
class Rule:
    """A rule's function, and the meaning of its graphs and compressors; "" is the default.

    The methods raise NotTraceable, with the line that is the reason.

    A stale read is traced only for a caller that asks for it, so that none takes its delay for a
    constant by mistake. `max_delay` is the largest limit that the caller handles. The programs then
    leave the delays open, unless there are `fixed_delays`, which all workers take in turn.
    """

    function: RuleFunction
    graph: Graphs
    compressor: Compressors
    dimension: int = 1  # what `len` says of a vector
    usage: StateUsage = field(default_factory=StateUsage, compare=False)
    hides_workers: bool = field(default=False, kw_only=True)  # then `worker.n` is not traceable
    max_delay: int = field(default=0, kw_only=True)
    fixed_delays: tuple[int, ...] = field(default=(), kw_only=True)

    def rounds(self, n: int, lr: float, equal_from: int | None = None) -> Iterator[Round]:
        """Yield every round on n workers at the step size `lr`; round `equal_from` is repeated."""
        traced = (result.branches for result in self._traced(n, lr))
        yield from islice(traced, equal_from)
        yield from repeat(next(traced))

    def equal_from(self, n: int, lr: float) -> int | None:
        """Return the number of the round that all later ones equal, or None if there is none."""
        generators = _global_generators()
        numbers = [*range(EARLY_ROUNDS), *LATE_ROUNDS]
        results = self.usage.restarting(lambda: map(Tracer(self, n, lr).trace, numbers))

        first_equal = 0
        previous = None
        for number, result in zip(numbers, results, strict=True):
            current = _comparable(result.branches) if result.is_steady else None
            if current is None or current != previous:
                first_equal = number
            previous = current
            if first_equal > MAX_INITIAL_ROUNDS or (result.is_steady and not result.reads_round):
                break

        if _global_generators() != generators:
            raise NotTraceable("the rule draws random numbers of its own")
        return first_equal if first_equal <= MAX_INITIAL_ROUNDS else None

    def cycle(self, n: int, lr: float, horizon: int = EARLY_ROUNDS) -> Cycle | None:
        """Return what the rule repeats at least three times in `horizon` rounds, if anything.

        The cycle ends with the round that averages most. The full horizon includes LATE_ROUNDS.
        With L for a local round and A for one that averages, this rule runs L A | L L A | L L A:

        >>> from mpiddl_extras.rules.runtime.tracing import Rule
        >>> def local_sgd(worker, state, lr):
        ...     y = state.x - lr * worker.grad(state.x)
        ...     state.x = worker.mean(y) if worker.round % 3 == 1 else y
        >>> Rule(local_sgd, graph=None, compressor=None).cycle(n=4, lr=0.1, horizon=12)
        Cycle(start=2, length=3, is_observed=False)
        """
        distinct: list[list[object]] = []
        kinds = []  # of each round, as an index of `distinct`
        results = []
        for number, result in enumerate(islice(self._traced(n, lr), horizon)):
            if result.is_steady and not result.reads_round:
                return Cycle(number)
            if (current := _comparable(result.branches)) not in distinct:
                distinct.append(current)
            if len(distinct) > MAX_INITIAL_ROUNDS:
                return None
            kinds.append(distinct.index(current))
            results.append(result)

        # The shortest period that sets in early enough.
        for length in range(1, horizon // REPETITIONS + 1):
            changes = np.flatnonzero(np.not_equal(kinds[length:], kinds[:-length]))
            first = int(changes.max(initial=-1)) + 1
            if first <= horizon // REPETITIONS:
                break
        else:
            return None

        # Start after the round that averages most, then the rarest, then at a multiple of length.
        start = max(
            range(first + 1, first + length + 1),
            key=lambda after: (
                _averages(results[after - 1].branches),
                -kinds.count(kinds[after - 1]),
                after % length == 0,
            ),
        )
        cycle = Cycle(first + (start - first) % length, length)

        late_rounds = LATE_ROUNDS if horizon == EARLY_ROUNDS else []
        starts = [number - (number - cycle.start) % length for number in late_rounds]
        periods = [*self._periods(n, lr, cycle, dict.fromkeys([cycle.start, *starts]))]
        steady, *late = (_comparable(period.branches) for period in periods[cycle.start :])
        if any(period != steady for period in late):
            return None
        return cycle._replace(is_observed=not periods[-1].is_steady)

    def unrolled(self, n: int, lr: float, cycle: Cycle) -> list[Round]:
        """Return the rounds before a cycle, and then the whole cycle as one round."""
        return [result.branches for result in self._periods(n, lr, cycle, [cycle.start])]

    def branches(self, n: int, lr: float, equal_from: int = 0) -> Round:
        """Return the round that the rule repeats, given the result of `equal_from`."""
        for result in islice(self._traced(n, lr), equal_from, MAX_INITIAL_ROUNDS + 1):
            if result.is_steady:
                return result.branches
        raise NotTraceable("the rounds differ")

    def trace(self, n: int, lr: float, equal_from: int = 0) -> Program:
        """Return the program that a rule without coins repeats."""
        branch, *others = self.branches(n, lr, equal_from)
        if others:
            raise NotTraceable("the rule tosses a coin")
        return branch.program

    def _traced(self, n: int, lr: float) -> Iterator[TracedRound]:
        return self.usage.restarting(lambda: map(Tracer(self, n, lr).trace, count()))

    def _periods(
        self, n: int, lr: float, cycle: Cycle, starts: Collection[int]
    ) -> Iterator[TracedRound]:
        """Yield the rounds before a cycle, and then the cycle from each of `starts`."""

        def run() -> Iterator[TracedRound]:
            tracer = Tracer(self, n, lr)
            yield from map(tracer.trace, range(cycle.start))
            yield from (tracer.trace(start, cycle.length) for start in starts)

        return self.usage.restarting(run)


class TracedRound(NamedTuple):
    """The programs of a round, and what tells whether later rounds can differ."""

    branches: Round
    is_steady: bool  # whether it changed nothing but the values of vectors
    reads_round: bool


class _Call(NamedTuple):
    """A recorded call, and what it leaves behind."""

    recording: Recording
    pickles: dict[str, bytes]  # by name, without the vectors
    vectors: dict[str, Vector]  # by their name in the programs' state


class Tracer:
    """One run of a rule on symbolic vectors."""

    def __init__(self, rule: Rule, n: int, lr: float) -> None:
        self.rule = rule
        self.n = n
        self.lr = lr
        self.isolated = IsolatedFunction(rule.function, rule.usage)
        self.variables = self.isolated.snapshot()
        self.pickles = {"x": VECTOR}
        self.vector_names = ["x"]
        self.private_names: set[Key] = set()
        self.found_missing: set[str] = set()

    def trace(self, number: int, length: int = 1) -> TracedRound:
        """Trace the next round, or `length` rounds as one, for every way that coins can fall."""
        calls = []
        pending: list[tuple[bool, ...]] = [()]
        try:
            while pending:
                given = pending.pop()
                recording = Recording(self.n, self.rule.dimension, number, given)
                recording.hides_workers = self.rule.hides_workers
                recording.max_delay = self.rule.max_delay
                recording.fixed_delays = self.rule.fixed_delays
                calls.append(self._call(recording, length))
                coins = calls[-1].recording.coins
                pending += [(*coins[:index], False) for index in range(len(given), len(coins))]

            variables = self.isolated.snapshot()
            if len(calls) > 1 and variables != self.variables:
                raise NotTraceable("tosses a coin and changes a variable outside the state")
            pickles = self._merged(calls)
            branches = self._branches(calls)
        except Restart:
            raise
        except (Exception, SystemExit) as error:
            raise self._with_line(error) from error

        is_steady = pickles == self.pickles and variables == self.variables
        self.pickles = pickles
        self.variables = variables
        return TracedRound(branches, is_steady, any(call.recording.reads_round for call in calls))

    def _with_line(self, error: BaseException) -> NotTraceable:
        code = code_of(self.rule.function)
        subject = "the rule"
        for frame in extract_tb(error.__traceback__):
            if code and frame.filename == code.co_filename:
                quoted = f"`{frame.line}` in " if frame.line else ""  # `exec` keeps no source
                subject = f"{quoted}line {frame.lineno}"
        if isinstance(error, NotTraceable):
            return NotTraceable(f"{subject} {error}")
        if isinstance(error, TypeError | AttributeError):  # something that a `Vector` lacks
            return NotTraceable(f"{subject} {NOT_LINEAR}")
        return NotTraceable(f"{subject} raises {type(error).__name__} when it is traced")

    def _call(self, recording: Recording, length: int) -> _Call:
        worker = Worker(recording, self.rule.graph, self.rule.compressor)
        state = TracedState(self.rule.usage, {})
        recording.state = state
        for name, data in self.pickles.items():
            value: Any = _Unpickler(data, recording).load() if data else Vector(recording, name)
            if name.startswith(HISTORY):
                recording.histories.append(value)
            else:
                owner = worker if name.startswith(ON_WORKER) else state
                vars(owner)[name.removeprefix(ON_WORKER)] = value

        for index in range(length):
            if index:
                recording.number += 1
            self.isolated(worker, state, self.lr)
            recording.end_round()
        self.found_missing |= state._found_missing

        kept = vars(state) | {ON_WORKER + name: value for name, value in vars(worker).items()}
        kept["x"] = recording.vector(kept["x"])
        for number, history in enumerate(recording.histories, 1):
            kept[f"{HISTORY}{number}"] = history
        call = _Call(recording, {}, {})
        for name, value in kept.items():
            if isinstance(value, Vector):
                call.pickles[name] = VECTOR
                call.vectors[name] = value
            else:
                pickler = _Pickler(name, value)
                call.pickles[name] = pickler.buffer.getvalue()
                call.vectors.update(pickler.vectors)
        return call

    def _merged(self, calls: list[_Call]) -> dict[str, bytes]:
        """Return the pickles of all branches. They may differ only in that a vector is zero."""
        merged = {name: data for call in calls for name, data in call.pickles.items()}
        for name in merged:
            versions = {call.pickles.get(name) for call in calls}
            if len(versions) == 1:
                continue

            if name.startswith(HISTORY):
                raise NotTraceable(f"lets a coin decide on a stale read; {SAME_READS}")
            others = [_Unpickler(data, calls[0].recording).load() for data in versions if data]
            is_tested = None in versions and name in self.found_missing
            if VECTOR not in versions or is_tested or not all(map(is_zero, others)):
                raise NotTraceable(f"lets a coin decide more than a vector's entries, in {name}")
            merged[name] = VECTOR
        return merged

    def _branches(self, calls: list[_Call]) -> Round:
        kept_names = [name for call in calls for name in call.vectors]
        names = [*dict.fromkeys(chain(self.vector_names, kept_names))]
        self.vector_names = [name for name in names if name in kept_names]
        for recording, _, vectors in calls:
            # A result may be the former value of another name, so all are copied before any store.
            results = {name: recording.record("sum", vectors.get(name, 0)) for name in names}
            recording.operations += [
                Operation("sum", name, {result.key: 1}) for name, result in results.items()
            ]
        known = -1
        while known < len(self.private_names):  # a round can carry a difference to one more name
            known = len(self.private_names)
            for call in calls:
                private = private_values(call.recording.operations, self.private_names)
                self.private_names |= private.intersection(names)
        return tuple(
            Branch(
                probability=recording.probability,
                coins=tuple(recording.coins),
                program=Program(recording.operations, names, self.n, self.private_names),
            )
            for recording, _, _ in calls
        )


class _Pickler(pickle.Pickler):
    """Writes `value` to `buffer` without its `vectors`, which it names NAME[0], NAME[1], ..."""

    def __init__(self, name: str, value: object) -> None:
        self.name = name
        self.buffer = BytesIO()
        self.vectors: dict[str, Vector] = {}
        super().__init__(self.buffer)
        try:
            self.dump(value)
        except (pickle.PicklingError, TypeError, AttributeError) as error:
            raise NotTraceable(f"keeps an object that cannot be pickled, in {name}") from error

    def persistent_id(self, value: object) -> str | None:
        if not isinstance(value, Vector):
            return None
        key = f"{self.name}[{len(self.vectors)}]"
        self.vectors[key] = value
        return key


class _Unpickler(pickle.Unpickler):
    def __init__(self, data: bytes, recording: Recording) -> None:
        super().__init__(BytesIO(data))
        self.recording = recording

    def persistent_load(self, key: str) -> Vector:
        return Vector(self.recording, key)


def _comparable(branches: Round) -> list[object]:
    """Return the operations of a round in a form that `==` can compare."""
    return [
        (probability, *step[:-1], getattr(step.option, "data", step.option))  # an array's buffer
        for probability, _, program in branches
        for step in program.operations
    ]


def _averages(branches: Round) -> tuple[int, int]:
    """Return the numbers of means and of all averages in a round."""
    steps = (step for branch in branches for step in branch.program.operations)
    rows = [len(step.option) for step in steps if step.kind == "average"]
    return rows.count(1), len(rows)


def _global_generators() -> bytes:
    return pickle.dumps((random.getstate(), np.random.get_state()))  # noqa: NPY002
