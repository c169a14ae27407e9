"""Convergence of signSGD with the sign of the mean gradient, and with majority vote.

Both bounds have an error floor that is independent of the step size and T: if the noise exceeds a
gradient coordinate, its sign may be persistently wrong. More workers lower the floor.

Per-step inequalities, with h = grad f(x_t) and the applied sign vector s:

descent  f(x_{t+1}) <= f(x_t) - gam <h, s> + (L1/2) gam^2
signs    the cost of wrong signs, |h|_1 - <h, s>, is on average at most the floor of the theorem
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from math import sqrt

import numpy as np
import sympy as sp

from theory.dynamics.compressed import update_direction
from theory.empirical import faults
from theory.empirical.inequalities import (
    Entry,
    Values,
    mean_decompressed,
    mean_gradients,
    standard_entry,
    time_average,
)
from theory.empirical.measured import RunStats, Trajectory
from theory.empirical.trial import Control, Trial, controls_of, with_controls
from theory.proof.derivation import Proof
from theory.proof.forms import Scalar, Vector
from theory.proof.lemmas import F_NEXT, F, cross
from theory.proof.rules import telescope
from theory.proof.runs import dot, later
from theory.proof.setting import SGD, Binding
from theory.statement import Assumption, Measure, Source
from theory.symbols import L1, Delta, T, gam, n, s1
from theory.testbed import Floats
from theory.theorem import Limit, Theorem

# --- Notation of the proofs ---

SETTING = SGD.extended(
    names={
        "s": Binding("the signs that the step follows", lambda run: np.sign(run.v - later(run.v))),
        "|h|_1": Binding(
            "the 1-norm of h", lambda run: dot(run.gradient(run.v), np.sign(run.gradient(run.v)))
        ),
        "w": Binding(
            "the sum of the |h_j| whose sign s_j is wrong",
            lambda run: dot(
                abs(run.gradient(run.v)), run.gradient(run.v) * (later(run.v) - run.v) > 0
            ),
        ),
    },
    optimizer="signs",
)

# --- Theorems and proofs ---

L1_NORM, WRONG_SIGNS = Scalar("|h|_1"), Scalar("w")
h, s = Vector.mean("h"), Vector.mean("s")


def _sign_descent(proof: Proof, cost_axiom: str) -> sp.Expr:
    """Telescope f, which decreases by gam |h|_1 minus the cost of wrong signs."""
    claim = proof.axiom("descent_by_entry", F, F_NEXT, h, s)
    split = proof.axiom("sign_decomposition", L1_NORM, h, s, WRONG_SIGNS)
    claim = proof.substitute(claim, split, cross(h, s))
    claim = proof.substitute(claim, proof.axiom(cost_axiom, WRONG_SIGNS), WRONG_SIGNS)
    return proof.isolate(telescope(proof, claim, F, F_NEXT, Delta), L1_NORM)


def sign_of_mean(proof: Proof) -> sp.Expr:
    """Derive the bound for the sign of the mean gradient."""
    return _sign_descent(proof, "sign_of_mean")


def majority_vote(proof: Proof) -> sp.Expr:
    """Derive the bound for a majority vote over the workers' signs."""
    return _sign_descent(proof, "vote")


SIGN_SGD = Source(
    "Bernstein, Wang, Azizzadenesheli, Anandkumar",
    2018,
    "signSGD: compressed optimisation for non-convex problems",
    "arXiv:1802.04434; here with half the error floor, which is attained",
)
MAJORITY = Source(
    "Bernstein, Zhao, Azizzadenesheli, Anandkumar",
    2019,
    "signSGD with majority vote is communication efficient and fault tolerant",
    "arXiv:1810.05291; here with sqrt(3) in place of 2 in the error floor",
)

ASSUMPTIONS = frozenset(
    {Assumption.SMOOTH_BY_ENTRY, Assumption.INDEPENDENT, Assumption.VARIANCE_BY_ENTRY}
)
NOISELESS_BOUND = Delta / (gam * T) + gam * L1 / 2

THEOREMS = (
    Theorem(
        name="sign-sgd",
        source=SIGN_SGD,
        measure=Measure.GRAD1,
        statement="x <- x - gam sign((1/n) sum_i g_i(x)), coordinate-wise.",
        assumes=ASSUMPTIONS | {Assumption.UNBIASED},
        conditions=(),
        bound=NOISELESS_BOUND + s1 / sp.sqrt(n),
        derive=sign_of_mean,
        setting=SETTING,
        limits=(Limit("sign-sgd", {s1: sp.sqrt(n) * s1}, target={n: 1}),),
        attained=True,
    ),
    Theorem(
        name="sign-majority",
        source=MAJORITY,
        measure=Measure.GRAD1,
        statement="x <- x - gam sign(sum_i sign(g_i(x))), coordinate-wise: one bit per coordinate "
        "in each direction.",
        assumes=ASSUMPTIONS | {Assumption.IDENTICAL_OBJECTIVES, Assumption.SYMMETRIC_NOISE},
        conditions=(),
        bound=NOISELESS_BOUND + sp.sqrt(3) * s1 / sp.sqrt(n),
        derive=majority_vote,
        setting=SETTING.extended(compressor="signs", feedback=0),
        # Equal to the bound of sign-sgd with the noise scaled by sqrt(3).
        limits=(Limit("sign-sgd", {s1: s1 / sp.sqrt(3)}, target={}),),
    ),
)


# --- Per-step inequalities ---


def _descent(measured: RunStats, values: Values) -> tuple[Floats, float]:
    """The coordinate-wise descent lemma, summed over t."""
    gam, decrease = values["gam"], measured.loss[:, 0] - measured.loss[:, -1]
    left = time_average(measured.alignment) - decrease / (gam * values["T"])
    return 2 * left / gam, values["L1"]


def _l1_norm(measured: RunStats) -> Floats:
    return time_average(measured.gradient_l1)


def _sign_directions(
    mean_of: Callable[[Trajectory, Values], Floats], run: Trajectory, values: Values
) -> Floats:
    return update_direction(
        "signs", 0.0, mean_of(run, values), np.arange(int(values["T"]))[:, None]
    )


def _entry(theorem: str, floor: float, mean_of: Callable[[Trajectory, Values], Floats]) -> Entry:
    """Return the per-step inequalities for an error floor of `floor` s1 / sqrt(n)."""

    def wrong_signs(measured: RunStats, values: Values) -> tuple[Floats, float]:
        cost = time_average(measured.gradient_l1 - measured.alignment)
        return cost, floor * values["s1"] / sqrt(values["n"])

    entry = standard_entry(theorem, _descent, _l1_norm).with_stages(signs=wrong_signs)
    return replace(entry, directions=partial(_sign_directions, mean_of))


STEP_INEQUALITIES = {
    "sign-sgd": _entry("sign-sgd", 1.0, mean_gradients),
    "sign-majority": _entry("sign-majority", sqrt(3), mean_decompressed),
}


# --- Trials (iso = isotropic, nc = nonconvex) ---


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    mean = Trial("sign-sgd", "iso", n=4, T=200, gam=0.02, optimizer="signs")
    skewed_mean = replace(mean, n=1, noise="skewed")
    vote = replace(mean, theorem="sign-majority", n=8, compressor="signs", feedback=0)
    skewed = Control("the noise is skewed", "signs", {"noise": "skewed"})
    return [
        *with_controls(mean, faults.SHARED_NOISE),
        *controls_of(replace(mean, options={"d": 100}), faults.FROZEN_NOISE),
        skewed_mean,
        replace(mean, problem="nc"),
        *with_controls(vote, faults.SHARED_NOISE, skewed),
        replace(vote, problem="nc", n=3),
    ]
