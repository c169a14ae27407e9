"""The symbolic vectors and the worker on which one call of a rule records its operations.

What is not linear raises an exception inside the rule, so its traceback names the line. A number
may also be a SymPy expression.
"""

import operator
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from numbers import Real
from typing import Any, NoReturn

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.rules.runtime.program import JointDraw, Key, Operation, mean_weights
from mpiddl_extras.rules.runtime.sampling import SampledCall, SideEffectError, Train
from mpiddl_extras.rules.runtime.state import State

Graphs = Callable[[Any, int], Array]  # for a name or matrix and n: (n, n), or a cycle (k, n, n)
Compressors = Callable[[str], object]  # the trace stores the result without reading it

MAX_OPERATIONS = 1000  # in a round
MAX_COINS = 4  # in a round; each can double the work
MAX_DELAY = 10_000  # in rounds; a run keeps a vector for each
ROW_SUM_TOLERANCE = 1e-12
NOT_LINEAR = "is not linear"
VARYING_DELAY = "reads a stale value, whose delay varies"
SAME_READS = "make the same stale reads in every round, before any branch"
LINEAR_UFUNCS: dict[object, Callable[..., Any]] = {
    np.add: operator.add,
    np.subtract: operator.sub,
    np.multiply: operator.mul,
    np.divide: operator.truediv,
    np.negative: operator.neg,
}


class NotTraceable(Exception):
    """The rule has no programs. Inside the rule, the message continues "line N ..."."""


def is_number(value: object) -> bool:
    """Return whether `value` is a real number or a SymPy expression."""
    return isinstance(value, Real) or hasattr(value, "free_symbols")


def is_zero(value: object) -> bool:
    """Return whether `value` is a constant that stands for the zero vector."""
    if isinstance(value, np.ndarray):
        return not value.any()
    return is_number(value) and value == 0


def checked_limit(limit: object) -> int:
    """Return the limit of a stale read as an integer, or raise ValueError."""
    if isinstance(limit, Real) and not isinstance(limit, bool) and limit in range(MAX_DELAY + 1):
        return int(float(limit))
    got = repr(limit) if isinstance(limit, Real | str | None) else type(limit).__name__
    raise ValueError(
        f"worker.stale(v, limit) needs a whole number of rounds from 0 to {MAX_DELAY:,} as its "
        f"limit, got {got}"
    )


@dataclass(eq=False)
class Vector:
    """`factor` times the value `key`. It is immutable, so `y -= v` rebinds y and nothing else."""

    recording: Recording
    key: Key
    factor: float = 1

    def __add__(self, other: object) -> Vector:
        if not isinstance(other, Vector) and is_zero(other):
            return self
        return self.recording.record("sum", self, other)

    def __mul__(self, factor: Any) -> Vector:
        if not is_number(factor):
            raise NotTraceable(NOT_LINEAR)
        if isinstance(factor, Real) and not hasattr(factor, "free_symbols"):
            factor = factor if isinstance(factor, int) else float(factor)
        return Vector(self.recording, self.key, self.factor * factor)

    __radd__ = __add__
    __rmul__ = __mul__

    def __neg__(self) -> Vector:
        return self * -1

    def __sub__(self, other: Vector) -> Vector:
        return self + -other

    def __rsub__(self, other: object) -> Vector:
        return -self + other

    def __truediv__(self, divisor: float) -> Vector:
        return self * (1 / divisor)

    def __repr__(self) -> str:
        return "a vector"

    def copy(self, *_: object) -> Vector:
        """Return the vector itself."""
        return self

    __pos__ = __copy__ = __deepcopy__ = copy

    def __len__(self) -> int:
        return self.recording.dimension

    size = property(__len__)
    shape = property(lambda self: (len(self),))
    dtype = np.dtype(float)

    def __array_ufunc__(self, ufunc: np.ufunc, method: str, *inputs: Any, **options: Any) -> Any:
        if method != "__call__" or ufunc not in LINEAR_UFUNCS or "where" in options:
            raise NotTraceable(NOT_LINEAR)
        if any(isinstance(target, Vector) for target in options.get("out", ())):
            raise NotTraceable("writes into a vector")
        return LINEAR_UFUNCS[ufunc](*map(_without_numpy, inputs))

    def __array_function__(self, function: object, *_: object) -> Array:
        if function is np.zeros_like:
            return np.zeros(len(self))
        return self if function is np.copy else self._refuse()

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise NotTraceable(NOT_LINEAR)

    __bool__ = __eq__ = __array__ = __reduce__ = _refuse


def _without_numpy(operand: object) -> object:
    """Return a vector as it is, and a constant as a number of Python."""
    if not isinstance(operand, np.ndarray | np.generic):
        return operand
    if operand.ndim and operand.any():
        raise NotTraceable("uses a constant array")
    return 0 if operand.ndim else operand.item()


@dataclass
class Recording:
    """One call of a rule on n workers. Its first coins show `given_coins`, and any others heads."""

    n: int
    dimension: int
    number: int  # of the round
    given_coins: tuple[bool, ...]
    coins: list[bool] = field(default_factory=list)
    probability: float = 1
    reads_round: bool = False
    hides_workers: bool = False
    max_delay: int = 0  # see `tracing.Rule`, also for the next
    fixed_delays: tuple[int, ...] = ()
    operations: list[Operation] = field(default_factory=list)
    histories: list[list[Vector]] = field(default_factory=list)  # of the last round's stale reads
    new_histories: list[list[Vector]] = field(default_factory=list)  # and of this round's
    state: State | None = None  # of the rule

    def require_workers(self) -> None:
        """Raise NotTraceable if the call must be the same for any number of workers."""
        if self.hides_workers:
            raise NotTraceable("depends on the number of workers")

    def vector(self, value: object) -> Vector:
        """Return `value`, which must be a vector of this call or zero."""
        if isinstance(value, Vector):
            if value.recording is not self:
                raise NotTraceable("uses a vector that was kept outside the state")
            return value
        if is_zero(value):
            return Vector(self, "x", 0)
        raise NotTraceable("uses a number or an array of its own as a vector")

    def record(self, kind: str, *vectors: object, option: Array = None) -> Vector:
        """Append an operation on the sum of `vectors`, and return its result."""
        number = len(self.operations)
        if number > MAX_OPERATIONS:
            raise NotTraceable(f"exceeds {MAX_OPERATIONS:,} operations in a round")
        terms: dict[Key, float] = {}
        for v in map(self.vector, vectors):
            terms[v.key] = terms.get(v.key, 0) + v.factor
        self.operations.append(Operation(kind, number, terms, option))
        return Vector(self, number)

    def record_jointly(
        self, kind: str, vectors: Sequence[object], size: int = 0
    ) -> tuple[Vector, ...]:
        """Append an operation on each of `vectors`, all with the same random numbers."""
        sources = [self.record("sum", v) for v in vectors]
        draw = JointDraw(tuple(source.key for source in sources), size)
        return tuple(self.record(kind, source, option=draw) for source in sources)

    def read_stale(self, v: Vector, limit: int) -> Vector:
        """Append a stale read, which keeps `limit` vectors until the next round."""
        if limit and not self.max_delay:
            raise NotTraceable(VARYING_DELAY)
        if limit > self.max_delay:
            raise NotTraceable(
                f"allows a delay of {limit:,} rounds, which would take too long to prove; use a "
                f"limit of at most {self.max_delay}"
            )

        call = len(self.new_histories)
        history = self.histories[call] if call < len(self.histories) else None
        if history is not None and len(history) != limit:
            raise NotTraceable(f"changes the limit of worker.stale; {SAME_READS}")
        if not limit:
            self.new_histories.append([])
            return v
        if self.fixed_delays:
            return self._with_fixed_delay(v, history or [v] * limit)
        # A run never reads from before its first round, so any history may stand there.
        return self._with_any_delay(v, history or [self._at_rest(v), *[v * 0] * (limit - 1)])

    def _with_any_delay(self, v: Vector, history: list[Vector]) -> Vector:
        """Return v less the changes that are missed. `history` has the last v, then its changes."""
        previous, *older_changes = history
        changes = [v - previous, *older_changes]
        self.new_histories.append([v, *changes[:-1]])
        return v - self.record("sum", *self.record_jointly("missed", changes))

    def _with_fixed_delay(self, v: Vector, history: list[Vector]) -> Vector:
        """Return v or one of its past values, which `history` has from the newest on."""
        values = [v, *history]
        self.new_histories.append(values[:-1])
        delay = self.fixed_delays[self.number % len(self.fixed_delays)]
        return self.record("copy", self.record("sum", values[min(delay, len(history))]))

    def _at_rest(self, v: Vector) -> Vector:
        """Return what v would be in the first round if all gradients were zero."""
        multiples: dict[Key, float] = {"x": 1}
        for kind, target, terms, _ in self.operations:
            if kind in ("sum", "average"):
                multiples[target] = sum(multiples.get(key, 0) * terms[key] for key in terms)
        return Vector(self, "x", multiples.get(v.key, 0) * v.factor)

    def end_round(self) -> None:
        """Hand the histories on to the next round. Like a run, refuse to mix them up."""
        if self.histories and len(self.new_histories) != len(self.histories):
            raise NotTraceable(f"calls worker.stale in only some rounds; {SAME_READS}")
        self.histories = self.new_histories
        self.new_histories = []


class Worker:
    """What a rule can do besides linear arithmetic. `vars` has what the rule itself assigns."""

    __slots__ = ("__dict__", "_compressor", "_graph", "_n", "_recording")
    SAMPLES_FUNCTIONS = True  # unlike a user's wrapper, on which the gallery runs too

    def __init__(self, recording: Recording, graph: Graphs, compressor: Compressors) -> None:
        self._n = recording.n
        self._recording = recording
        self._graph = graph
        self._compressor = compressor

    @property
    def n(self) -> int:
        """The number of workers."""
        self._recording.require_workers()
        return self._n

    @n.setter
    def n(self, value: int) -> None:  # the formulas put a symbol here
        self._n = value

    @property
    def round(self) -> int:
        """The number of completed rounds."""
        self._recording.reads_round = True
        return self._recording.number

    @property
    def rank(self) -> NoReturn:
        """A program is the same on all workers, so it has no rank."""
        raise NotTraceable("depends on the rank")

    def grad(self, x: Vector) -> Vector:
        """Return this worker's stochastic gradient at x, on a new batch."""
        return self._recording.record("grad", self._recording.record("sum", x))

    def grads(self, *points: Vector) -> tuple[Vector, ...]:
        """Return the gradients at all `points` on one new batch."""
        return self._recording.record_jointly("grads", points)

    def layers(self, v: Vector) -> NoReturn:
        """A program treats all entries alike, so it has no layers."""
        raise NotTraceable("depends on the model's layers")

    def coin(self, p: float) -> bool:
        """Return True with the probability p, the same on all workers."""
        recording = self._recording
        if p in (0, 1):
            return bool(p)
        tossed = len(recording.coins)
        if tossed == MAX_COINS:
            raise NotTraceable(f"tosses more than {MAX_COINS} coins in a round")
        heads = recording.given_coins[tossed] if tossed < len(recording.given_coins) else True
        recording.coins.append(heads)
        recording.probability *= p if heads else 1 - p
        return heads

    def sample(self, m: int, *vectors: Vector | Train) -> tuple[Vector, ...]:
        """Return `vectors`, or those of one function, on m newly drawn workers; else zeros."""
        self._recording.require_workers()  # the chance of being drawn is m / n
        if len(vectors) == 1 and callable(vectors[0]):
            vectors = self._vectors_of(vectors[0])
        return self._recording.record_jointly("sample", vectors, m)

    def _vectors_of(self, train: Train) -> tuple[Vector, ...]:
        """Call the function of `sample` for all workers, and refuse what a run refuses."""
        recording = self._recording
        start = len(recording.operations)
        coins = len(recording.coins)
        try:
            vectors = SampledCall(train, self, recording.state, Vector).run()
        except SideEffectError as error:
            raise NotTraceable(f"is refused, since {error}") from error

        kinds = {operation.kind for operation in recording.operations[start:]}
        if kinds - {"sum", "grad", "grads"} or len(recording.coins) > coins:
            raise NotTraceable("gives worker.sample a function that does more than take gradients")
        return vectors

    def stale(self, v: Vector, limit: int) -> Vector:
        """Return v as it was at this call up to `limit` rounds ago."""
        return self._recording.read_stale(self._recording.vector(v), checked_limit(limit))

    def mean(self, v: Vector) -> Vector:
        """Return the mean of v over all workers."""
        return self._average(v, mean_weights(self._recording.n))

    def sum(self, v: Vector) -> Vector:
        """Return the sum of v over all workers."""
        return self.mean(v) * self.n

    def mix(self, v: Vector, graph: Array = "") -> Vector:
        """Return the weighted mean of v over this worker and its neighbours."""
        weights = self._graph(graph, self._recording.n)
        if weights.ndim == 3:
            weights = weights[self.round % len(weights)]
        if abs(weights.sum(axis=1) - 1).max() > ROW_SUM_TOLERANCE:
            raise NotTraceable("mixes with weights whose sum is not 1")
        return self._average(v, weights)

    def compress(self, v: Vector, compressor: str = "") -> Vector:
        """Return v as a receiver would decode it."""
        source = self._recording.record("sum", v)
        return self._recording.record("compress", source, option=self._compressor(compressor))

    def contraction_scale(self, compressor: str = "") -> float:
        """Return 1 / (1 + omega) of an unbiased compressor on the model, and 1 for a biased one."""
        channel: Any = self._compressor(compressor)  # as the theory describes it
        if channel.compressor == "randk":  # its ratio holds for a model of any size
            return float(channel.options["ratio"])
        return float(1 / (1 + channel.constants(self._recording.dimension).get("omega", 0)))

    def _average(self, v: Vector, weights: Array) -> Vector:
        if not isinstance(v, Vector):  # a constant is the same on all workers
            return v
        unscaled = Vector(v.recording, v.key)
        return self._recording.record("average", unscaled, option=weights) * v.factor


class _Zero(int):
    """The number 0, which a rule may also treat as a vector."""

    def copy(self) -> _Zero:
        return self


class TracedState(State):
    """A state that holds symbolic vectors."""

    __slots__ = ()

    def _zero(self, name: str) -> int:
        return _Zero()
