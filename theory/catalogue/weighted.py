"""Asynchronous SGD on different data: one server, Eager-SGD, stale gossip and AD-PSGD.

Each of these reads models that are linear in the earlier gradients. The theorem holds for any such
coefficients, and its constants pi1, pi2, pimax, Rw and Dw describe them. They are not derived here:
`theory.curves.weights` computes them from an arrival order.

In the per-step inequalities, "smoothness" bounds the error e of the step of z. The trials run stale
gossip, and `bench.commands.verify.weights` holds the bound against runs of the other variants.

`theory.catalogue` explains the common notation and the parts of this file.
"""

from dataclasses import replace

import numpy as np
import sympy as sp

from theory.catalogue import pairwise
from theory.catalogue.shared import faults, inequalities, lemmas
from theory.catalogue.shared.bounds import UNIT, ZERO, norm, triangle_inequality
from theory.catalogue.shared.grids import SLOPE_NONCONVEX, SlopeGrids
from theory.catalogue.shared.inequalities import TheoremChecks, Values, time_average
from theory.catalogue.shared.lemmas import F_NEXT, NOISE, F, cross_term, sq
from theory.catalogue.shared.tuning import tune_power_step
from theory.common.choices import NONCONVEX, NUM_WORKERS, STALE_GOSSIP
from theory.proof.derivation import Proof
from theory.proof.forms import ONE, Inequality, Scalar, Vector
from theory.proof.rules import telescope
from theory.proof.runs import next_step
from theory.proof.setting import SGD, STOCHASTIC_NOTATION, SymbolDef, gap_at
from theory.statement import Assumption, Measure, Relation
from theory.symbols import (
    Delta,
    Dw,
    Gmax2,
    L,
    Rw,
    T,
    gam,
    n,
    pi1,
    pi2,
    pi_t,
    pimax,
    sigma2,
    workers,
)
from theory.testbed import Floats, Oracle
from theory.testbed.measured import RunStats, Trajectory, measure, sq_norm, zero_if_rounding
from theory.testbed.trial import Trial, controls_only, with_controls
from theory.testbed.weights import WeightedProblem
from theory.theorem import Reduction, Theorem, TunedStep

# --- Notation of the proof ---

NOTATION = STOCHASTIC_NOTATION | {
    "F": gap_at("f(z) - f*", lambda r: r.corrected),
    "F'": gap_at("f(z) - f* after the step", lambda r: next_step(r.corrected)),
    "h": SymbolDef("grad f(z)", lambda r: r.gradient(r.corrected)),
    "c": SymbolDef("sum_i d_i grad f_i(v)", lambda r: r.weighted.correction(r.virtual)),
    "w": SymbolDef(
        "grad f(z) - grad f(v)", lambda r: r.gradient(r.corrected) - r.gradient(r.virtual)
    ),
    "q": SymbolDef(
        "sum_i d_i' (grad f_i(v') - grad f_i(v)) / pi_t, or 0 if pi_t = 0",
        lambda r: r.correction_change,
    ),
    "weight": SymbolDef("pi_t", lambda r: r.scalar(r.pi_t)),
    "weight2": SymbolDef("pi_t^2", lambda r: r.scalar(r.pi_t**2)),
}
SETTING = replace(
    SGD.extended(workers.name, notation=NOTATION, gossip=STALE_GOSSIP, topology="ring"),
    points=(lambda r: r.corrected,),
)

# --- Theorem and proof ---


def _step_error(proof: Proof, e: Vector) -> Inequality:
    """Bound |e|^2, where z moves by -gam pi_t (grad f(z) + e + xi)."""
    g, r, c, u, w, q = map(Vector.mean, "grcuwq")
    read_error = proof.axiom("gradient_combination", 1 / gam * r, workers * Rw)
    proof.perturbation = proof.isolate(read_error, sq(r))
    correction = proof.axiom("gradient_combination", c, workers * Dw)
    gradient = proof.axiom("gradient_combination", g, UNIT)

    # Each part of e is a change of gradients, over one of these three distances.
    parts = [
        proof.substitute(proof.axiom("smooth_combination", u, r, UNIT), read_error, sq(r)),
        proof.substitute(proof.axiom("smooth", w, gam * c), correction, sq(c)),
        proof.substitute(
            proof.axiom("smooth_combination", q, -gam * g, workers * Dw), gradient, sq(g)
        ),
    ]
    claim = triangle_inequality(proof, e, u - w - q, *map(proof.sqrt, parts))
    return proof.use_bound(sq(e), proof.isolate(claim, norm(e)) ** 2, "for all t")


def weighted_descent(proof: Proof) -> sp.Expr:
    """Apply the descent lemma at z, with the step size gam pi_t.

    v follows one worker's gradient at a time. z takes back what each worker has added beyond its
    share, so it follows the gradient of f. Its error grows with the distances from v to the model
    read, and to z. Rw and Dw bound these.
    """
    h = Vector.mean("h")
    e = Vector.mean("err")
    m = Vector.mean("m")
    xi = NOISE.part("mean")
    noise, weight, weight2, measured = map(Scalar, ("noise", "weight", "weight2", "weighted |h|^2"))
    e_bound = _step_error(proof, e)

    # One step. e depends on the step's noise, so Young's inequality separates the two.
    claim = proof.axiom("descent", F, F_NEXT, h, -gam * pi_t * (h + e + xi))
    claim = proof.substitute(claim, proof.axiom("young", h + e, xi, UNIT), cross_term(e, xi))
    claim = lemmas.drop_noise(proof, claim)
    claim = proof.substitute(claim, proof.define_vector(m, h + e), cross_term(h, e))
    claim = proof.absorb(claim, sq(m), at={gam: 1 / (2 * L * pi_t)})

    # Name each term that has the weight in it, so that all coefficients are constant.
    for fact, atom in (
        (proof.define(noise, xi), sq(xi)),
        (proof.axiom("bounded_variance", noise), noise),
        (proof.known_value(weight2, pi_t**2), ONE),
        (e_bound, sq(e)),
        (proof.known_value(weight, pi_t), ONE),
        (proof.define(measured, sp.sqrt(pi_t / pi1) * h), sq(h)),
    ):
        claim = proof.substitute(claim, fact, atom)

    claim = telescope(proof, claim, F, F_NEXT, Delta)
    for power, mean in (weight, pi1), (weight2, pi2):
        claim = proof.substitute(claim, proof.axiom("weight_moment", power, mean), power)
    return proof.isolate(claim, measured)


# The bound is START / gam + gam VARIANCE + gam^2 DRIFT.
START = 2 * Delta / (pi1 * T)
VARIANCE = 2 * L * sigma2 * pi2 / pi1
DRIFT = (L * workers * (Rw + 2 * Dw)) ** 2 * Gmax2
STEP_LIMIT = 1 / (2 * L * pimax)
EQUAL_WEIGHTS = {pi1: UNIT, pi2: UNIT, pimax: UNIT}
ONE_WORKER = EQUAL_WEIGHTS | {Rw: ZERO, Dw: ZERO}

THEOREM = Theorem(
    name="async-weighted",
    source=replace(pairwise.THEOREMS[-1].source, reference="AD-PSGD; the bound is derived here"),
    measure=Measure.GRADSQ_Z,
    statement="Worker i_t takes gradient t at y_t = x_0 - gam sum_{l<t} a_tl g_l, and v_{t+1} = "
    "v_t - gam pi_t g_t. Here f = sum_i w_i f_i, for any shares w_i >= 0 with sum 1. d_ti = "
    "sum_{l<t} pi_l ([i_l = i] - w_i), and z_t = v_t + gam sum_i d_ti grad f_i(v_t).",
    assumes=frozenset({Assumption.SMOOTH, Assumption.UNBIASED, Assumption.VARIANCE})
    | {Assumption.EACH_SECOND_MOMENT, Assumption.GRADIENT_WEIGHTS},
    conditions=(2 * gam * L * pimax <= 1,),
    bound=START / gam + gam * VARIANCE + gam**2 * DRIFT,
    derive=weighted_descent,
    setting=SETTING,
    perturbation=(gam * workers * Rw) ** 2 * Gmax2,
    tuned=TunedStep(
        step=sp.Min(STEP_LIMIT, sp.sqrt(START / VARIANCE), sp.cbrt(START / DRIFT), evaluate=False),
        value=START / STEP_LIMIT + 2 * sp.sqrt(START * VARIANCE) + 2 * sp.cbrt(START**2 * DRIFT),
        rate_T=-sp.S.Half,
        rate_n=ZERO,
        compute=tune_power_step(STEP_LIMIT),
    ),
    reductions=(
        Reduction("bsp-nonconvex", ONE_WORKER, Relation.IMPLIED_BY, target_values={n: UNIT}),
    ),
)
THEOREMS = (THEOREM,)

# --- Per-step inequalities ---


def _measure_at_z(run: Trajectory, steps: Floats, oracle: Oracle, tolerance: float) -> RunStats:
    """Return the statistics with pi_t |grad f(z)|^2 / pi1, and the gradient error pi_t e."""
    assert isinstance(oracle, WeightedProblem)
    gam = steps[0]
    weights = oracle.order.weights
    v = run.virtual_iterates[:, :, None]
    z = v[:, :-1] + gam * oracle.correction(v[:, :-1])
    z_next = v[:, 1:] + gam * oracle.correction(v[:, 1:], after_step=True)

    h = oracle.gradient(z)
    noise = run.gradients - oracle.gradients(run.query_points)
    error = (z - z_next) / gam - weights[:, None, None] * (h + noise)
    return replace(
        measure(run, steps, oracle, tolerance),
        gradient2=weights / weights.mean() * sq_norm(h[:, :, 0]),
        gradient_error2=zero_if_rounding(sq_norm(error[:, :, 0]), sq_norm(z / gam), tolerance),
    )


def _weighted_gradients(run: Trajectory, values: Values) -> Floats:
    weights: Floats = np.asarray(run.weights)
    return weights[:, None] * run.gradients[:, :, 0]


def _second_moment(measured: RunStats, values: Values) -> tuple[Floats, float]:
    return time_average(measured.second_moment), values["Gmax2"]


def _error_of_step(measured: RunStats, values: Values) -> tuple[Floats, float]:
    distance = values["gam"] * values[NUM_WORKERS] * (values["Rw"] + 2 * values["Dw"])
    bound = values["pi2"] * (values["L"] * distance) ** 2 * values["Gmax2"]
    return time_average(measured.gradient_error2), bound


STEP_INEQUALITIES = {
    THEOREM.name: TheoremChecks(
        by_name={
            "noise": inequalities.noise_variance,
            "unbiased": inequalities.uncorrelated_noise,
            "second_moment": _second_moment,
            "perturbation": inequalities.perturbation_bound(THEOREM.name),
            "smoothness": _error_of_step,
        },
        quantity=inequalities.average_gradient2,
        directions=_weighted_gradients,
        statistics=_measure_at_z,
    )
}

# --- Trials and rates ---


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    ring = Trial(THEOREM.name, NONCONVEX, n=4, T=400, lr=0.004, options={"zeta2": 4.0}, seeds=8)
    ring = replace(ring, gossip=STALE_GOSSIP, topology="ring", staleness=3)
    noisy = replace(ring, n=2, lr=0.01, options={"d": 100, "sigma2": 25.0}, staleness=1)
    return [
        *with_controls(ring, faults.DISCONNECTED),
        *with_controls(noisy, faults.FROZEN_NOISE),
        *controls_only(ring, faults.STEP_TOO_LARGE, lr=0.5),
    ]


# Rw and Dw depend on n in a way that the theorem leaves open, so it predicts no slope in n.
_SLOPE_TRIAL = replace(SLOPE_NONCONVEX, n=2, H=1, gossip=STALE_GOSSIP, staleness=1, seeds=64)
_SLOPE_TRIAL = replace(_SLOPE_TRIAL, options={"d": 1, "radius": 0.3, "sigma2": 0.5})
RATES: SlopeGrids = {THEOREM.name: (_SLOPE_TRIAL, (500, 1000, 2000), ())}
