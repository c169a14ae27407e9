"""Axioms for the stability of linear recursions.

For a quadratic f the iteration decouples along the eigenvectors of the Hessian. Each component
follows a recursion with constant coefficients, so it is a sum of modes z^t, where z is a root of
the characteristic polynomial.

Each axiom returns terms whose sum is >= 0, or = 0 with `equality`; see `theory.proof.axioms`.
"""

from theory.proof.axioms.base import Terms, axiom
from theory.proof.forms import ONE, Form, Scalar
from theory.proof.kinds import SettingKind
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


@axiom(
    Status.SAMPLED,
    "decomposition into eigenmodes",
    Assumption.QUADRATIC,
    settings={SettingKind.SYNCHRONOUS},
)
def stable_roots(growth: Scalar) -> Terms:
    """If all roots are inside the unit circle, then limsup |x_t|^(1/t) <= 1."""
    return {"one": Form.of(ONE), "growth": Form.of(growth, -1)}
