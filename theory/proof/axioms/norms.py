"""Norm bounds for gradients, stacks (one vector per worker) and time-varying mixing.

Each axiom returns terms whose sum is >= 0, or = 0 with `equality`; see `theory.proof.axioms`.
"""

from theory.proof.axioms.base import Terms, axiom
from theory.proof.forms import ONE, Form, Norm, Scalar, Vector, norm2
from theory.proof.kinds import GENERAL, IN_LOCKSTEP, WHOLE_OBJECTIVE, WITH_GRADIENTS
from theory.statement import Assumption, Status
from theory.symbols import G2, tau


@axiom(Status.ASSUMED, "assumption on G2", Assumption.SECOND_MOMENT, settings=WHOLE_OBJECTIVE)
def second_moment(gradients: Vector) -> Terms:
    """Stochastic gradients have a bounded second moment: (1/n) sum_i E|g_i|^2 <= G2."""
    return {"G2": Form.of(ONE, G2), "gradients": -norm2(gradients)}


@axiom(Status.ASSUMED, "assumption on tau", Assumption.BOUNDED_DELAY, settings=WITH_GRADIENTS)
def bounded_delay(delay: Scalar) -> Terms:
    """Gradients are delayed by at most tau steps."""
    return {"tau": Form.of(ONE, tau), "delay": Form.of(delay, -1)}


@axiom(Status.SAMPLED, "mean and deviation are orthogonal", settings=GENERAL)
def projection(stack: Vector, part: Vector) -> Terms:
    """The norm of a stack bounds the norms of its mean and of its deviation from the mean."""
    return {"whole": norm2(stack), "part": -norm2(part)}


@axiom(
    Status.SAMPLED,
    "Birkhoff-von Neumann theorem",
    Assumption.FINITE_TIME_CONSENSUS,
    settings=GENERAL,
)
def nonexpansive_deviation(before: Vector, after: Vector) -> Terms:
    """A doubly stochastic W is non-expansive on deviations: |W u| <= |u|."""
    return {"before": norm2(before), "after": -norm2(after)}


@axiom(
    Status.SAMPLED,
    "identity `one_peer_exponential`",
    Assumption.FINITE_TIME_CONSENSUS,
    equality=True,
    settings=IN_LOCKSTEP,
)
def finite_time_consensus(remainder: Vector) -> Terms:
    """Any m consecutive mixing steps reduce the initial deviation to zero."""
    (base,) = remainder.terms
    return {"left": Form.of(Norm(base))}
