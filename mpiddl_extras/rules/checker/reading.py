"""From the trace of a rule to instructions with exact factors. What is not listed is refused.

One inequality must hold in all rounds, which excludes schedules and periods that depend on the
round. The first rounds may fill a queue, or set `state.previous = state.x`. Weight decay and a
compressed model depend on where the origin is, so the rule does not rest at the optimum. Gossip
needs the eigenvectors of one symmetric matrix. `worker.grads` would need an assumption on the loss
of each row, and with `worker.rank` the workers would run different programs.
"""

from collections.abc import Iterator
from dataclasses import replace
from fractions import Fraction
from functools import lru_cache
from math import ceil, floor
from numbers import Real
from typing import NamedTuple, NoReturn

import numpy as np

from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.factors import ROUNDING, exact, exact_together, finite
from mpiddl_extras.rules.checker.purity import constants_of
from mpiddl_extras.rules.checker.stand_ins import Monomial, Opaque, RoundNumber
from mpiddl_extras.rules.runtime.program import Key, Operation, Program, Round
from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.tracing import ON_WORKER, Rule, Tracer
from theory.common.choices import SCALED_SIGN
from theory.curves.algorithm import Array, Channel

MAX_FIRST_ROUNDS = 32  # before all rounds are equal, as while a queue fills
MAX_PROVED_DELAY = 16  # with it, stale SGD has the `MAX_STALE_COST` of `algorithm`
EIGENVALUE_ERROR = 1e-9  # far above that of LAPACK on a symmetric matrix
GRID = 10**6  # gaps and a compressor's constant are rounded outwards to multiples of 1 / GRID
PROJECTIONS = ("topk", SCALED_SIGN)  # their error is orthogonal to their result


class Compressor(NamedTuple):
    """A compressor with E|C(v) - v|² <= error |v|²."""

    name: str
    error: Fraction
    is_unbiased: bool
    is_projection: bool


class Term(NamedTuple):
    """The value `source`, times factor * lr**power."""

    source: Key
    factor: Fraction
    power: int


class Instruction(NamedTuple):
    """The assignment targets = kind(inputs), in which each input is a sum of terms.

    The kinds are sum, mean, mix, and the *calls* grad, compress, sample and missed. Calls may be
    random, and `number` counts them in a round. Only the last two have several inputs and targets.
    Stale reads are counted apart, so that a number means the same delays in all branches of a coin.
    """

    kind: str
    targets: tuple[Key, ...]
    inputs: tuple[tuple[Term, ...], ...]
    number: int = 0
    compressor: Compressor | None = None
    is_shared: bool = False  # whether one compression serves all workers
    sample_size: int = 0


class Branch(NamedTuple):
    """What a round does for one outcome of its coins."""

    probability: Fraction
    coins: tuple[bool, ...]
    instructions: tuple[Instruction, ...]


class Reading:
    """The `rounds` of a rule on n workers, of which the last is repeated for ever.

    `graph` is the matrix of its gossip, if there is any.
    """

    def __init__(self, rule: Rule, n: int, lr: float | Monomial) -> None:
        self.n = n
        self.dimension = rule.dimension
        self.graph: Array = None
        try:
            traced = list(rule.usage.restarting(lambda: _trace(rule, n, lr)))
        except NotTraceable as error:
            raise NoProofError(str(error)) from None
        self._fractions = exact_together(_coefficients(traced))
        self.rounds = [self._branches(branches) for branches in traced]

    def gaps(self) -> tuple[Fraction, Fraction] | None:
        """Return an interval of positive numbers that holds all gaps of the graph."""
        if self.graph is None:
            return None
        asymmetry = abs(self.graph - self.graph.T).max()
        if not max(asymmetry, abs(self.graph.sum(axis=1) - 1).max()) <= ROUNDING:
            raise NoProofError("the graph is not symmetric, or its weights do not sum to 1")
        # One eigenvalue is 0, that of the mean. If the second is positive, 0 is the first.
        eigenvalues = _eigenvalues((np.eye(self.n) - self.graph).tobytes(), self.n)
        error = EIGENVALUE_ERROR * max(1, eigenvalues[-1])
        low = Fraction(floor((eigenvalues[1] - error) * GRID), GRID)
        if low <= 0:
            raise NoProofError("the graph is not connected, or gossip on it is too slow")
        return low, Fraction(ceil((eigenvalues[-1] + error) * GRID), GRID)

    def _branches(self, branches: Round) -> tuple[Branch, ...]:
        probabilities = [exact(branch.probability) for branch in branches]
        total = sum(probabilities, Fraction(0))
        if min(probabilities) <= 0 or abs(float(total - 1)) > len(branches) * ROUNDING:
            raise NoProofError("a coin's probability is not between 0 and 1")
        return tuple(
            Branch(probability / total, branch.coins, tuple(self._instructions(branch.program)))
            for probability, branch in zip(probabilities, branches, strict=True)
        )

    def _instructions(self, program: Program) -> Iterator[Instruction]:
        """Yield the instructions of one branch, with its calls and its stale reads numbered."""
        calls = 0
        reads = 0
        for operation in program.operations:
            kind, target, factors, option = operation
            linear = Instruction("sum", targets=(target,), inputs=(self._terms(factors),))
            call = linear._replace(kind=kind, number=calls)
            calls += kind in ("grad", "compress", "sample")

            is_identity = kind == "compress" and option.lossless and not option.memory
            if kind == "sum" or is_identity:
                yield linear
            elif kind == "average":
                yield linear._replace(kind=self._kind_of_average(option))
            elif kind == "grad":
                yield call
            elif kind == "compress":
                compressor = _compressor(option, self.dimension)
                yield call._replace(compressor=compressor, is_shared=program.counts[target] == 1)
            elif kind in ("sample", "missed"):
                # The trace has one operation for each vector. Those of one draw become one call.
                draw = [other for other in program.operations if other.option is option]
                if operation is draw[0]:
                    yield self._joint_call(draw, reads if kind == "missed" else call.number)
                    reads += kind == "missed"
            elif kind == "grads":
                raise NoProofError("gradients on one batch need an assumption on each row's loss")
            else:
                raise NoProofError(f"nothing is known about the operation {kind}")

    def _terms(self, factors: dict[Key, float]) -> tuple[Term, ...]:
        terms = []
        for source, factor in factors.items():
            coefficient, power = _coefficient_and_power(factor)
            if coefficient:
                terms.append(Term(source, self._fractions[coefficient], power))
        return tuple(terms)

    def _kind_of_average(self, weights: Array) -> str:
        if (weights == 1 / self.n).all():
            return "mean"
        is_square = weights.shape == (self.n, self.n)
        if not is_square or self.graph is not None and not np.array_equal(weights, self.graph):
            raise NoProofError("the rule mixes on more than one graph")
        self.graph = weights
        return "mix"

    def _joint_call(self, draw: list[Operation], number: int) -> Instruction:
        targets = tuple(operation.target for operation in draw)
        inputs = tuple(self._terms(operation.terms) for operation in draw)
        if draw[0].kind == "missed":
            return Instruction("missed", targets, inputs, number)

        size = draw[0].option.size
        if not isinstance(size, Real) or size not in range(1, self.n + 1):
            raise NoProofError(f"a sample needs from 1 to {self.n} workers")
        return Instruction("sample", targets, inputs, number, sample_size=int(float(size)))


@lru_cache(maxsize=1)  # a search reads a rule many times, and thousands of workers take seconds
def _eigenvalues(matrix: bytes, n: int) -> Array:
    return np.linalg.eigvalsh(np.frombuffer(matrix).reshape(n, n))


def reads_dimension(rule: Rule, n: int, lr: float) -> bool:
    """Return whether a rule that has a reading asks for the length of a vector."""
    blind = replace(rule, dimension=Opaque())  # type: ignore[arg-type]
    return not _has_trace(blind, n, lr)


def reads_workers(rule: Rule, n: int, lr: float, counts_gossip: bool = True) -> bool:
    """Return whether a rule that has a reading asks for n, sums, samples or mixes."""

    def no_graph(*_: object) -> NoReturn:
        raise NotTraceable("mixes")

    blind = replace(rule, hides_workers=True, graph=no_graph if counts_gossip else rule.graph)
    return not _has_trace(blind, n, lr)


def _has_trace(rule: Rule, n: int, lr: float) -> bool:
    try:
        list(rule.usage.restarting(lambda: _trace(rule, n, lr)))
    except NotTraceable:
        return False
    return True


def _trace(rule: Rule, n: int, lr: float | Monomial) -> Iterator[Round]:
    """Yield the rounds up to one after which the rule cannot notice that time passes."""
    constants = constants_of(rule.function)
    tracer = Tracer(replace(rule, max_delay=MAX_PROVED_DELAY), n, lr)  # type: ignore[arg-type]
    for count in range(MAX_FIRST_ROUNDS + 1):
        number = RoundNumber(count)
        traced = tracer.trace(number)  # type: ignore[arg-type]
        with tracer.isolated.running():
            if constants_of(tracer.isolated.function) != constants:
                raise NoProofError("the rule changes a variable outside its state")
        if len(traced.branches) > 1 and any(name.startswith(ON_WORKER) for name in tracer.pickles):
            raise NoProofError("the rule tosses a coin, and keeps a variable on the worker")
        yield traced.branches
        if traced.is_steady and number.is_late:
            return
    raise NoProofError(f"the rounds still differ after the first {MAX_FIRST_ROUNDS}")


def _coefficient_and_power(factor: float | Monomial) -> tuple[float, int]:
    if isinstance(factor, Monomial):
        return finite(factor.coefficient), factor.power
    return finite(factor), 0


def _coefficients(rounds: list[Round]) -> Iterator[float]:
    for branches in rounds:
        for branch in branches:
            for operation in branch.program.operations:
                for factor in operation.terms.values():
                    yield _coefficient_and_power(factor)[0]


def _compressor(channel: Channel, dimension: int) -> Compressor:
    name = channel.compressor
    constants = channel.constants(dimension)
    if not constants or channel.custom_compressor or "shared" in channel.options.values():
        raise NoProofError(f"the compressor {name} has no known constant, or a shared mask")
    if channel.memory:
        raise NoProofError(f"the compressor has the memory {channel.memory}; write it in the rule")
    if name in ("topk", "randk"):  # they keep at least this share of the entries, in any dimension
        kept = Fraction(str(channel.options["ratio"]))
        error = 1 - kept if name == "topk" else 1 / kept - 1
    else:
        error = exact(constants["omega"] if "omega" in constants else 1 - constants["delta"])
    rounded = Fraction(ceil(error * GRID), GRID)
    return Compressor(name, rounded, "omega" in constants, name in PROJECTIONS)
