"""Convergence of FedPAQ: local SGD with unbiased compression of the updates and no error feedback.

The per-step inequalities combine those of `second_moment` and `unbiased`. The compression error q
of a round counts as additional noise in its last step.

`theory.catalogue` explains the common notation and the parts of this file.
"""

from dataclasses import replace

import sympy as sp

from theory.catalogue.second_moment import bounded_gradient_checks
from theory.catalogue.shared import bounds, faults, lemmas
from theory.catalogue.shared.bounds import Mechanisms
from theory.catalogue.shared.grids import N_GRID, SHORT_T_GRID, SLOPE_LOCAL_QSGD, SlopeGrids
from theory.catalogue.shared.inequalities import TheoremChecks
from theory.catalogue.shared.lemmas import COMPRESSION_ERROR, Q_VARIANCE, sq
from theory.catalogue.unbiased import quantized_descent, with_compression
from theory.common.choices import NONCONVEX
from theory.proof.derivation import Proof
from theory.proof.forms import Inequality, Vector
from theory.proof.setting import LOCAL_UPDATE_NOTATION, QSGD, SGD
from theory.statement import Measure, Relation, Source
from theory.symbols import G2, H, L, gam, n, omega, sigma2, zeta2
from theory.testbed.trial import HIGH_HETEROGENEITY, Trial, controls_only, with_controls
from theory.theorem import Reduction, Theorem

# --- Theorems and proofs ---


def exchange_loss_increase(proof: Proof) -> Inequality:
    """Bound the increase of f(v) in a round's communication by (L/2) Var q / n.

    The linear term vanishes: q has zero mean given h, the gradient at v before communication.
    """
    h = Vector.mean("h_H")
    claim = proof.axiom("descent", lemmas.F_BEFORE_SYNC, lemmas.F_AFTER_SYNC, h, COMPRESSION_ERROR)
    return lemmas.mean_compression_error(proof, lemmas.drop_compression_error(proof, claim))


EXCHANGE_EQUIVALENT_MUTANTS = {
    f"descent#1.slope {kind}": "the compression error is orthogonal to the gradient"
    for kind in ("doubled", "dropped", "negated")
}


def nonconvex(proof: Proof) -> sp.Expr:
    """Follow the local SGD proof, adding compression noise to the mean model once per round.

    After k local steps a model is within k gam sqrt(G2) of the mean, which bounds the error of its
    gradient. A round's update is at most H such steps long. Its compression errors have zero mean
    and are independent, so they raise f only through their variance, divided by n.
    """
    # f(v) rises by at most L omega |d|^2 / (2 n), for a round's update |d| <= H gam sqrt(G2).
    claim = exchange_loss_increase(proof)
    g, g_bound = bounds.gradient_bound(proof)
    d, d_bound = bounds.round_update(proof, gam * g, g_bound)
    claim = proof.substitute(claim, proof.axiom("compression_variance", d, Q_VARIANCE), Q_VARIANCE)
    claim = proof.substitute(claim, proof.use_bound(sq(d), d_bound**2, "within a round"), sq(d))
    return bounds.descent_with_bounded_gradients(proof, Mechanisms(), exchange=claim)


REISIZADEH = Source(
    "Reisizadeh, Mokhtari, Hassani, Jadbabaie, Pedarsani",
    2020,
    "FedPAQ: a communication-efficient federated learning method with periodic averaging and "
    "quantization",
    "arXiv:1909.13014; here for bounded gradients and heterogeneous data, with full participation",
)

CONSENSUS_ERROR = gam**2 * G2 * bounds.mean_square_radius(sp.Integer(0))
VARIANCE = sigma2 + omega * H * G2
QSGD_CONDITIONS = (gam * L * (1 + omega / n) <= 1, G2 >= sigma2 + zeta2)

THEOREMS = (
    Theorem(
        name="fedpaq-nonconvex",
        source=REISIZADEH,
        measure=Measure.GRADSQ,
        statement="x_i <- x_i - gam g_i(x_i); every H steps all x_i <- s - mean_j C(s - x_j), "
        "where s is the model after the previous round. Common initial model. C is unbiased and "
        "independent across workers. The f_i may differ. v = mean x.",
        assumes=bounds.BOUNDED_GRADIENTS | lemmas.INDEPENDENT_COMPRESSORS,
        conditions=(gam * L <= 1, bounds.H_DIVIDES_T),
        bound=bounds.leading_terms(gam, VARIANCE) + L**2 * CONSENSUS_ERROR,
        derive=nonconvex,
        setting=SGD.extended("H", notation=LOCAL_UPDATE_NOTATION, **QSGD),
        perturbation=CONSENSUS_ERROR,
        tuned=bounds.tuned_step(bounds.mean_square_radius(sp.Integer(0)), noise=VARIANCE),
        reductions=(
            Reduction("pr-sgd", {omega: sp.Integer(0)}),
            Reduction("qsgd-nonconvex", {H: sp.Integer(1)}, Relation.IMPLIED_BY, QSGD_CONDITIONS),
        ),
        equivalent_mutants=EXCHANGE_EQUIVALENT_MUTANTS,
    ),
)


# --- Per-step inequalities ---


def compressed_round_checks(theorem: str) -> TheoremChecks:
    """Return the inequalities for bounded gradients and unbiased compression of each exchange."""
    return with_compression(bounded_gradient_checks(theorem).with_checks(descent=quantized_descent))


STEP_INEQUALITIES = {"fedpaq-nonconvex": compressed_round_checks("fedpaq-nonconvex")}


# --- Trials and rates ---


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    qsgd = Trial(
        "fedpaq-nonconvex",
        NONCONVEX,
        n=4,
        T=128,
        lr=0.02,
        options=HIGH_HETEROGENEITY,
        H=4,
        compressor="qsgd",
        k=1,
    )
    qsgd = replace(qsgd, residual_weight=0)
    randk = replace(qsgd, options={}, H=2, compressor="randk", k=5)
    return [
        *with_controls(qsgd, faults.SHARED_NOISE, faults.LONGER_ROUNDS),
        *controls_only(qsgd, faults.STEP_TOO_LARGE, lr=1.5),
        *with_controls(randk, faults.FEWER_ENTRIES, faults.SHARED_MASK),
        *controls_only(replace(randk, k=2), faults.BIASED_COMPRESSOR),
        replace(qsgd, problem="pseudo_huber", options={"zeta2": 4.0}, k=4, H=8),
    ]


RATES: SlopeGrids = {
    "fedpaq-nonconvex": (SLOPE_LOCAL_QSGD, SHORT_T_GRID, N_GRID[:4]),
}
