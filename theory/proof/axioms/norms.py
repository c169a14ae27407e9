"""Norm bounds for gradients, delays and stacks (one vector per worker)."""

from theory.proof.axioms.base import Terms, argument_is, axiom, side_condition
from theory.proof.evaluator import Evaluator
from theory.proof.forms import ONE, Form, Scalar, Vector, norm2
from theory.proof.kinds import GENERAL, WHOLE_OBJECTIVE, WITH_GRADIENTS
from theory.statement import Assumption, Status
from theory.symbols import G2, tau


@axiom(Status.ASSUMED, "assumption on G2", Assumption.SECOND_MOMENT, settings=WHOLE_OBJECTIVE)
def second_moment(gradients: Vector) -> Terms:
    """Stochastic gradients have a bounded second moment: (1/n) sum_i E|g_i|^2 <= G2."""
    return {"G2": Form.of(ONE, G2), "gradients": -norm2(gradients)}


argument_is(second_moment, text="the stochastic gradient", value=lambda ev: ev.run.g_sampled)


@axiom(Status.ASSUMED, "assumption on tau", Assumption.BOUNDED_DELAY, settings=WITH_GRADIENTS)
def bounded_delay(delay: Scalar) -> Terms:
    """Gradients are delayed by at most tau steps."""
    return {"tau": Form.of(ONE, tau), "delay": Form.of(delay, -1)}


@side_condition(bounded_delay, text="{delay} is the step's delay or the largest one")
def _bounded_delay(ev: Evaluator, delay: Scalar) -> bool:
    delays = ev.run.delays
    return any(ev.equal(delay, ev.run.scalar(x)) for x in (delays, delays.max()))


@axiom(Status.SAMPLED, "mean and deviation are orthogonal", settings=GENERAL)
def projection(stack: Vector, part: Vector) -> Terms:
    """The norm of a stack bounds the norms of its mean and of its deviation from the mean."""
    return {"whole": norm2(stack), "part": -norm2(part)}


@side_condition(projection, text="{part} is the mean or the deviation of {whole}")
def _projection(ev: Evaluator, whole: Vector, part: Vector) -> bool:
    return ev.is_part_of(part, whole)
