"""Compare what a proof is about with what the rule really does.

A proof reads the rule by calling it on symbols. Python lets a function act differently on arrays,
for example by writing to an array that has two names. So both run side by side for some rounds.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import chain, islice, repeat

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.rules.checker.algorithm import Algorithm, read_algorithm
from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.reading import MAX_FIRST_ROUNDS, Instruction, Term, reads_dimension
from mpiddl_extras.rules.prover.theorem import Question
from mpiddl_extras.rules.runtime.execution import UserRule, run_directly
from mpiddl_extras.rules.runtime.program import Key
from mpiddl_extras.rules.runtime.worker import Workload

ROUNDS = MAX_FIRST_ROUNDS + 16
SIZE = 3  # of the model, unless the rule asks for it
MAX_SIZE = 100_000
TOLERANCE = 1e-8  # of the largest entry so far; at a proved step size, rounding errors do not grow


class TraceDiffersError(NoProofError):
    """The rule acts differently on arrays than on the tracer's symbols."""


class _Quadratics:
    """Random, unequal quadratics for the run, which remember the delays that it has drawn."""

    def __init__(self, question: Question, size: int) -> None:
        assumptions = question.assumptions
        smoothness = assumptions.mean_smoothness or assumptions.L
        shape = question.n, size

        self._rng = np.random.default_rng(0)
        self.x0 = self._rng.normal(size=size)
        self.optima = self._rng.normal(size=shape)
        self.curvatures = self._rng.uniform(float(assumptions.mu), float(smoothness), shape)
        self.delays: dict[int, dict[int, Array]] = defaultdict(dict)  # by round, and then by call

    def gradients(self, rank: int, step: int, points: Sequence[Array]) -> list[Array]:
        """Return one worker's exact gradients."""
        return [self.curvatures[rank] * (x - self.optima[rank]) for x in points]

    def delay(self, rank: int, round_number: int, call: int, limit: int) -> int:
        """Draw a delay that reaches back no further than the first round, and note it."""
        if not limit:  # the trace has no instruction for such a read
            return 0
        drawn = self.delays[round_number]
        if call not in drawn:
            drawn[call] = self._rng.integers(min(limit, round_number) + 1, size=len(self.optima))
        return int(drawn[call][rank])


class _Replay:
    """Executes the instructions that the checker has read, on arrays (workers, size)."""

    def __init__(self, algorithm: Algorithm, losses: _Quadratics) -> None:
        self._algorithm = algorithm
        self._losses = losses
        self.values: dict[Key, Array] = {"x": losses.x0}

    def execute(
        self, instruction: Instruction, samples: Iterator[Array], reads: Iterator[Array]
    ) -> None:
        """Set its targets. `samples` and `reads` yield what the run has drawn in this round."""
        inputs = [self._sum(terms) for terms in instruction.inputs]
        not_drawn = np.zeros(self._algorithm.n)

        match instruction.kind:
            case "mean":
                outputs = [v.mean(axis=0) for v in inputs]
            case "mix":
                outputs = [self._algorithm.reading.graph @ v for v in inputs]
            case "grad":
                outputs = [self._losses.curvatures * (x - self._losses.optima) for x in inputs]
            case "missed":
                delays = next(reads, not_drawn)
                outputs = [(delays > age)[:, None] * change for age, change in enumerate(inputs)]
            case "sample":
                is_drawn = next(samples, not_drawn)
                outputs = [is_drawn[:, None] * v for v in inputs]
            case _:  # a sum, or a compression, which this run leaves out
                outputs = inputs
        self.values.update(zip(instruction.targets, outputs, strict=True))

    def _sum(self, terms: Sequence[Term]) -> Array:
        total = np.zeros_like(self._losses.optima)
        for source, factor, power in terms:
            total += float(factor * self._algorithm.lr**power) * self.values[source]
        return total


def require_same_as_run(question: Question, step_size: float) -> None:
    """Raise NoProofError unless a run on unequal quadratics, without compression, is as read."""
    rule = question.rule
    n = question.n
    assert isinstance(rule, UserRule)
    size = min(rule.dimension, MAX_SIZE) if reads_dimension(rule, n, step_size) else SIZE
    rule = replace(rule, dimension=size)

    algorithm = read_algorithm(rule, n, step_size)
    rounds = chain(algorithm.reading.rounds, repeat(algorithm.reading.rounds[-1]))
    losses = _Quadratics(question, size)
    replay = _Replay(algorithm, losses)
    workload = Workload(
        n, losses.x0, ((size,),), losses.gradients, compresses=False, delays=losses.delay
    )
    results = islice(run_directly(rule, workload, step_size), ROUNDS)

    largest = 1.0
    earlier_samples = 0
    for number, (result, branches) in enumerate(zip(results, rounds, strict=False)):
        # Replay the round with the run's samples, delays and coins.
        log = result.logs[0]
        samples = iter(log.samples[earlier_samples:])
        earlier_samples = len(log.samples)
        reads = iter(losses.delays[number].values())
        taken = [branch for branch in branches if branch.coins == tuple(log.coins[number])]
        for instruction in taken[0].instructions if taken else ():
            replay.execute(instruction, samples, reads)

        models = replay.values["x"]
        largest = max(largest, abs(models).max())
        if not taken or not abs(result.models - models).max() <= TOLERANCE * largest:
            raise TraceDiffersError(
                f"the rule's trace differs from its run in round {number}, at lr = {step_size:g}"
            )
