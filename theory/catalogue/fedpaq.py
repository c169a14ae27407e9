"""FedPAQ: local SGD with unbiased compression of the updates and no error feedback.

The per-step inequalities combine those of `second_moment` and `unbiased`. The compression error of
a round counts as additional noise in its last step.

Notation gam step size | sigma2 gradient variance | zeta2 heterogeneity | G2 bound on E|g|^2 |
         omega relative variance of an unbiased compressor

Test problems: nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace

import sympy as sp

from theory.catalogue.second_moment import bounded_entry
from theory.catalogue.unbiased import faithful, own, quantized_descent
from theory.empirical.grids import RATE_LEVELS, RATE_SHORT, RATE_WIDE, Rates
from theory.empirical.inequalities import Entry, heard
from theory.empirical.trial import (
    BIASED,
    FAR,
    FEWER,
    LONGER,
    ONE_MASK,
    SHARED,
    TOO_FAR,
    Trial,
    broken_by,
)
from theory.proof import lemmas
from theory.proof.bounds import (
    BOUNDED,
    ROUNDS,
    Mechanisms,
    bounded,
    displacement,
    leading,
    squares,
    steepness,
    tuned,
)
from theory.proof.derivation import Proof
from theory.proof.forms import Claim, Scalar, Vector
from theory.proof.lemmas import LOSS, sq
from theory.proof.setting import (
    DISPLACEMENT,
    SGD,
    UNBIASED,
)
from theory.statement import Assumption, Kind, Measure, Source
from theory.symbols import symbol
from theory.theorem import Limit, Theorem

__all__ = ["ENTRIES", "RATES", "THEOREMS", "compressed_entry", "trials"]

n, H, gam, L = (symbol(x) for x in ("n", "H", "gam", "L"))
omega, sigma2, zeta2, G2 = (symbol(x) for x in ("omega", "sigma2", "zeta2", "G2"))

# --- Theorems and proofs ---


def _exchange(proof: Proof) -> Claim:
    """F'' <= F_H + (L/2) E|mean q|^2, since the compression error q is orthogonal to h."""
    h, variance = Vector.mean("h_H"), Scalar("Var q")
    claim = proof.axiom("descent", lemmas.F_ROUND, lemmas.F_LAST, h, LOSS)
    claim = lemmas.drop_loss(proof, claim)
    claim = proof.substitute(claim, proof.axiom("own_losses", LOSS, variance), sq(LOSS))
    g, g_bound = steepness(proof)  # |g| <= sqrt(G2)
    d, d_bound = displacement(proof, gam * g, g_bound)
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

APART = gam**2 * G2 * squares(sp.Integer(0))  # bound on the consensus error
NOISE = sigma2 + omega * H * G2

THEOREMS = (
    Theorem(
        name="fedpaq-nonconvex",
        source=REISIZADEH,
        measure=Measure.GRADSQ,
        statement="x_i <- x_i - gam g_i(x_i); every H steps all x_i <- s - mean_j C(s - x_j), "
        "where s is the model after the previous round. Common initial model. C is unbiased and "
        "independent across workers. The f_i may differ. v = mean x.",
        assumes=BOUNDED | {Assumption.FAITHFUL, Assumption.OWN_ERRORS},
        conditions=(gam * L <= 1, ROUNDS),
        bound=leading(gam, NOISE) + L**2 * APART,
        derive=nonconvex,
        setting=SGD.but("H", names=DISPLACEMENT, **UNBIASED),
        perturbation=APART,
        tuned=tuned(squares(sp.Integer(0)), noise=NOISE),
        limits=(
            Limit("pr-sgd", {omega: sp.Integer(0)}),
            Limit(
                "qsgd-nonconvex",
                {H: sp.Integer(1)},
                Kind.IMPLIED_BY,
                (gam * L * (1 + omega / n) <= 1, G2 >= sigma2 + zeta2),
            ),
        ),
        equivalent={
            f"descent#1.slope {kind}": "the compression error is orthogonal to the gradient"
            for kind in ("doubled", "dropped", "negated")
        },
    ),
)


# --- Per-step inequalities ---

_COMPRESSION = {"descent": quantized_descent, "compression": own, "faithful": faithful}


def compressed_entry(theorem: str) -> Entry:
    """Return the inequalities for bounded gradients and unbiased compression of each exchange."""
    local = bounded_entry(theorem)
    # heard: each step's mean decompressed gradient
    return replace(local, stages={**local.stages, **_COMPRESSION}, moves=heard)


ENTRIES = {"fedpaq-nonconvex": compressed_entry("fedpaq-nonconvex")}


# --- Trials ---


def trials() -> list[Trial]:
    """Return the trials, each followed by its negative controls."""
    levels = Trial("fedpaq-nonconvex", "nc", 4, 128, 0.02, FAR, H=4, compressor="qsgd", k=1)
    levels = replace(levels, memory=0)
    mask = replace(levels, options={}, H=2, compressor="randk", k=5)
    return [
        *broken_by(levels, SHARED, LONGER),
        *broken_by(levels, TOO_FAR, gam=1.5)[1:],
        *broken_by(mask, FEWER, ONE_MASK),
        *broken_by(replace(mask, k=2), BIASED)[1:],
        replace(levels, problem="pseudo_huber", options={"zeta2": 4.0}, k=4, H=8),
    ]


# --- Rates ---

RATES: Rates = {
    "fedpaq-nonconvex": (RATE_LEVELS, RATE_SHORT, RATE_WIDE[:4]),
}
