"""Convergence of signSGD with the sign of the mean gradient, and with majority vote.

Both bounds have an error floor that is independent of the step size and T: if the noise exceeds a
gradient coordinate, its sign may be persistently wrong. More workers lower the floor.

Per-step inequalities, with h = grad f(x_t) and the applied sign vector s:

descent  f(x_{t+1}) <= f(x_t) - gam <h, s> + (L1/2) gam^2
signs    the cost of wrong signs, |h|_1 - <h, s>, is on average at most the floor of the theorem

Notation:
    n, T:  numbers of workers and of steps
    gam:   step size
    L1:    sum of the coordinate-wise smoothness constants
    Delta: f(x_0) - f*
    s1:    sum of the coordinate-wise standard deviations of the noise
    v:     the model x, which all workers share

Test problems: iso (isotropic quadratic), nc (nonconvex).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from math import sqrt

import numpy as np
import sympy as sp

from theory.dynamics.compressed import stepped  # the direction after clipping or taking signs
from theory.empirical.inequalities import (
    Entry,  # a theorem's named checks (`stages`), the quantity it bounds, its step sizes
    Values,
    average,  # over the steps
    entry,  # the standard checks (`stages`), given the descent check and the bounded quantity
    gradients,  # each step's mean gradient
    heard,  # each step's mean decompressed gradient
)
from theory.empirical.measured import Measured, Trajectory
from theory.empirical.trial import (
    FROZEN,  # fault: every step draws the same noise
    SHARED,  # fault: all workers draw the same noise
    Control,  # a fault: its description, the check that must fail, the changed trial fields
    Trial,  # a simulated run: theorem, problem, n, T, gam, problem options
    broken_by,  # [the trial, then one copy per fault]
)
from theory.proof.derivation import Proof
from theory.proof.forms import (
    Scalar,
    Vector,  # symbolic; `stack`: one per worker, the sum of its `mean` and `deviation`
    inner,
)
from theory.proof.lemmas import (
    F_NEXT,  # the optimality gap after the step
    F,  # the optimality gap f - f*
)
from theory.proof.rules import telescope
from theory.proof.runs import (
    dot,
    later,  # the value one step later
)
from theory.proof.setting import SGD, Meaning
from theory.statement import Assumption, Measure, Source
from theory.symbols import symbol
from theory.testbed import Floats
from theory.theorem import Limit, Theorem

__all__ = ["ENTRIES", "THEOREMS", "trials"]

n, T, gam = (symbol(x) for x in ("n", "T", "gam"))
Delta, L1, s1 = (symbol(x) for x in ("Delta", "L1", "s1"))

# --- Notation of the proofs ---
# A setting selects the iteration and evaluates each name of the proof on a simulated `run`.

SETTING = SGD.but(
    names={
        "s": Meaning("the signs that the step follows", lambda run: np.sign(run.v - later(run.v))),
        "|h|_1": Meaning(
            "the 1-norm of h", lambda run: dot(run.gradient(run.v), np.sign(run.gradient(run.v)))
        ),
        "w": Meaning(
            "the sum of the |h_j| whose sign s_j is wrong",
            lambda run: dot(
                abs(run.gradient(run.v)), run.gradient(run.v) * (later(run.v) - run.v) > 0
            ),
        ),
    },
    rule="signs",
)

# --- Theorems and proofs ---

L1_NORM, WRONG_SIGNS = Scalar("|h|_1"), Scalar("w")
h, s = Vector.mean("h"), Vector.mean("s")


def _signs(proof: Proof, cost: str) -> sp.Expr:
    """Telescope f, which decreases by gam |h|_1 minus the cost of wrong signs."""
    claim = proof.axiom("descent_by_entry", F, F_NEXT, h, s)
    (along,) = inner(h, s).terms
    # right_or_wrong: |h|_1 = <h, s> + 2 w.
    split = proof.axiom("right_or_wrong", L1_NORM, h, s, WRONG_SIGNS)
    # substitute(a, b, term) eliminates the term from inequality a by using b.
    claim = proof.substitute(claim, split, along)
    claim = proof.substitute(claim, proof.axiom(cost, WRONG_SIGNS), WRONG_SIGNS)
    return proof.isolate(telescope(proof, claim, F, F_NEXT, Delta), L1_NORM)


def of_the_mean(proof: Proof) -> sp.Expr:
    """Derive the bound for the sign of the mean gradient."""
    return _signs(proof, "sign_of_mean")


def majority(proof: Proof) -> sp.Expr:
    """Derive the bound for a majority vote over the workers' signs."""
    return _signs(proof, "vote")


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

NOISELESS_BOUND = Delta / (gam * T) + gam * L1 / 2

THEOREMS = (
    Theorem(
        name="sign-sgd",
        source=SIGN_SGD,
        measure=Measure.GRAD1,
        statement="x <- x - gam sign((1/n) sum_i g_i(x)), coordinate-wise.",
        assumes=frozenset(
            {
                Assumption.SMOOTH_BY_ENTRY,
                Assumption.UNBIASED,
                Assumption.INDEPENDENT,
                Assumption.VARIANCE_BY_ENTRY,
            }
        ),
        conditions=(),
        bound=NOISELESS_BOUND + s1 / sp.sqrt(n),
        derive=of_the_mean,
        setting=SETTING,
        # Special cases in which the bound equals, or follows from, that of the named theorem.
        limits=(Limit("sign-sgd", {s1: sp.sqrt(n) * s1}, target={n: 1}),),
        attained=True,  # some problem meets the bound with equality
    ),
    Theorem(
        name="sign-majority",
        source=MAJORITY,
        measure=Measure.GRAD1,
        statement="x <- x - gam sign(sum_i sign(g_i(x))), coordinate-wise: one bit per coordinate "
        "in each direction.",
        assumes=frozenset(
            {
                Assumption.SMOOTH_BY_ENTRY,
                Assumption.EQUAL,  # all workers have the same objective
                Assumption.INDEPENDENT,
                Assumption.SYMMETRIC_NOISE,
                Assumption.VARIANCE_BY_ENTRY,
            }
        ),
        conditions=(),
        bound=NOISELESS_BOUND + sp.sqrt(3) * s1 / sp.sqrt(n),
        derive=majority,
        setting=SETTING.but(compressor="signs", memory=0),  # memory=0: no error feedback
        # Equal to the bound of sign-sgd with the noise scaled by sqrt(3).
        limits=(Limit("sign-sgd", {s1: s1 / sp.sqrt(3)}, target={}),),
    ),
)


# --- Per-step inequalities ---
# ENTRIES holds the checks that runs must pass, by theorem. A check returns both sides of
# left <= right for each seed, from the claimed constants `values` and from `measured`:
#   loss:    f(v) - f*
#   entries: |grad f(v)|_1
#   along:   <grad f(v), v_t - v_{t+1}> / step size


def _descent(measured: Measured, values: Values) -> tuple[Floats, float]:
    """The coordinate-wise descent lemma, summed over t."""
    gam, decrease = values["gam"], measured.loss[:, 0] - measured.loss[:, -1]
    left = average(measured.along) - decrease / (gam * values["T"])
    return 2 * left / gam, values["L1"]


def _l1_norm(measured: Measured) -> Floats:
    return average(measured.entries)


def _sign_directions(
    of: Callable[[Trajectory, Values], Floats], run: Trajectory, values: Values
) -> Floats:
    return stepped("signs", 0.0, of(run, values), np.arange(int(values["T"]))[:, None])


def _entry(theorem: str, floor: float, of: Callable[[Trajectory, Values], Floats]) -> Entry:
    """Return the per-step inequalities for an error floor of `floor` s1 / sqrt(n)."""

    def wrong_signs(measured: Measured, values: Values) -> tuple[Floats, float]:
        cost = average(measured.entries - measured.along)
        return cost, floor * values["s1"] / sqrt(values["n"])

    usual = entry(theorem, _descent, _l1_norm)
    stages = {**usual.stages, "signs": wrong_signs}
    # moves: the direction along which v must step.
    return replace(usual, stages=stages, moves=partial(_sign_directions, of))


ENTRIES = {
    "sign-sgd": _entry("sign-sgd", 1.0, gradients),
    "sign-majority": _entry("sign-majority", sqrt(3), heard),
}


# --- Trials ---


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    mean = Trial("sign-sgd", "iso", n=4, T=200, gam=0.02, rule="signs")
    skewed_mean = replace(mean, n=1, noise="skewed")  # allowed: the noise has zero mean
    vote = replace(mean, theorem="sign-majority", n=8, compressor="signs", memory=0)
    skewed = Control("the noise is skewed", "signs", {"noise": "skewed"})
    return [
        *broken_by(mean, SHARED),
        *broken_by(replace(mean, options={"d": 100}), FROZEN)[1:],
        skewed_mean,
        replace(mean, problem="nc"),
        *broken_by(vote, SHARED, skewed),
        replace(vote, problem="nc", n=3),
    ]
