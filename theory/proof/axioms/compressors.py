"""Axioms for unbiased compressors, whose error acts as additional noise.

Worker i compresses p_i, with the error q_i = C(p_i) - p_i; pbar is the mean of the p_i. `variance`
stands for E|C(p) - p|^2. Contractive compressors are in `theory.proof.axioms.workers`.

Each axiom returns terms whose sum is >= 0, or = 0 with `equality`; see `theory.proof.axioms`.
"""

from theory.proof.axioms.base import Terms, axiom
from theory.proof.forms import Form, Scalar, Vector, inner, norm2
from theory.proof.kinds import WITH_COMPRESSOR
from theory.statement import Assumption, Status
from theory.symbols import n, omega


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


@axiom(
    Status.SAMPLED, "assumption on omega", Assumption.UNBIASED_COMPRESSION, settings=WITH_COMPRESSOR
)
def compression_variance(inputs: Vector, variance: Scalar) -> Terms:
    """The relative compression variance is bounded: E|C(p) - p|^2 <= omega |p|^2."""
    return {"input": omega * norm2(inputs), "error": Form.of(variance, -1)}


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
