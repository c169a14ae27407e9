"""Qsparse-local-SGD: local SGD with compressed updates and error feedback.

The per-step inequalities are those of `second_moment` plus the contraction of the compressor. The
trials use either the worst-case delta or the delta measured in the run.

Notation gam step size | mom momentum | sigma2 gradient variance | zeta2 heterogeneity |
         G2 bound on E|g|^2 | lam = 1 - spectral gap

Test problems: nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace

import sympy as sp

from theory.catalogue.error_feedback import contraction
from theory.catalogue.second_moment import bounded_entry
from theory.empirical.grids import RATE_KEPT, RATE_LONG, RATE_WIDE, Rates
from theory.empirical.trial import (
    COARSE,
    FAR,
    FORGETS,
    LONGER,
    SHARED,
    TOO_FAR,
    TWICE,
    Trial,
    broken_by,
)
from theory.proof.bounds import BOUNDED, PHI, ROUNDS, Mechanisms, bounded, leading, squares, tuned
from theory.proof.derivation import Proof
from theory.proof.setting import (
    DISPLACEMENT,
    SGD,
    TOP_K,
)
from theory.statement import Assumption, Kind, Measure, Source
from theory.symbols import symbol
from theory.theorem import Limit, Theorem

__all__ = ["ENTRIES", "RATES", "THEOREMS", "trials"]

H, gam, L, G2, eta = (symbol(x) for x in ("H", "gam", "L", "G2", "eta"))
delta, lam, mom, tau = (symbol(x) for x in ("delta", "lam", "mom", "tau"))

# --- Theorems and proofs ---

ZERO, UNIT = sp.Integer(0), sp.Integer(1)
KEPT = H * PHI  # bound on the residual, in units of gam sqrt(G2)


def nonconvex(proof: Proof) -> sp.Expr:
    """Bound |x_i - v| by the drift of k local steps plus the mean residual."""
    return bounded(proof, Mechanisms(feedback=True), KEPT)


BASU = Source(
    "Basu, Data, Karakus, Diggavi",
    2019,
    "Qsparse-local-SGD: distributed SGD with quantization, sparsification and local computations",
    "arXiv:1906.02367; here for any contractive compressor, by Minkowski's inequality",
)

APART = gam**2 * G2 * squares(KEPT)  # bound on the average of |x_i - v|^2

THEOREMS = (
    Theorem(
        name="qsparse-local-sgd",
        source=BASU,
        measure=Measure.GRADSQ,
        statement="x_i <- x_i - gam g_i(x_i); every H steps p_i = s - x_i + e_i, all x_i <- s - "
        "mean_j C(p_j), e_i <- p_i - C(p_i), where s is the model after the previous round. "
        "Common initial model, e_i = 0. The f_i may differ. v = mean x - mean e.",
        assumes=BOUNDED | {Assumption.CONTRACTION},
        conditions=(gam * L <= 1, ROUNDS),
        bound=leading(gam) + L**2 * APART,
        derive=nonconvex,
        setting=SGD.but("H", names=DISPLACEMENT, **TOP_K),
        perturbation=APART,
        tuned=tuned(squares(KEPT)),
        limits=(
            Limit("pr-sgd", {delta: UNIT}),
            Limit("composition-G", {}, target={lam: ZERO, mom: ZERO, tau: ZERO}),
            Limit("bsp-nonconvex", {delta: UNIT, H: UNIT}, Kind.IMPLIED_BY),
        ),
    ),
)


# --- Per-step inequalities ---

_LOCAL = bounded_entry("qsparse-local-sgd")

ENTRIES = {
    "qsparse-local-sgd": replace(_LOCAL, stages={**_LOCAL.stages, "contraction": contraction})
}


# --- Trials ---


def trials() -> list[Trial]:
    """Return the trials, each followed by its negative controls."""
    top = Trial("qsparse-local-sgd", "nc", 4, 128, 0.01, FAR, H=4, compressor="topk", k=5)
    noisy = replace(top, options={"sigma2": 5.0})
    return [
        *broken_by(top, FORGETS, TWICE, SHARED, LONGER),
        *broken_by(top, TOO_FAR, gam=1.5)[1:],
        *broken_by(noisy, COARSE),
        replace(noisy, shown=True),
        replace(top, problem="pseudo_huber", options={"zeta2": 4.0}, compressor="sign", k=0, H=8),
    ]


# --- Rates ---

RATES: Rates = {
    "qsparse-local-sgd": (RATE_KEPT, (500, *RATE_LONG[:3]), RATE_WIDE[:4]),
}
