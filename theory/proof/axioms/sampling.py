"""Axioms for gradients sampled uniformly from a finite sum f = (1/m) sum_j f_j.

If u and v depend on the sample j, <u, v> is the mean over samples. `sigma2_star` prints as ss.

Each axiom returns terms whose sum is >= 0, or = 0 with `equality`; see `theory.proof.axioms`.
"""

from theory.proof.axioms.base import Terms, axiom
from theory.proof.forms import ONE, Form, Scalar, Vector, norm2
from theory.proof.kinds import WITH_GRADIENTS, WITHOUT_WEIGHTS
from theory.statement import Assumption, Status
from theory.symbols import Lmax, sigma2_star

GOWER = "Gower et al. 2019, SGD: general analysis and improved rates, section 3"


@axiom(
    Status.SAMPLED,
    "mean and deviation are orthogonal",
    Assumption.UNIFORM_SAMPLES,
    equality=True,
    settings=WITH_GRADIENTS,
)
def sampling_variance(gradients: Vector, mean: Vector, variance: Scalar) -> Terms:
    """(1/n) sum_i E|xi_i|^2 = (1/m) sum_j |grad f_j(x)|^2 - |grad f(x)|^2."""
    return {"total": Form.of(variance, -1), "gradients": norm2(gradients), "mean": -norm2(mean)}


@axiom(Status.SAMPLED, GOWER, Assumption.SMOOTH_LOSSES, settings=WITHOUT_WEIGHTS)
def expected_smoothness(gap: Scalar, gradient_change: Vector) -> Terms:
    """(1/m) sum_j |grad f_j(x) - grad f_j(x*)|^2 <= 2 Lmax (f(x) - f*)."""
    return {"gap": Form.of(gap, 2 * Lmax), "gradients": -norm2(gradient_change)}


@axiom(Status.ASSUMED, "definition of ss", Assumption.NOISE_AT_MINIMUM, settings=WITHOUT_WEIGHTS)
def noise_at_minimum(gradients: Vector) -> Terms:
    """(1/m) sum_j |grad f_j(x*)|^2 <= ss."""
    return {sigma2_star.name: Form.of(ONE, sigma2_star), "gradients": -norm2(gradients)}
