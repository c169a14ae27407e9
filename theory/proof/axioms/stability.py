"""Axioms for the stability of linear recursions.

For a quadratic f the iteration decouples along the eigenvectors of the Hessian. Each component
follows a recursion with constant coefficients, so it is a sum of modes z^t, where z is a root of
the characteristic polynomial.
"""

import sympy as sp

from theory.proof.axioms.base import Terms, axiom, side_condition
from theory.proof.evaluator import Evaluator
from theory.proof.forms import ONE, Form, Scalar
from theory.proof.kinds import SettingKind
from theory.proof.runs import next_step
from theory.statement import Assumption, Status


@axiom(
    Status.SAMPLED,
    "roots depend continuously on the coefficients",
    equality=True,
    settings={SettingKind.SYNCHRONOUS},
)
def constant_root_count(before: Scalar, after: Scalar) -> Terms:
    """The number of roots inside the unit circle is constant while no root lies on it."""
    return {"before": Form.of(before), "after": Form.of(after, -1)}


def _is_stable(ev: Evaluator, recursion: str) -> bool:
    """Return whether the theorem's conditions imply the recursion's conditions of stability."""
    needed = ev.facts.stability_conditions.get(recursion, (sp.false,))
    return all(map(ev.facts.domain.implies, needed))


def _is_delayed_descent(ev: Evaluator) -> bool:
    """Return whether x_{t+1} = x_t - gam grad f(x_{t - tau}), at a stable step size."""
    run = ev.run
    follows = ev.equal(
        next_step(run.virtual), run.virtual - run.lr * run.gradient(run.at_read(run.virtual))
    )
    return follows and "tau" in ev.setting.parameters and _is_stable(ev, "delay")


@side_condition(
    constant_root_count, text="gam is below the first step size with a root on the circle"
)
def _no_crossing(ev: Evaluator, before: Scalar, after: Scalar) -> bool:
    return _is_delayed_descent(ev) and ev.equal(before, after)


@axiom(
    Status.SAMPLED,
    "decomposition into eigenmodes",
    Assumption.QUADRATIC,
    settings={SettingKind.SYNCHRONOUS},
)
def stable_roots(growth: Scalar) -> Terms:
    """If all roots are inside the unit circle, then limsup |x_t|^(1/t) <= 1."""
    return {"one": Form.of(ONE), "growth": Form.of(growth, -1)}


@side_condition(
    stable_roots, text="the recursion is delayed gradient descent, below its stability limit"
)
def _stable_delay(ev: Evaluator, growth: Scalar) -> bool:
    return _is_delayed_descent(ev) and ev.equal(growth, ev.run.values["growth"])


@axiom(
    Status.SAMPLED,
    "decomposition into eigenmodes",
    Assumption.QUADRATIC,
    Assumption.LINEAR_HETEROGENEITY,
    Assumption.SYMMETRIC_MIXING,
    settings={SettingKind.SYNCHRONOUS},
)
def d2_stable_modes(growth: Scalar) -> Terms:
    """If the modes of every eigenvalue of W are stable, the growth factor is at most 1."""
    return {"one": Form.of(ONE), "growth": Form.of(growth, -1)}


@side_condition(
    d2_stable_modes, text="the recursion is D2, and the conditions keep its roots inside the circle"
)
def _stable_d2(ev: Evaluator, growth: Scalar) -> bool:
    """D2 is x_{t+2} = W (2 x_{t+1} - x_t - gam (g_{t+1} - g_t))."""
    run = ev.run
    unmixed = 2 * next_step(run.x) - run.x - run.lr * (next_step(run.g_exact) - run.g_exact)
    follows = ev.equal(next_step(run.x, 2), run.mix(unmixed))
    return follows and _is_stable(ev, "d2") and ev.equal(growth, run.values["growth"])
