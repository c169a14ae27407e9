"""Axioms for unbiased compressors, whose error acts as additional noise.

Worker i compresses p_i, with the error q_i = C(p_i) - p_i; pbar is the mean of the p_i. `variance`
stands for E|C(p) - p|^2. Contractive compressors are in `theory.proof.axioms.workers`.
"""

from theory.common import choices
from theory.proof.axioms.base import Terms, axiom, side_condition
from theory.proof.evaluator import Evaluator
from theory.proof.forms import Form, Scalar, Vector, inner, norm2
from theory.proof.kinds import WITH_COMPRESSOR
from theory.proof.runs import mean, sq_norm
from theory.statement import Assumption, Status
from theory.symbols import n, omega
from theory.testbed.recursions.compressed import RANDOM_COMPRESSORS


@axiom(
    Status.SAMPLED,
    "E C(p) = p given p",
    Assumption.UNBIASED_COMPRESSION,
    equality=True,
    settings=WITH_COMPRESSOR,
)
def compression_orthogonal(fixed: Vector, error: Vector) -> Terms:
    """The compression error is orthogonal to any u fixed beforehand: E<u, C(p) - p> = 0."""
    return {"product": inner(fixed, error)}


def has_unbiased_errors(ev: Evaluator) -> bool:
    """Return whether the recorded compression errors have mean 0."""
    return ev.run.trial.compressor in RANDOM_COMPRESSORS or ev.equal(ev.run.compression_errors, 0)


@side_condition(
    compression_orthogonal,
    text="{error} is a compression error, and {fixed} is fixed before compression",
)
def _error_orthogonal(ev: Evaluator, fixed: Vector, error: Vector) -> bool:
    is_error = has_unbiased_errors(ev) and ev.is_part_of(error, ev.run.compression_errors)
    return is_error and ev.is_predictable(fixed, "compression")


@axiom(
    Status.SAMPLED, "assumption on omega", Assumption.UNBIASED_COMPRESSION, settings=WITH_COMPRESSOR
)
def compression_variance(inputs: Vector, variance: Scalar) -> Terms:
    """The relative compression variance is bounded: E|C(p) - p|^2 <= omega |p|^2."""
    return {"input": omega * norm2(inputs), "error": Form.of(variance, -1)}


@side_condition(compression_variance, text="{variance} is the variance of compressing {inputs}")
def _compression_variance(ev: Evaluator, inputs: Vector, variance: Scalar) -> bool:
    run = ev.run
    pairs = [(run.compressor_inputs, run.compression_errors)]
    if run.trial.masks == "shared":
        pairs.append((mean(run.compressor_inputs), mean(run.compression_errors)))
    return any(ev.equal(inputs, p) and ev.equal(variance, sq_norm(q)) for p, q in pairs)


@axiom(
    Status.SAMPLED,
    "compression errors are independent across workers",
    Assumption.INDEPENDENT_COMPRESSION,
    Assumption.UNBIASED_COMPRESSION,
    equality=True,
    settings=WITH_COMPRESSOR,
)
def independent_compression(error: Vector, variance: Scalar) -> Terms:
    """Independent errors average out: E|mean_i q_i|^2 = (1/n) (1/n) sum_i E|q_i|^2."""
    return {"mean": norm2(error.part("mean")), "workers": Form.of(variance, -1 / n)}


@side_condition(
    independent_compression,
    text="{error} is the mean of independent errors, and {variance} their variance",
)
def _independent_errors(ev: Evaluator, error: Vector, variance: Scalar) -> bool:
    q = ev.run.compression_errors
    independent = ev.run.trial.masks == choices.INDEPENDENT and has_unbiased_errors(ev)
    return independent and ev.equal(error.part("mean"), mean(q)) and ev.equal(variance, sq_norm(q))


@axiom(
    Status.SAMPLED,
    "C is linear and shared by all workers",
    Assumption.SHARED_MASK,
    equality=True,
    settings=WITH_COMPRESSOR,
)
def shared_mask(error: Vector, variance: Scalar) -> Terms:
    """A shared mask commutes with averaging: E|mean_i q_i|^2 = E|C(pbar) - pbar|^2."""
    return {"mean": norm2(error.part("mean")), "one": Form.of(variance, -1)}


@side_condition(shared_mask, text="{variance} is the variance of the mean error {error}")
def _shared_errors(ev: Evaluator, error: Vector, variance: Scalar) -> bool:
    return ev.equal(variance, sq_norm(ev(error.part("mean"))))
