"""Convergence of Qsparse-local-SGD: local SGD with compressed updates and error feedback.

The per-step inequalities are those of `second_moment` plus the contraction of the compressor. The
trials use either the worst-case delta or the delta measured in the run.

`theory.catalogue` explains the common notation and the parts of this file.
"""

from dataclasses import replace

import sympy as sp

from theory.catalogue.error_feedback import contraction
from theory.catalogue.second_moment import bounded_gradient_checks
from theory.catalogue.shared import bounds, faults
from theory.catalogue.shared.bounds import UNIT, ZERO, Mechanisms
from theory.catalogue.shared.grids import N_GRID, SLOPE_LOCAL_TOPK, T_GRID, SlopeGrids
from theory.common.choices import NONCONVEX, SCALED_SIGN
from theory.proof.derivation import Proof
from theory.proof.setting import LOCAL_UPDATE_NOTATION, SGD, TOP_K
from theory.statement import Assumption, Measure, Relation, Source
from theory.symbols import G2, H, L, delta, gam, lam, mom, tau
from theory.testbed.trial import HIGH_HETEROGENEITY, Trial, controls_only, with_controls
from theory.theorem import Reduction, Theorem

# --- Theorems and proofs ---

RESIDUAL_BOUND = H * bounds.RESIDUAL_FACTOR  # in units of gam sqrt(G2)


def nonconvex(proof: Proof) -> sp.Expr:
    """Apply the descent lemma at v, the mean model less the mean residual.

    Compression does not change v. A worker's model differs from v by its k local steps, each at
    most gam sqrt(G2) long, and by the mean residual, which the compressor's contraction keeps below
    a multiple of H such steps. By smoothness, this distance bounds the error of the gradients.
    """
    return bounds.descent_with_bounded_gradients(proof, Mechanisms(feedback=True), RESIDUAL_BOUND)


BASU = Source(
    "Basu, Data, Karakus, Diggavi",
    2019,
    "Qsparse-local-SGD: distributed SGD with quantization, sparsification and local computations",
    "arXiv:1906.02367; here for any contractive compressor, by Minkowski's inequality",
)

# Bound on the average of |x_i - v|^2.
PERTURBATION = gam**2 * G2 * bounds.mean_square_radius(RESIDUAL_BOUND)

THEOREMS = (
    Theorem(
        name="qsparse-local-sgd",
        source=BASU,
        measure=Measure.GRADSQ,
        statement="x_i <- x_i - gam g_i(x_i); every H steps p_i = s - x_i + e_i, all x_i <- s - "
        "mean_j C(p_j), e_i <- p_i - C(p_i), where s is the model after the previous round. "
        "Common initial model, e_i = 0. The f_i may differ. v = mean x - mean e.",
        assumes=bounds.BOUNDED_GRADIENTS | {Assumption.CONTRACTION},
        conditions=(gam * L <= 1, bounds.H_DIVIDES_T),
        bound=bounds.leading_terms(gam) + L**2 * PERTURBATION,
        derive=nonconvex,
        setting=SGD.extended("H", notation=LOCAL_UPDATE_NOTATION, **TOP_K),
        perturbation=PERTURBATION,
        tuned=bounds.tuned_step(bounds.mean_square_radius(RESIDUAL_BOUND)),
        reductions=(
            Reduction("pr-sgd", {delta: UNIT}),
            Reduction("composition-G", {}, target_values={lam: ZERO, mom: ZERO, tau: ZERO}),
            Reduction("bsp-nonconvex", {delta: UNIT, H: UNIT}, Relation.IMPLIED_BY),
        ),
    ),
)


# --- Per-step inequalities ---


_CHECKS = bounded_gradient_checks("qsparse-local-sgd").with_checks(contraction=contraction)

STEP_INEQUALITIES = {"qsparse-local-sgd": _CHECKS}


# --- Trials and rates ---


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    topk = Trial("qsparse-local-sgd", NONCONVEX, n=4, T=128, lr=0.01, H=4, compressor="topk", k=5)
    topk = replace(topk, options=HIGH_HETEROGENEITY)
    noisy = replace(topk, options={"sigma2": 5.0})
    residual_faults = faults.RESIDUAL_DROPPED, faults.RESIDUAL_ADDED_TWICE
    sign = replace(topk, compressor=SCALED_SIGN, k=0)
    return [
        *with_controls(topk, *residual_faults, faults.SHARED_NOISE, faults.LONGER_ROUNDS),
        *controls_only(topk, faults.STEP_TOO_LARGE, lr=1.5),
        *with_controls(noisy, faults.TOP_1),
        replace(noisy, use_empirical_delta=True),
        replace(sign, problem="pseudo_huber", options={"zeta2": 4.0}, H=8),
    ]


RATES: SlopeGrids = {
    "qsparse-local-sgd": (SLOPE_LOCAL_TOPK, (500, *T_GRID[:3]), N_GRID[:4]),
}
