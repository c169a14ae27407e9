"""A rule's proved bounds and its worst problems, as plain data that can be sent to another rank."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.rules.checker.check import Bound
from mpiddl_extras.rules.checker.factors import exact
from mpiddl_extras.rules.checker.facts import HETEROGENEITY, NOISE, RADIUS, Assumptions
from mpiddl_extras.rules.commands.bounds.runs import rounds_of
from mpiddl_extras.rules.commands.bounds.setting import (
    BLOCKS,
    LONG_DELAY,
    LONG_DELAYS,
    MU,
    NONCONVEX,
    NONCONVEX_L,
    NONCONVEX_START,
    QUADRATIC_TERMS,
    STEP_SIZE,
    WORKERS,
    Block,
    L,
)
from mpiddl_extras.rules.prover import NoProofError
from mpiddl_extras.rules.prover.descent import search as descent
from mpiddl_extras.rules.prover.descent.theorem import DescentQuestion, ProvedBound
from mpiddl_extras.rules.prover.search import NOT_FOUND, least_bound, rate_and_floors, slower_rate
from mpiddl_extras.rules.prover.theorem import NumericBound, Question
from mpiddl_extras.rules.runtime.execution import UserRule
from mpiddl_extras.rules.worst_case.result import Quadratics, WorstCase
from mpiddl_extras.rules.worst_case.search import OTHER_DELAYS, find_worst_case

# Two more bounds follow the first part of a curve. Each has a share of the best decay per round,
# and is least after a share of the run.
EARLY_BOUNDS = ((0.95, 0.25), (0.6, 0.05))
# If a rule has no bias, all problems tie. This one has the largest bias for local steps and gossip.
UNEQUAL_CURVATURES = (MU, MU, MU, L)
UNEQUAL_SLOPES = (-1, -1, -1, 3)


@dataclass(frozen=True)
class Prediction:
    """The problems of a rule by block, and what is known about it by term.

    `proved` and `attained` are the rate and the floors. `nonconvex_bound` has one number for each
    number of rounds. If a proof is missing, there are no `bounds`, and `reason` says why.
    A stale rule repeats the `delays` of a block, or else draws them.
    """

    blocks: dict[str, Quadratics]
    attained: dict[str, float]
    proved: dict[str, float] = field(default_factory=dict)
    bounds: Sequence[Bound] = ()
    nonconvex_bound: Array = None
    reason: str = ""
    delays: dict[str, tuple[int, ...]] = field(default_factory=dict)

    def bound(self, blocks: Sequence[Block], rounds: Array) -> Array:
        """Return the least bound on the expected error of some blocks, after each of `rounds`."""
        values = _constants(blocks)
        return np.min([NumericBound.of(bound, values).at(rounds) for bound in self.bounds], axis=0)


def predict(rule: UserRule) -> Prediction:
    """Return the worst problems and the checked bounds of a rule."""
    worst = find_worst_case(rule, WORKERS, STEP_SIZE, MU, L)
    blocks = _blocks(worst)
    delays = _delays(worst, blocks)
    attained = {term: getattr(worst, term) for term in worst.quadratics if _is_exact(worst)}

    question = Question(rule, WORKERS, Assumptions(exact(L), exact(MU)))
    try:
        theorem = rate_and_floors(question, STEP_SIZE)
        nonconvex_bound = _nonconvex_bound(rule) if NONCONVEX in blocks else None
    except NoProofError as error:
        return Prediction(blocks, attained, reason=str(error), delays=delays)
    if theorem is None or theorem.rate is None or not theorem.bounds:
        return Prediction(blocks, attained, reason=NOT_FOUND, delays=delays)

    # The bounds with the least floors fall slowly, so add some for the early rounds.
    values = _constants([BLOCKS[name] for name in blocks if name in QUADRATIC_TERMS])
    bounds = [*theorem.bounds]
    for share_of_decay, share_of_run in EARLY_BOUNDS if values[RADIUS] else ():
        rate = slower_rate(theorem.rate, share_of_decay, digits=3)
        decay = rate ** (share_of_run * rounds_of(rule.name))
        if claim := least_bound(question, STEP_SIZE, rate, decay, values):
            bounds.append(question.check(claim))

    proved = {term: getattr(theorem, term) for term in QUADRATIC_TERMS}
    if nonconvex_bound is not None:
        proved[NONCONVEX] = float(nonconvex_bound[-1])
    return Prediction(blocks, attained, proved, bounds, nonconvex_bound, delays=delays)


def _nonconvex_bound(rule: UserRule) -> Array:
    """Return the bound for the nonconvex function after each round, or raise NoProofError."""
    assumptions = Assumptions(exact(NONCONVEX_L), exact(0), is_convex=False)
    question = DescentQuestion(rule, WORKERS, assumptions)
    claim = descent.least_bound(question, STEP_SIZE)
    if claim is None:
        raise NoProofError(f"{NOT_FOUND} for nonconvex losses")
    return ProvedBound(question, claim).at(
        lr=STEP_SIZE,
        rounds=np.arange(1, rounds_of(rule.name) + 1),
        sigma=0,
        zeta=np.sqrt(BLOCKS[NONCONVEX].zeta2),
        Delta=NONCONVEX_L * (1 - np.cos(NONCONVEX_START)),
    )


def _constants(blocks: Sequence[Block]) -> dict[str, float]:
    return {
        RADIUS: sum(block.R2 for block in blocks),
        NOISE: sum(block.sigma2 for block in blocks),
        HETEROGENEITY: sum(block.zeta2 for block in blocks),
    }


def _is_exact(worst: WorstCase) -> bool:
    """Return whether the search saw all that happens in a run on its problems."""
    return set(worst.not_searched) <= {OTHER_DELAYS}


def _delays(worst: WorstCase, blocks: Iterable[str]) -> dict[str, tuple[int, ...]]:
    """Return the worst delays by block. Where a term is 0, all tie, and random ones test more."""
    delays: dict[str, tuple[int, ...]] = {}
    for name in blocks:
        term = BLOCKS[name].term
        if name == LONG_DELAYS:
            delays[name] = (LONG_DELAY,)
        elif term in worst.delays and getattr(worst, term):
            delays[name] = worst.delays[term]
    return delays


def _blocks(worst: WorstCase) -> dict[str, Quadratics]:
    """Return the worst problems, with the size and the constants of their blocks."""
    slopes = np.divide(UNEQUAL_SLOPES, np.std(UNEQUAL_SLOPES))
    unequal = Quadratics(np.array(UNEQUAL_CURVATURES), slopes, np.ones(WORKERS))
    problems = {term: problem for term, problem in worst.quadratics.items() if getattr(worst, term)}
    problems[NONCONVEX] = unequal._replace(curvatures=np.zeros(WORKERS))  # the run adds the cosine

    # A quantizer mixes the parameters, so blocks would disturb each other.
    names = [*BLOCKS] if _is_exact(worst) else ["noise_floor"]
    blocks = {}
    for name in names:
        block = BLOCKS[name]
        problem = problems.get(block.term, unequal)
        if name == LONG_DELAYS:
            if not worst.delays:
                continue
            problem = problem._replace(curvatures=np.full(WORKERS, L))
        blocks[name] = Quadratics(
            curvatures=problem.curvatures,
            slopes=problem.slopes * np.sqrt(block.zeta2),
            variances=problem.variances * block.sigma2,
            dimension=block.parameters,
        )
    return blocks
