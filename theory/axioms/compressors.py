"""Axioms for unbiased compressors, whose error acts as additional noise.

In this module `loss` is the compression error q_i = C(p_i) - p_i of worker i, `lost` its second
moment and `said` the input p. Contractive compressors are in `theory.axioms.workers`.

Proofs use these facts without deriving them; SAMPLED ones are tested on random instances. Each
returns labelled `Terms` and asserts that their sum is >= 0, or = 0 with `equality`. `Form.of(a, c)`
is the term c * a.

Notation:
    n:     number of workers
    omega: variance of the unbiased compressor C: E|C(x) - x|^2 <= omega |x|^2
    known: a vector fixed before compression
    pbar:  the mean of p over workers
"""

from __future__ import annotations

from theory.axioms.base import Terms, axiom
from theory.proof.forms import Form, Scalar, Vector, inner
from theory.statement import Assumption, Status
from theory.symbols import symbol

n, omega = symbol("n"), symbol("omega")


# FAITHFUL: the compressor is unbiased.
@axiom(Status.SAMPLED, "E C(p) = p given p", Assumption.FAITHFUL, equality=True)
def loss_orthogonal(known: Vector, loss: Vector) -> Terms:
    """The compression error is orthogonal to any u fixed beforehand: E<u, C(p) - p> = 0."""
    return {"product": inner(known, loss)}


@axiom(Status.SAMPLED, "assumption on omega", Assumption.FAITHFUL)
def relative_loss(said: Vector, lost: Scalar) -> Terms:
    """The relative compression variance is bounded: E|C(p) - p|^2 <= omega |p|^2."""
    return {"said": omega * inner(said, said), "lost": Form.of(lost, -1)}


@axiom(
    Status.SAMPLED,
    "compression errors are independent across workers",
    Assumption.OWN_ERRORS,  # compression errors are independent across workers
    equality=True,
)
def own_losses(loss: Vector, lost: Scalar) -> Terms:
    """Independent errors average out: E|mean_i q_i|^2 = (1/n) (1/n) sum_i E|q_i|^2."""
    mean = loss.part("mean")
    return {"mean": inner(mean, mean), "workers": Form.of(lost, -1 / n)}


@axiom(Status.SAMPLED, "C is linear and shared by all workers", Assumption.ONE_MASK, equality=True)
def one_mask(loss: Vector, lost: Scalar) -> Terms:
    """A shared mask commutes with averaging: E|mean_i q_i|^2 = E|C(pbar) - pbar|^2."""
    mean = loss.part("mean")
    return {"mean": inner(mean, mean), "one": Form.of(lost, -1)}
