"""The regret bound of SSP for convex functions and decreasing step sizes, after Ho et al.

At clock c, worker p computes its gradient at a view of the model that contains its own updates, all
other updates of clocks < c - s, and possibly later ones. f may change from step to step. With
t = c Pw + p, update t has step size gam_t = Fd / sqrt(2 G2 (s + 1) Pw (t + 1)). Multiplied by T,
the result bounds the regret sum_t f_t(y_t) - f_t(x*), for every x* with
(1/2) E|x_t - x*|^2 <= Fd^2.

With N = (s + 1) Pw and M = (2 s + 1)(Pw - 1) < 2 N the bound is
Fd sqrt(G2) (2 N + 1 + 2 M) / sqrt(2 N T). Ho et al. have 4 Fd sqrt(G2) sqrt(2 N / T), which is
larger for all T, s and Pw; the constant 3 would suffice.

Notation z = x_t - x* | w = y_t - x_t | g the stochastic gradient at the view y_t | xi its noise |
         sigma2 gradient variance | R2 = |x0 - x*|^2 | G2 bound on E|g|^2 |
         Fd^2 bound on E|x - x*|^2 / 2 | Pw workers of the server

Per-step inequalities, with v = x_t and n = 1:

views         each update occurs in at most (2 s + 1)(Pw - 1) of the differences w
reach         max_t avg (1/2)|x_t - x*|^2 <= Fd^2, over seeds
descent       avg (f(y_t) - f*) <= avg ((e_t - e_{t+1}) / (2 gam_t) + (gam_t / 2)|g_t|^2
                                        + |g_t||y_t - x_t|)
perturbation  avg |y_t - x_t| <= (2 s + 1)(Pw - 1) sqrt(G2) avg gam_t

The trials use a steep function with a sharp minimum, so |g|^2 is close to G2 almost everywhere.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import sympy as sp

from theory.empirical.inequalities import Entry, Sides, Values, average, unbiased
from theory.empirical.measured import Measured
from theory.empirical.trial import FROZEN, Control, Trial, broken_by
from theory.proof.derivation import Proof
from theory.proof.forms import ONE, Claim, Form, Scalar, Vector, inner
from theory.proof.lemmas import NOISE, F, sq
from theory.proof.rules import add_up
from theory.proof.setting import (
    SGD,
    STOCHASTIC,
    Meaning,
    gap_at,
)
from theory.statement import Assumption, Kind, Measure, Source
from theory.symbols import symbol
from theory.testbed import Floats
from theory.theorem import Limit, Theorem

__all__ = ["ENTRIES", "THEOREMS", "trials"]

n, T, t, s = (symbol(x) for x in ("n", "T", "t", "s"))
Pw, Fd, G2, L = (symbol(x) for x in ("Pw", "Fd", "G2", "L"))
gam, R2, sigma2 = (symbol(x) for x in ("gam", "R2", "sigma2"))

# --- Notation of the proofs ---

SETTING = SGD.but(
    "Pw",
    "Fd",
    names=STOCHASTIC
    | {
        "F": gap_at("f(y_t) - f* at the view y_t", lambda r: r.y),
        "z": Meaning("x_t - x*, where x_t contains all updates before t", lambda r: r.v - r.star),
        "w": Meaning("y_t - x_t, the updates that the view misplaces", lambda r: r.y - r.v),
        "step": Meaning("the step size gam_t", lambda r: r.scalar(r.trial.steps())),
        "sum gam_u": Meaning(
            "the sum of the step sizes of the updates in w",
            lambda r: r.scalar(abs(r.misplaced) @ r.trial.steps()),
        ),
        "affected views": Meaning(
            "the largest number of views that misplace one update",
            lambda r: r.scalar(abs(r.misplaced).sum(axis=0).max()),
        ),
    },
)

# --- Theorems and proofs ---

N, M = (s + 1) * Pw, (2 * s + 1) * (Pw - 1)
FIRST = Fd / sp.sqrt(2 * G2 * N)
STEP = FIRST / sp.sqrt(t + 1)

X_NEXT, LENGTH, COUNT, PACE = (Scalar(x) for x in ("X'", "sum gam_u", "affected views", "step"))


def regret(proof: Proof) -> sp.Expr:
    """Sum the distances along the reference sequence, and bound the error of the stale views."""
    z, w, g = (Vector.mean(x) for x in "zwg")
    xi = NOISE.part("mean")
    claim = proof.axiom("convex_gap", F, g - xi, z + w)
    (first, _) = inner(z + w, xi).terms
    claim = proof.substitute(claim, proof.axiom("martingale_orthogonal", z + w, xi), first)
    (cross,) = inner(z, g).terms
    claim = proof.substitute(claim, proof.define(X_NEXT, z - STEP * g), cross)
    claim = proof.substitute(claim, proof.axiom("second_moment", g), sq(g))
    (cross,) = inner(w, g).terms
    claim = proof.substitute(claim, proof.axiom("apart", g, w, LENGTH), cross)
    upper = proof.isolate(proof.axiom("within_reach", z), sq(z))
    claim = add_up(proof, claim, sq(z), X_NEXT, upper, (PACE, STEP))
    times = proof.isolate(proof.axiom("views_differ", COUNT), COUNT)
    claim = proof.substitute(claim, proof.axiom("swapped", LENGTH, PACE, times), LENGTH)
    claim = proof.substitute(claim, proof.axiom("falling_steps", PACE, FIRST), PACE)
    return proof.isolate(claim, F)


def published(proof: Proof) -> sp.Expr:
    """Relax `regret` to the published constant, using 2 N + 1 + 2 M <= 8 N."""
    claim = Claim(Form({ONE: regret(proof), F: sp.Integer(-1)}))
    return proof.isolate(proof.relax(claim, ONE, 8 * N / (2 * N + 1 + 2 * M)), F)


HO = Source(
    "Ho, Cipar, Cui, Lee, Kim, Gibbons, Gibson, Ganger, Xing",
    2013,
    "More effective distributed ML via a stale synchronous parallel parameter server",
    "the paper assumes bounded gradients; here stochastic gradients with a bounded second moment",
)

VIEWS = (
    "y_t = x_0 - the updates visible to the worker of step t; update t is gam_t g_t(y_t), gam_t = "
    "Fd / sqrt(2 G2 (s + 1) Pw (t + 1)). The bound applies to f(y_t), or f_t(y_t) if f changes."
)
ASSUMED = frozenset(
    {
        Assumption.CONVEX,
        Assumption.UNBIASED,
        Assumption.SECOND_MOMENT,
        Assumption.REACH,
        Assumption.VIEWS,
    }
)

THEOREMS = (
    Theorem(
        name="ssp-regret",
        source=HO,
        measure=Measure.GAP_X,
        statement=VIEWS,
        assumes=ASSUMED,
        conditions=(),
        bound=Fd * sp.sqrt(G2) * (2 * N + 1 + 2 * M) / sp.sqrt(2 * N * T),
        derive=regret,
        setting=SETTING,
        # For one worker and R2 = 2 Fd^2, a constant step size equal to the last one does better.
        limits=(
            Limit(
                "bsp-convex",
                {s: sp.Integer(0), Pw: sp.Integer(1), Fd: gam * sp.sqrt(2 * G2 * T)},
                Kind.IMPLIED_BY,
                (gam * L <= 1,),
                target={n: sp.Integer(1), R2: 4 * gam**2 * G2 * T, sigma2: G2},
            ),
        ),
    ),
    Theorem(
        name="ssp-regret-published",
        source=HO,
        measure=Measure.GAP_X,
        statement=VIEWS,
        assumes=ASSUMED,
        conditions=(),
        bound=4 * Fd * sp.sqrt(2 * G2 * N / T),
        derive=published,
        setting=SETTING,
        limits=(Limit("ssp-regret", {}, Kind.IMPLIED_BY),),
    ),
)


# --- Per-step inequalities ---


def _steps(values: Values) -> Floats:
    first = values["Fd"] / np.sqrt(2 * values["G2"] * (values["s"] + 1) * values["Pw"])
    steps: Floats = first / np.sqrt(np.arange(int(values["T"])) + 1)
    return steps


def _misplaced(measured: Measured, values: Values) -> tuple[Floats, float]:
    if measured.misplaced is None:
        return np.full(len(measured.error), np.inf), 1.0
    return np.full(len(measured.error), float(measured.misplaced.max())), _max_misplaced(values)


def _max_misplaced(values: Values) -> float:
    return (2 * values["s"] + 1) * (values["Pw"] - 1)


def _reach(measured: Measured, values: Values) -> tuple[Floats, float]:
    farthest = measured.error.mean(axis=0).max() / 2
    return np.full(len(measured.error), farthest), values["Fd"] ** 2


def _second_moment(measured: Measured, values: Values) -> tuple[Floats, float]:
    return average(measured.steepness), values["G2"]  # steepness: (1/n) sum |g_i|^2


def _descent(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    steps, e = _steps(values), measured.error
    progress = (e[:, :-1] - e[:, 1:]) / (2 * steps) + steps / 2 * measured.steepness
    view_error = np.sqrt(measured.steepness * measured.spread)
    return average(measured.loss_at_x), average(progress + view_error)


def _views(measured: Measured, values: Values) -> tuple[Floats, float]:
    length = _max_misplaced(values) * np.sqrt(values["G2"]) * _steps(values).mean()
    return average(np.sqrt(measured.spread)), float(length)


def _regret(measured: Measured) -> Floats:
    return average(measured.loss_at_x)


_STAGES: dict[str, Sides] = {
    "views": _misplaced,
    "reach": _reach,
    "steepness": _second_moment,
    "unbiased": unbiased,
    "descent": _descent,
    "perturbation": _views,
}

ENTRIES = {name: Entry(_STAGES, _regret, _steps) for name in ("ssp-regret", "ssp-regret-published")}


# --- Trials ---

STEEP = {"d": 1, "L": 20.0, "c": 0.05, "radius": 0.75}
MANY = {"d": 400, "L": 1.0, "c": 0.05, "radius": 0.5}

NO_GATE = Control("the staleness bound is not enforced", "views", {"staleness": 900})
STALE = Control("staleness 900 instead of 0", "perturbation", {"staleness": 900})
FAR = Control(
    "the initial model is too far from x*", "reach", {"options": {**STEEP, "radius": 9.0}}
)
LOUD = Control("the noise is scaled by 3", "steepness", {"options": {**MANY, "sigma2": 9.0}})
STEADY = Control(
    "a constant step size instead of a decreasing one", "identity", {"falling": None, "gam": 0.1}
)


def trials() -> list[Trial]:
    """Return the trials, each followed by its negative controls."""
    one = Trial("ssp-regret", "huber", n=4, T=400, options=STEEP, staleness=1, falling=0.2)
    fresh = replace(one, staleness=0, T=800, options={**STEEP, "radius": 0.5}, seeds=6)
    many = replace(one, options=MANY)
    smooth = replace(one, problem="pseudo_huber", options={"radius": 1.0}, n=5, falling=0.8)
    public = replace(one, theorem="ssp-regret-published")
    # pace: the workers' speed profile
    return [
        *broken_by(one, STEADY),
        *broken_by(many, LOUD, FROZEN),
        *broken_by(replace(one, staleness=3, pace="slow"), NO_GATE),
        *broken_by(replace(fresh, pace="oldest"), STALE),
        smooth,
        *broken_by(public, FAR),
        *broken_by(replace(public, staleness=0, pace="slow"), NO_GATE)[1:],
        replace(public, pace="oldest"),
    ]
