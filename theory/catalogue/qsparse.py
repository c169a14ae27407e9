"""Convergence of Qsparse-local-SGD: local SGD with compressed updates and error feedback.

The per-step inequalities are those of `second_moment` plus the contraction of the compressor. The
trials use either the worst-case delta or the delta measured in the run.

Notation:
    H:      local steps per round of communication
    gam:    step size
    eta:    effective step size, gam / (1 - mom)
    mom:    momentum coefficient
    L:      smoothness constant
    sigma2: variance of a worker's stochastic gradient
    zeta2:  heterogeneity: bound on mean_i |grad f_i - grad f|^2
    G2:     bound on E|g|^2 for the stochastic gradients g
    lam:    1 - spectral gap of the mixing matrix W
    delta:  accuracy of the compressor C: E|C(x) - x|^2 <= (1 - delta) |x|^2
    tau:    gradient delay, in steps
    v:      the mean model minus the mean residual

Test problems: nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace

import sympy as sp

from theory.catalogue.error_feedback import contraction
from theory.catalogue.second_moment import bounded_entry  # the checks for bounded gradients
from theory.empirical.grids import RATE_KEPT, RATE_LONG, RATE_WIDE, Rates
from theory.empirical.trial import (
    COARSE,  # fault: top-1 replaces top-5
    FAR,  # problem options: heterogeneity dominates the noise
    FORGETS,  # fault: the residual is discarded
    LONGER,  # fault: 64 local steps instead of 4
    SHARED,  # fault: all workers draw the same noise
    TOO_FAR,  # fault: the step size exceeds the theorem's limit
    TWICE,  # fault: the residual is added twice
    Trial,  # a simulated run: theorem, problem, n, T, gam, problem options
    broken_by,  # [the trial, then one copy per fault]
)
from theory.proof.bounds import (
    BOUNDED,  # assumptions: smoothness, E|g|^2 <= G2, independent noise
    PHI,  # sqrt(1 - delta) / (1 - sqrt(1 - delta))
    ROUNDS,  # condition: H divides T
    Mechanisms,  # what is added to local SGD: momentum, gossip, error feedback, delay (`late`)
    bounded,  # the nonconvex proof for local SGD with bounded gradients
    leading,  # 2 (f(x_0) - f*) / (step T) + step L variance / n
    squares,  # squares(a): the average of (a + k)^2 over k < H
    tuned,  # the recommended step size and the bound that it gives
)
from theory.proof.derivation import Proof
from theory.proof.setting import (
    DISPLACEMENT,  # names for a round's local update and the gaps around its communication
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
RESIDUAL = H * PHI  # bound on the residual, in units of gam sqrt(G2)


def nonconvex(proof: Proof) -> sp.Expr:
    """Bound |x_i - v| by the drift of k local steps plus the mean residual."""
    return bounded(proof, Mechanisms(feedback=True), RESIDUAL)


BASU = Source(
    "Basu, Data, Karakus, Diggavi",
    2019,
    "Qsparse-local-SGD: distributed SGD with quantization, sparsification and local computations",
    "arXiv:1906.02367; here for any contractive compressor, by Minkowski's inequality",
)

PERTURBATION = gam**2 * G2 * squares(RESIDUAL)  # bound on the average of |x_i - v|^2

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
        bound=leading(gam) + L**2 * PERTURBATION,
        derive=nonconvex,
        # The iteration that the proof is about: SGD with H local steps and compression.
        setting=SGD.but("H", names=DISPLACEMENT, **TOP_K),
        # Bounds the mean squared distance from v at which gradients are computed.
        perturbation=PERTURBATION,
        tuned=tuned(squares(RESIDUAL)),
        # Special cases in which the bound equals, or follows from, that of the named theorem.
        limits=(
            Limit("pr-sgd", {delta: UNIT}),
            Limit("composition-G", {}, target={lam: ZERO, mom: ZERO, tau: ZERO}),
            Limit("bsp-nonconvex", {delta: UNIT, H: UNIT}, Kind.IMPLIED_BY),
        ),
    ),
)


# --- Per-step inequalities ---
# ENTRIES holds the checks that runs must pass, by theorem.

_LOCAL = bounded_entry("qsparse-local-sgd")

ENTRIES = {
    "qsparse-local-sgd": replace(_LOCAL, stages={**_LOCAL.stages, "contraction": contraction})
}


# --- Trials ---


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    top = Trial("qsparse-local-sgd", "nc", 4, 128, 0.01, FAR, H=4, compressor="topk", k=5)
    noisy = replace(top, options={"sigma2": 5.0})
    return [
        *broken_by(top, FORGETS, TWICE, SHARED, LONGER),
        *broken_by(top, TOO_FAR, gam=1.5)[1:],
        *broken_by(noisy, COARSE),
        replace(noisy, shown=True),  # shown: use the delta measured in the run, not the worst case
        replace(top, problem="pseudo_huber", options={"zeta2": 4.0}, compressor="sign", k=0, H=8),
    ]


# --- Rates ---

# For measuring convergence rates: (base trial, step counts T, worker counts n).
RATES: Rates = {
    "qsparse-local-sgd": (RATE_KEPT, (500, *RATE_LONG[:3]), RATE_WIDE[:4]),
}
