"""Axioms for gradients sampled uniformly from a finite sum f = (1/m) sum_j f_j.

If u and v depend on the sample j, <u, v> is the mean over samples. `sigma2_star` prints as ss.
"""

from theory.proof.axioms.base import Terms, argument_is, axiom, side_condition
from theory.proof.evaluator import Evaluator
from theory.proof.forms import ONE, Form, Scalar, Vector, norm2
from theory.proof.kinds import WITH_GRADIENTS, WITHOUT_WEIGHTS
from theory.proof.runs import sq_norm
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


@side_condition(
    sampling_variance,
    text="{gradients} is the sampled gradient, {exact} its mean and {total} its variance",
)
def _sampling_variance(ev: Evaluator, gradients: Vector, exact: Vector, total: Scalar) -> bool:
    is_variance = ev.equal(total, sq_norm(ev.run.noise))
    return ev.equal(gradients, ev.run.g_sampled) and ev.equal(exact, ev.run.g_exact) and is_variance


@axiom(Status.SAMPLED, GOWER, Assumption.SMOOTH_LOSSES, settings=WITHOUT_WEIGHTS)
def expected_smoothness(gap: Scalar, gradient_change: Vector) -> Terms:
    """(1/m) sum_j |grad f_j(x) - grad f_j(x*)|^2 <= 2 Lmax (f(x) - f*)."""
    return {"gap": Form.of(gap, 2 * Lmax), "gradients": -norm2(gradient_change)}


@side_condition(
    expected_smoothness, text="{change} is the change of grad f_j from x* to the point of {gap}"
)
def _sampled_from_minimum(ev: Evaluator, gap: Scalar, change: Vector) -> bool:
    run = ev.run
    y = ev.run.query
    if not (ev.is_shared(y) or ev.equal(run.g_exact, run.gradient(y))):
        return False  # different f_i at different points do not average to f
    return ev.equal(ev.point(gap), y) and ev.equal(
        change, run.g_sampled - run.sample_grads(run.x_star)
    )


@axiom(Status.ASSUMED, "definition of ss", Assumption.NOISE_AT_MINIMUM, settings=WITHOUT_WEIGHTS)
def noise_at_minimum(gradients: Vector) -> Terms:
    """(1/m) sum_j |grad f_j(x*)|^2 <= ss."""
    return {sigma2_star.name: Form.of(ONE, sigma2_star), "gradients": -norm2(gradients)}


argument_is(
    noise_at_minimum, text="grad f_j(x*)", value=lambda ev: ev.run.sample_grads(ev.run.x_star)
)
