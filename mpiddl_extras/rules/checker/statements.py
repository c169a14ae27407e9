"""The three inequalities of a Lyapunov function V on strongly convex losses.

    start    V(first state)          <= constants
    step     E V(next state)         <= rate V(state) + constants
    end      mean_i |x_i - x*|²      <= V(state) + constants

Each has its own unknowns. `lyapunov` says what the terms of V are.

Call their constants a, b and b'. They are multiples of R², sigma² and zeta². Together, the
inequalities bound the error after t rounds by rate^t a + b / (1 - rate) + b'.
"""

from typing import NamedTuple

from mpiddl_extras.rules.checker.algorithm import Algorithm
from mpiddl_extras.rules.checker.facts import RADIUS, AroundOptimum, Assumptions, Fact
from mpiddl_extras.rules.checker.forms import MEAN, Product, QuadraticForm, square
from mpiddl_extras.rules.checker.lyapunov import Template, expectation


class Statement(NamedTuple):
    """A combination of the forms `larger` is at least one of `smaller`, less constants.

    The `orthogonal` products are zero, with every power of G = I - W.
    """

    larger: list[QuadraticForm]
    smaller: list[QuadraticForm]
    facts: list[Fact]
    orthogonal: list[Product]


class Statements(NamedTuple):
    """What holds before the first round, from one round to the next, and after any round."""

    start: Statement
    step: Statement
    end: Statement


def contraction(algorithm: Algorithm, assumptions: Assumptions, template: Template) -> Statements:
    """Return the inequalities of the module's docstring."""
    known = AroundOptimum(assumptions, algorithm.n)
    x0 = known.new([MEAN])
    first = template.terms(algorithm, algorithm.start(x0), known)
    facts = [*known.facts(), Fact(-square(x0), RADIUS)]
    start = Statement(larger=[], smaller=first, facts=facts, orthogonal=[])

    known = AroundOptimum(assumptions, algorithm.n)
    state = template.any_state(known)
    now = template.terms(algorithm, state, known)
    end = Statement(larger=now, smaller=[square(state["x"])], facts=known.facts(), orthogonal=[])

    # Running the round adds unknowns and facts to `known`, so `end` had to be built first.
    outcomes = []
    for branch in algorithm.branches:
        next_state = algorithm.run(branch, state, known.answer)
        outcomes.append(template.terms(algorithm, next_state, known))
    later = expectation(algorithm, outcomes)
    step = Statement(larger=now, smaller=later, facts=known.facts(), orthogonal=known.orthogonal)
    return Statements(start, step, end)
