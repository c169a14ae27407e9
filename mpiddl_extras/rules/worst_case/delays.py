"""The search for the periodic delays under which a stale rule's error grows fastest.

On a quadratic, each delay makes the mean of a round a matrix, and a sequence of delays their
product. A beam search extends the products with the largest norms. All workers and all stale reads
get the same delay, as far as their limits allow.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import inf, sqrt
from typing import NamedTuple

import numpy as np

from mpiddl_extras.rules.checker.reading import MAX_PROVED_DELAY
from mpiddl_extras.rules.runtime.recording import MAX_COINS, MAX_OPERATIONS, NotTraceable
from mpiddl_extras.rules.runtime.tracing import Cycle, Rule
from mpiddl_extras.rules.worst_case.bases import Basis, group_basis, mode_bases
from mpiddl_extras.rules.worst_case.rounds import MAX_GRAPH, MAX_STATE, LinearRule, RoundMatrices
from theory.curves.algorithm import Array

BEAM_ENTRIES = 4000  # in all products that are kept, so that a large state costs no more
BEAM_WIDTHS = 4, 100  # the least and the largest number of these products
ROUNDS_PER_DELAY = 5  # of the longest period that is tried; an oscillation takes about four
CLEAR_GAIN = 1 + 1e-6  # the ratio of growths below which the shorter period is kept
MAX_TRIALS = 24  # step sizes; ten or so give three digits


class Schedule(NamedTuple):
    """If the `delays` are repeated, the mean error changes by the factor `growth` per round."""

    growth: float
    delays: tuple[int, ...]


class DelayedRule:
    """A rule at one step size, whose delays are yet to be chosen; else NotTraceable.

    `limit` is the longest delay, or 0 if the rule has no stale read.
    """

    def __init__(self, rule: Rule, n: int, lr: float) -> None:
        self.rule = replace(rule, max_delay=MAX_PROVED_DELAY)
        self.n = n
        self.lr = lr
        cycle = self.rule.cycle(n, lr)
        if cycle is None:
            raise NotTraceable("the rule's rounds do not repeat")
        self.cycle = cycle

        branches = self.rule.unrolled(n, lr, cycle)[-1]
        operations = branches[0].program.operations  # all branches have the same reads
        limits = [len(step.option.sources) for step in operations if step.kind == "missed"]
        self.limit = max(limits, default=0)

    def with_delays(self, delays: tuple[int, ...]) -> LinearRule:
        """Return the rule if round t has the delay delays[t % len(delays)]."""
        cycle = Cycle(self.cycle.start, max(self.cycle.length, len(delays)))
        return LinearRule(replace(self.rule, fixed_delays=delays), self.n, self.lr, cycle)

    def worst_schedule(self, curvatures: Sequence[float]) -> Schedule:
        """Return the worst delays that are found if all workers have one of the `curvatures`.

        If the rule has a cycle of its own, each delay lasts for a whole cycle.
        """
        # With all delays as the branches of one round, their matrices have the same coordinates.
        choices = [self.with_delays((delay,)) for delay in range(self.limit + 1)]
        any_delay = self.with_delays((0,))
        for choice in choices[1:]:
            any_delay.add_branches(choice)
        longest = self._longest_period(choices[0])

        schedules = []
        for basis in _bases(any_delay):
            matrices = RoundMatrices(any_delay, basis)
            size = matrices.states.shape[1]
            for curvature in curvatures if size else ():
                branches = matrices.repeated(np.full(self.n, curvature))
                weighted = [branch.probability * branch.after[:, :size] for branch in branches]
                by_delay = np.reshape(weighted, (len(choices), -1, size, size)).sum(axis=1)
                schedules.append(_beam_search(by_delay, longest))
        growth, delays = max(schedules)

        start, length, _ = self.cycle
        by_round = np.roll(np.repeat(delays, length), start % length)
        return Schedule(growth ** (1 / length), tuple(by_round.tolist()))

    def _longest_period(self, rule: LinearRule) -> int:
        """Return how many cycles a period may have. The tracer must take it as one round."""
        operations = max(len(branch.program.operations) for branch in rule.repeated)
        coins = max(len(branch.coins) for branch in rule.repeated)
        longest = min(ROUNDS_PER_DELAY * (self.limit + 1), MAX_OPERATIONS // operations)
        return min(longest, MAX_COINS // coins) if coins else longest


@np.errstate(all="ignore")  # far too large a step overflows
def unstable_step(
    rule: Rule, n: int, stable: float, curvature: float
) -> tuple[float, tuple[int, ...]] | None:
    """Return the least step size above a `stable` one at which some delays diverge, and these.

    It has three digits. The result is None if none is found, or if the rule has no stale read.
    """
    found = None
    unstable = inf
    for _ in range(MAX_TRIALS):
        # Double the step size until one diverges, and then bisect on a logarithmic scale.
        step_size = float(f"{min(2 * stable, sqrt(stable * unstable)):.3g}")
        if not stable < step_size < unstable:
            break
        try:
            delayed = DelayedRule(rule, n, step_size)
            if not delayed.limit:
                break
            growth, delays = delayed.worst_schedule([curvature])
        except NotTraceable:
            break

        if growth > CLEAR_GAIN:
            unstable = step_size
            found = step_size, delays
        else:
            stable = step_size
    return found


def _bases(rule: LinearRule) -> list[Basis]:
    """Return bases for equal curvatures; on a graph, for its mean and its extreme modes."""
    if not rule.graphs:
        return [group_basis(np.zeros(rule.n, int))]
    if rule.n <= MAX_GRAPH:
        mean, *others = mode_bases([*rule.graphs.values()], modes_per_basis=1)
        bases = [mean, *others[:1], *others[1:][-1:]]
        if max(basis.size for basis in bases) * len(rule.names) <= MAX_STATE:
            return bases
    raise NotTraceable(f"{rule.n} workers on this graph are too many for this rule")


def _beam_search(matrices: Array, longest: int) -> Schedule:
    """Return the best of the `_candidates`, starting at its least delay."""
    best = Schedule(0, (len(matrices) - 1,))
    for sequences, products in _candidates(matrices, longest):
        if not np.isfinite(products).all():
            break
        # The growth per step of a repeated sequence is (spectral radius)^(1 / length).
        growths = abs(np.linalg.eigvals(products)).max(axis=1) ** (1 / sequences.shape[1])
        if growths.max() > best.growth * CLEAR_GAIN:
            best = Schedule(float(growths.max()), tuple(sequences[growths.argmax()].tolist()))

    rotations = [best.delays[first:] + best.delays[:first] for first in range(len(best.delays))]
    return best._replace(delays=min(rotations))


def _candidates(matrices: Array, longest: int) -> Iterator[tuple[Array, Array]]:
    """Yield for each length some sequences of delays, and the products of their `matrices`."""
    count, size, _ = matrices.shape
    width = np.clip(BEAM_ENTRIES // size**2, *BEAM_WIDTHS)
    sequences = np.arange(count)[:, None]
    products = matrices
    # The delays 0, 1, 2, ... are those of a worker that keeps one model as long as it may. They are
    # often the worst, but grow too late for the beam.
    sawtooth = np.arange(longest).clip(max=count - 1)
    of_sawtooth = np.eye(size)
    for length in range(1, longest + 1):
        of_sawtooth = matrices[sawtooth[length - 1]] @ of_sawtooth
        yield sawtooth[None, :length], of_sawtooth[None]
        yield sequences, products

        # Extend each product by each delay, and keep those with the largest norms.
        extended = (matrices @ products[:, None]).reshape(-1, size, size)
        kept = np.argsort(-np.linalg.norm(extended, axis=(1, 2)), kind="stable")[:width]
        sequences = np.column_stack([sequences[kept // count], kept % count])
        products = extended[kept]
