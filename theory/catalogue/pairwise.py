"""Convergence of AD-PSGD without staleness: one worker steps at a time, and two neighbours average.

The mean model v takes a step of size gam/n along the gradient of a uniformly sampled worker, which
is an unbiased estimate of the mean gradient.

The per-step inequalities write g for u, so E|mean g|^2 is the mean squared norm of all gradients:

second_moment  avg |mean g|^2 <= G2
unbiased       uniform sampling: (1/n) sum_i |sum_t (g_i - grad f_i(x_i))|^2 / T <= n G2
descent        A + B <= 2 n (f(v_0) - f(v_T)) / (gam T) + gam L G2 / n + Q

Notation:
    g, h:    the stochastic gradients of all workers, and grad f(v)
    u_i:     n g_i for the active worker, else 0
    d_i:     grad f_i(x_i) - grad f_i(v)
    z:       the deviations from the mean model
    y:       z - (gam/n) g, the deviations after a step, averaged over the choice of worker
    A, B, Q: the averages of |h|^2, |m|^2 and |h - m|^2, for the mean exact gradient m

`theory.catalogue` explains the common notation and the parts of this file.
"""

from dataclasses import replace

import numpy as np
import sympy as sp

from theory.catalogue.second_moment import HETEROGENEOUS, LOW_CURVATURE
from theory.catalogue.shared import faults, inequalities
from theory.catalogue.shared.bounds import norm, stacked_vector
from theory.catalogue.shared.grids import N_GRID, SLOPE_NONCONVEX, T_GRID, SlopeGrids
from theory.catalogue.shared.inequalities import (
    Check,
    TheoremChecks,
    Values,
    smoothness,
    time_average,
)
from theory.catalogue.shared.lemmas import D_NEXT, F_NEXT, NOISE, F, cross_term, drop_noise, sq
from theory.catalogue.shared.tuning import tune_power_step
from theory.common.choices import NONCONVEX, ONLY_WORKER_0, PAIRWISE, STEP_THEN_MIX
from theory.proof.derivation import Proof
from theory.proof.forms import Vector
from theory.proof.rules import ConsensusBound, telescope, unroll_drift_and_noise
from theory.proof.setting import GOSSIP, NOTATION, STOCHASTIC_NOTATION, SymbolDef
from theory.statement import Assumption, Measure, Relation, Source
from theory.symbols import G2, Delta, L, T, gam, n, nu, sigma2
from theory.testbed import Floats
from theory.testbed.measured import UPDATE_CHECK, RunStats
from theory.testbed.trial import NegativeControl, Trial, controls_only, with_controls
from theory.theorem import Reduction, Theorem, TunedStep

# --- Notation of the proofs ---

SETTING = GOSSIP.extended(
    notation=STOCHASTIC_NOTATION
    | {
        "u": SymbolDef("n g_i for the active worker, 0 for the others", lambda run: run.g_applied),
        "d": NOTATION["u"],
    },
    gossip=PAIRWISE,
)

# --- Theorems and proofs ---

STEP = gam / n
GRADIENTS = stacked_vector("g")
z = Vector.deviation("z")


def _consensus_bound(proof: Proof) -> ConsensusBound:
    """Bound D = (1/n) sum_i E|x_i - xbar|^2: drift adds linearly, sampling noise in quadrature."""
    y, g, u, after = (Vector.deviation(name) for name in ("y", "g", "u", "x'"))

    # The expected step y = z - STEP g has |y| <= |z| + STEP sqrt(G2).
    g_bound = proof.axiom("second_moment", GRADIENTS)
    y_bound = proof.axiom("minkowski", y, z - STEP * g)
    projection = proof.sqrt(proof.axiom("projection", GRADIENTS, g))
    y_bound = proof.substitute(y_bound, projection, norm(g))
    y_bound = proof.substitute(y_bound, proof.sqrt(g_bound), norm(GRADIENTS))

    # D' <= nu (|y|^2 + STEP^2 (n - 1) G2)
    claim = proof.axiom("random_mixing", z - STEP * u, after)
    claim = proof.substitute(claim, proof.define(D_NEXT, after), sq(after))
    claim = proof.substitute(claim, proof.axiom("active_unbiased", z, u, g), cross_term(z, u))
    claim = proof.substitute(claim, proof.define_vector(y, z - STEP * g), cross_term(z, g))
    claim = proof.substitute(claim, proof.axiom("active_deviation", u, GRADIENTS), sq(u))
    claim = proof.absorb(claim, sq(g))
    claim = proof.substitute(claim, g_bound, sq(GRADIENTS))
    return unroll_drift_and_noise(proof, y_bound, claim, sq(z), D_NEXT, forever=True)


def nonconvex(proof: Proof) -> sp.Expr:
    """Apply the descent lemma at the mean model with the local gradient of one worker.

    Averaging a pair keeps the mean, which moves by gam / n times the gradient of a random worker:
    an unbiased estimate of the mean gradient. Each step separates the models by a bounded amount,
    and the random pair shrinks their mean squared distance by nu in expectation. By smoothness,
    that distance bounds the error of the gradients.
    """
    consensus = _consensus_bound(proof)
    proof.perturbation = consensus.squared
    bound = proof.use_bound(sq(z), consensus.squared, "for all t")

    h = Vector.mean("h")
    d = Vector.stack("d")
    u = Vector.mean("u")
    dbar = d.part("mean")

    # With the mean gradient h + dbar: F' <= F - STEP <h, h + dbar> + (L/2) STEP^2 G2
    claim = proof.axiom("descent", F, F_NEXT, h, -STEP * u)
    unbiased = proof.axiom("active_unbiased", h, u, h + dbar + NOISE.part("mean"))
    claim = drop_noise(proof, proof.substitute(claim, unbiased, cross_term(h, u)))
    claim = proof.substitute(claim, proof.axiom("active_mean", u, GRADIENTS), sq(u))
    claim = proof.substitute(claim, proof.axiom("second_moment", GRADIENTS), sq(GRADIENTS))

    # F' <= F - (STEP/2) |h|^2 + (STEP/2) L^2 D + (L/2) STEP^2 G2
    claim = proof.substitute(claim, proof.axiom("square", h + dbar), cross_term(h, dbar))
    lipschitz = proof.absorb(proof.axiom("smooth", d, z), sq(d.part("deviation")))
    claim = proof.substitute(claim, lipschitz, sq(dbar))

    claim = telescope(proof, claim, F, F_NEXT, Delta)
    return proof.isolate(proof.substitute(claim, bound, sq(z)), sq(h))


RADIUS = sp.sqrt(nu) * (1 / (1 - sp.sqrt(nu)) + sp.sqrt((n - 1) / (1 - nu)))  # in units of gam/n
DRIFT = L**2 * G2 * RADIUS**2 / n**2

LIAN = Source(
    "Lian, Zhang, Zhang, Liu",
    2018,
    "Asynchronous decentralized parallel stochastic gradient descent",
    "arXiv:1710.06952; here for a bounded second moment and no staleness",
)

THEOREMS = (
    Theorem(
        name="adpsgd-sync",
        source=LIAN,
        measure=Measure.GRADSQ,
        statement="x_i <- x_i - gam g_i(x_i) for a uniformly sampled worker i, then x <- W x for "
        "a random W that averages two neighbours. T counts individual gradients. Common initial "
        "model. The f_i may differ.",
        assumes=frozenset(
            {
                Assumption.SMOOTH,
                Assumption.UNBIASED,
                Assumption.SECOND_MOMENT,
                Assumption.UNIFORM_WORKER,
                Assumption.RANDOM_MIXING,
            }
        ),
        conditions=(),
        bound=2 * n * Delta / (gam * T) + gam * L * G2 / n + gam**2 * DRIFT,
        derive=nonconvex,
        setting=SETTING,
        perturbation=(gam / n) ** 2 * G2 * RADIUS**2,
        tuned=TunedStep(
            step=sp.Min(
                n / L,
                n * sp.sqrt(2 * Delta / (L * G2 * T)),
                sp.cbrt(2 * n * Delta / (DRIFT * T)),
            ),
            value=2 * L * Delta / T
            + 2 * sp.sqrt(2 * L * Delta * G2 / T)
            + 2 * sp.cbrt(DRIFT) * sp.cbrt(2 * n * Delta / T) ** 2,
            rate_T=-sp.Rational(1, 2),
            rate_n=sp.Integer(0),
            compute=tune_power_step(n / L),
        ),
        reductions=(
            Reduction(
                "bsp-nonconvex",
                {nu: sp.Integer(0), gam: n * gam},
                Relation.IMPLIED_BY,
                (gam * L <= 1, G2 >= sigma2),
                target_values={n: sp.Integer(1)},
            ),
        ),
    ),
)


# --- Per-step inequalities ---


def _step_sizes(values: Values) -> Floats:
    return np.full(int(values["T"]), values["gam"] / values["n"])


def _second_moment(measured: RunStats, values: Values) -> tuple[Floats, float]:
    return time_average(measured.second_moment) / values["n"], values["G2"]


def _uniform_sampling(measured: RunStats, values: Values) -> tuple[Floats, float]:
    return measured.summed_noise2, values["n"] * values["G2"]


def _descent(measured: RunStats, values: Values) -> tuple[Floats, Floats]:
    step = values["gam"] / values["n"]
    L = values["L"]
    right = 2 * measured.decrease / (step * values["T"]) + step * L * values["G2"]
    left = time_average(measured.gradient2) + time_average(measured.mean_gradient2)
    return left, right + time_average(measured.gradient_error2)


_CHECKS: dict[str, Check] = {
    "second_moment": _second_moment,
    "unbiased": _uniform_sampling,
    "descent": _descent,
    "smoothness": smoothness,
    "perturbation": inequalities.perturbation_bound("adpsgd-sync"),
}

STEP_INEQUALITIES = {
    "adpsgd-sync": TheoremChecks(_CHECKS, inequalities.average_gradient2, _step_sizes)
}


# --- Trials and rates ---

SAME_WORKER = NegativeControl(
    "the same worker is always active", "unbiased", {"speeds": ONLY_WORKER_0}
)
MORE_NOISE = NegativeControl(
    "the noise is scaled by 3", "second_moment", {"options": {"sigma2": 9.0}}
)
SYNCHRONOUS = NegativeControl("all workers step at once", UPDATE_CHECK, {"gossip": STEP_THEN_MIX})


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    ring = Trial("adpsgd-sync", NONCONVEX, n=8, T=400, lr=0.1, topology="ring", gossip=PAIRWISE)
    complete = replace(ring, topology="complete", options=HETEROGENEOUS)
    return [
        *with_controls(ring, MORE_NOISE),
        *with_controls(complete, SAME_WORKER, faults.DISCONNECTED, SYNCHRONOUS),
        *controls_only(replace(complete, options={"d": 100}), faults.FROZEN_NOISE),
        replace(complete, problem="pseudo_huber", options=LOW_CURVATURE, n=4),
        replace(ring, topology="hypercube", options=HETEROGENEOUS),
    ]


SLOPE_PAIRWISE = replace(SLOPE_NONCONVEX, H=1, gossip=PAIRWISE, topology="complete")
RATES: SlopeGrids = {"adpsgd-sync": (SLOPE_PAIRWISE, T_GRID, N_GRID[:4])}
