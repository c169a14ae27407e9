"""Convergence of FedPAQ: local SGD with unbiased compression of the updates and no error feedback.

The per-step inequalities combine those of `second_moment` and `unbiased`. The compression error of
a round counts as additional noise in its last step.

Notation:
    n:      number of workers
    H:      local steps per round of communication
    gam:    step size
    L:      smoothness constant
    sigma2: variance of a worker's stochastic gradient
    zeta2:  heterogeneity: bound on mean_i |grad f_i - grad f|^2
    G2:     bound on E|g|^2 for the stochastic gradients g
    omega:  variance of the unbiased compressor C: E|C(x) - x|^2 <= omega |x|^2
    v:      the mean model
    q:      the compression error

Test problems: nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace

import sympy as sp

from theory.catalogue.second_moment import bounded_entry  # the checks for bounded gradients
from theory.catalogue.unbiased import (
    faithful,  # checks that the compressor is unbiased
    own,  # checks that averaging divides the compression variance by n
    quantized_descent,  # checks the descent lemma with compression noise
)
from theory.empirical.grids import RATE_LEVELS, RATE_SHORT, RATE_WIDE, Rates
from theory.empirical.inequalities import (
    Entry,  # a theorem's named checks (`stages`), the quantity it bounds, its step sizes
    heard,  # each step's mean decompressed gradient
)
from theory.empirical.trial import (
    BIASED,  # fault: top-k, which is biased, replaces random-k
    FAR,  # problem options: heterogeneity dominates the noise
    FEWER,  # fault: 2 entries are sent instead of 5
    LONGER,  # fault: 64 local steps instead of 4
    ONE_MASK,  # fault: all workers use the same random-k mask
    SHARED,  # fault: all workers draw the same noise
    TOO_FAR,  # fault: the step size exceeds the theorem's limit
    Trial,  # a simulated run: theorem, problem, n, T, gam, problem options
    broken_by,  # [the trial, then one copy per fault]
)
from theory.proof import lemmas
from theory.proof.bounds import (
    BOUNDED,  # assumptions: smoothness, E|g|^2 <= G2, independent noise
    ROUNDS,  # condition: H divides T
    Mechanisms,  # what is added to local SGD: momentum, gossip, error feedback, delay (`late`)
    bounded,  # the nonconvex proof for local SGD with bounded gradients
    displacement,  # a round's local update, and a bound on its norm
    leading,  # 2 (f(x_0) - f*) / (step T) + step L variance / n
    squares,  # squares(a): the average of (a + k)^2 over k < H
    steepness,  # the gradients g, and the inequality |g| <= sqrt(G2)
    tuned,  # the recommended step size and the bound that it gives
)
from theory.proof.derivation import Proof
from theory.proof.forms import (
    Claim,  # an inequality or equality in a proof
    Scalar,
    Vector,  # symbolic; `stack`: one per worker, the sum of its `mean` and `deviation`
)
from theory.proof.lemmas import (
    LOSS,  # the mean compression error over workers
    sq,  # squared norm
)
from theory.proof.setting import (
    DISPLACEMENT,  # names for a round's local update and the gaps around its communication
    SGD,
    UNBIASED,  # selects QSGD without error feedback
)
from theory.statement import Assumption, Kind, Measure, Source
from theory.symbols import symbol
from theory.theorem import Limit, Theorem

__all__ = ["ENTRIES", "RATES", "THEOREMS", "compressed_entry", "trials"]

n, H, gam, L = (symbol(x) for x in ("n", "H", "gam", "L"))
omega, sigma2, zeta2, G2 = (symbol(x) for x in ("omega", "sigma2", "zeta2", "G2"))

# --- Theorems and proofs ---


def _exchange(proof: Proof) -> Claim:
    """Bound the increase of f(v) in a round's communication by (L/2) E|mean q|^2.

    The linear term vanishes: q has zero mean given h, the gradient at v before communication.
    """
    h, variance = Vector.mean("h_H"), Scalar("Var q")
    # F_ROUND and F_LAST are f(v) - f* before and after the round's communication.
    claim = proof.axiom("descent", lemmas.F_ROUND, lemmas.F_LAST, h, LOSS)
    # drop_loss removes cross terms with the compression error, which has zero mean.
    claim = lemmas.drop_loss(proof, claim)
    # substitute(a, b, term) eliminates the term from inequality a by using b.
    # own_losses: averaging independent compression errors divides their variance by n.
    claim = proof.substitute(claim, proof.axiom("own_losses", LOSS, variance), sq(LOSS))
    g, g_bound = steepness(proof)
    d, d_bound = displacement(proof, gam * g, g_bound)
    # relative_loss: the compression variance is at most omega |input|^2.
    claim = proof.substitute(claim, proof.axiom("relative_loss", d, variance), variance)
    return proof.substitute(claim, proof.bounded(sq(d), d_bound**2, "within a round"), sq(d))


def nonconvex(proof: Proof) -> sp.Expr:
    """Follow the local SGD proof, adding compression noise to the mean model once per round."""
    return bounded(proof, Mechanisms(), exchange=_exchange(proof))


REISIZADEH = Source(
    "Reisizadeh, Mokhtari, Hassani, Jadbabaie, Pedarsani",
    2020,
    "FedPAQ: a communication-efficient federated learning method with periodic averaging and "
    "quantization",
    "arXiv:1909.13014; here for bounded gradients and heterogeneous data, with full participation",
)

CONSENSUS_ERROR = gam**2 * G2 * squares(sp.Integer(0))  # bound on the consensus error
VARIANCE = sigma2 + omega * H * G2

THEOREMS = (
    Theorem(
        name="fedpaq-nonconvex",
        source=REISIZADEH,
        measure=Measure.GRADSQ,
        statement="x_i <- x_i - gam g_i(x_i); every H steps all x_i <- s - mean_j C(s - x_j), "
        "where s is the model after the previous round. Common initial model. C is unbiased and "
        "independent across workers. The f_i may differ. v = mean x.",
        # FAITHFUL: the compressor is unbiased.
        # OWN_ERRORS: compression errors are independent across workers.
        assumes=BOUNDED | {Assumption.FAITHFUL, Assumption.OWN_ERRORS},
        conditions=(gam * L <= 1, ROUNDS),
        bound=leading(gam, VARIANCE) + L**2 * CONSENSUS_ERROR,
        derive=nonconvex,
        # The iteration that the proof is about: SGD with H local steps and compression.
        setting=SGD.but("H", names=DISPLACEMENT, **UNBIASED),
        # Bounds the mean squared distance from v at which gradients are computed.
        perturbation=CONSENSUS_ERROR,
        tuned=tuned(squares(sp.Integer(0)), noise=VARIANCE),
        # Special cases in which the bound equals, or follows from, that of the named theorem.
        limits=(
            Limit("pr-sgd", {omega: sp.Integer(0)}),
            Limit(
                "qsgd-nonconvex",
                {H: sp.Integer(1)},
                Kind.IMPLIED_BY,
                (gam * L * (1 + omega / n) <= 1, G2 >= sigma2 + zeta2),
            ),
        ),
        # Mutation tests alter each term of the proof; these changes leave the bound intact.
        # "descent#1.slope" is the term "slope" in the first use of the axiom `descent`.
        equivalent={
            f"descent#1.slope {kind}": "the compression error is orthogonal to the gradient"
            for kind in ("doubled", "dropped", "negated")
        },
    ),
)


# --- Per-step inequalities ---
# ENTRIES holds the checks that runs must pass, by theorem.

_COMPRESSION = {"descent": quantized_descent, "compression": own, "faithful": faithful}


def compressed_entry(theorem: str) -> Entry:
    """Return the inequalities for bounded gradients and unbiased compression of each exchange."""
    local = bounded_entry(theorem)
    # moves: the direction along which v must step.
    return replace(local, stages={**local.stages, **_COMPRESSION}, moves=heard)


ENTRIES = {"fedpaq-nonconvex": compressed_entry("fedpaq-nonconvex")}


# --- Trials ---


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    # k counts QSGD's quantization levels, or the entries that a sparsifier keeps.
    qsgd = Trial("fedpaq-nonconvex", "nc", 4, 128, 0.02, FAR, H=4, compressor="qsgd", k=1)
    qsgd = replace(qsgd, memory=0)  # memory=0: no error feedback
    randk = replace(qsgd, options={}, H=2, compressor="randk", k=5)
    return [
        *broken_by(qsgd, SHARED, LONGER),
        *broken_by(qsgd, TOO_FAR, gam=1.5)[1:],
        *broken_by(randk, FEWER, ONE_MASK),
        *broken_by(replace(randk, k=2), BIASED)[1:],
        replace(qsgd, problem="pseudo_huber", options={"zeta2": 4.0}, k=4, H=8),
    ]


# --- Rates ---

# For measuring convergence rates: (base trial, step counts T, worker counts n).
RATES: Rates = {
    "fedpaq-nonconvex": (RATE_LEVELS, RATE_SHORT, RATE_WIDE[:4]),
}
