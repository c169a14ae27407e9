"""Synchronous SGD with heavy-ball momentum: m <- mom m + mean_i g_i(x), x <- x - gam m.

With eta = gam / (1 - mom), the virtual iterate v = x - eta mom m takes plain SGD steps of size eta
with gradients computed at x.

Notation h = grad f(v) | g = grad f(x) | m = p + r, the gradient and noise parts of the momentum |
         gam step size | mom momentum | sigma2 gradient variance | zeta2 heterogeneity |
         Delta = f(x0) - f*

Per-step inequalities, with y_i = x:

descent       the perturbed descent lemma with the step size of v, eta = gam / (1 - mom)
perturbation  avg |x - v|^2 <= 2 eta^2 mom^2 (avg |grad f(x)|^2 / (1 - mom)^2
                                             + sigma2 / (n (1 - mom^2))), measured gradients

Test problems: iso (isotropic quadratic), nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import sympy as sp

from theory.empirical.grids import RATE_ISO, RATE_LONG, RATE_WIDE, Rates
from theory.empirical.inequalities import Values, average, entry, gradient_at_x, master
from theory.empirical.measured import Measured
from theory.empirical.trial import ALONE, FROZEN, SHARED, TOO_FAR, Control, Trial, broken_by
from theory.proof import lemmas
from theory.proof.derivation import Proof
from theory.proof.forms import Claim, Scalar, Vector, inner, tidy
from theory.proof.lemmas import NOISE, F, sq
from theory.proof.rules import telescope, unroll
from theory.proof.setting import (
    SGD,
    Meaning,
)
from theory.proof.tuning import below, power_step
from theory.statement import INDEPENDENT_NOISE, Assumption, Kind, Measure, Source
from theory.symbols import symbol
from theory.testbed import Floats
from theory.theorem import Limit, Theorem, Tuned

__all__ = ["ENTRIES", "RATES", "THEOREMS", "trials"]

n, T, gam, eta = (symbol(x) for x in ("n", "T", "gam", "eta"))
mom, L, Delta, sigma2 = (symbol(x) for x in ("mom", "L", "Delta", "sigma2"))

# --- Notation of the proofs ---

SETTING = SGD.but(
    "mom",
    names={
        "p": Meaning(
            "the part of the momentum due to exact gradients", lambda r: r.momentum(r.exact)
        ),
        "r": Meaning("the part of the momentum due to noise", lambda r: r.momentum(r.noise)),
    },
)

# --- Theorems and proofs ---

HALF, ZERO = sp.Rational(1, 2), sp.Integer(0)
ETA = gam / (1 - mom)
USED = eta * L + 2 * eta**2 * L**2 * mom**2 / (1 - mom) ** 2  # |g|^2 keeps the weight 1 - USED

g, p, r = Vector.mean("g"), Vector.mean("p"), Vector.mean("r")
XI = NOISE.part("mean")


def _virtual_step(gradient: Vector) -> Vector:
    """Return the change of v = x - eta mom m in one step: -eta times the gradient."""
    m = Vector.mean("m")
    after = mom * m + gradient
    moved = -(1 - mom) * eta * after - eta * mom * (after - m)
    terms = {base: tidy(c) for base, c in moved.terms.items()}
    return Vector({base: c for base, c in terms.items() if c != 0})


def _gradients(proof: Proof) -> Claim:
    """On average |p|^2 <= |g|^2 / (1 - mom)^2, p' = mom p + g."""
    after = Scalar("|p'|^2")
    claim = proof.define(after, mom * p + g)
    (cross,) = inner(p, g).terms
    claim = proof.substitute(claim, proof.axiom("young", mom * p, g, (1 - mom) / mom), cross)
    return telescope(proof, claim, sq(p), after, ZERO)


def _noise(proof: Proof) -> sp.Expr:
    """|r|^2 <= sigma2 / (n (1 - mom^2)), r' = mom r + xi."""
    after = Scalar("|r'|^2")
    claim = lemmas.drop_noise(proof, proof.define(after, mom * r + XI))
    claim = lemmas.mean_noise(proof, claim)
    return unroll(proof, claim, sq(r), after, ZERO, forever=True)


def nonconvex(proof: Proof) -> sp.Expr:
    """Apply the descent lemma at v; the term -(1 - eta L)|g|^2 absorbs the distance to x."""
    proof.abbreviate(eta, ETA, USED < 1)
    h = Vector.mean("h")
    claim = lemmas.descent(proof, slope=h, step=_virtual_step(g + XI))
    (cross,) = inner(h, g).terms
    claim = proof.substitute(claim, proof.axiom("smooth", h - g, eta * mom * (p + r)), cross)
    claim = proof.absorb(claim, sq(h))
    (cross,) = inner(p, r).terms
    claim = proof.substitute(claim, proof.axiom("young", p, r, sp.Integer(1)), cross)
    claim = telescope(proof, claim, F, lemmas.F_NEXT, Delta)
    r_bound = proof.bounded(sq(r), _noise(proof), "for all t")
    claim = proof.substitute(claim, r_bound, sq(r))
    claim = proof.substitute(claim, _gradients(proof), sq(p))
    bound = proof.isolate(claim, sq(g))
    return proof.written(bound)


NOISY = 2 * eta**2 * L**2 * mom**2 * sigma2 / (n * (1 - mom**2))
SHORT = (1 - mom) ** 2 / (2 * L)
TWICE = 4 * Delta / (ETA * T) + 3 * ETA * L * sigma2 / n  # for gam <= SHORT

YAN = Source(
    "Yan, Yang, Li, Lin, Yang",
    2018,
    "A unified analysis of stochastic momentum methods for deep learning",
    "arXiv:1808.10396; same virtual sequence, here with n workers and different constants",
)

THEOREMS = (
    Theorem(
        name="momentum-nonconvex",
        source=YAN,
        measure=Measure.GRADSQ_X,
        statement="m <- mom m + (1/n) sum_i g_i(x); x <- x - gam m; m = 0 at the start. v = x - "
        "eta mom m. The f_i may differ.",
        assumes=frozenset({Assumption.SMOOTH}) | INDEPENDENT_NOISE,
        conditions=(USED.subs(eta, ETA) < 1,),
        bound=(2 * Delta / (eta * T) + eta * L * sigma2 / n + NOISY) / (1 - USED),
        where={eta: ETA},
        derive=nonconvex,
        setting=SETTING,
        tuned=Tuned(
            step=sp.Min(SHORT, (1 - mom) * sp.sqrt(4 * Delta * n / (3 * L * T * sigma2))),
            value=8 * L * Delta / ((1 - mom) * T) + 4 * sp.sqrt(3 * L * Delta * sigma2 / (n * T)),
            rate_T=-HALF,
            rate_n=-HALF,
            compute=power_step(SHORT, below(TWICE)),
        ),
        limits=(Limit("bsp-nonconvex", {mom: ZERO}, Kind.IMPLIED_BY),),
    ),
)


# --- Per-step inequalities ---


def _eta(values: Values) -> float:
    return values["gam"] / (1 - values["mom"])


def _steps(values: Values) -> Floats:
    return np.full(int(values["T"]), _eta(values))


def _descent(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    # master: the descent lemma, summed over t
    return master(measured, {**values, "gam": _eta(values)})


def _momentum_offset(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    """Bound the average of |x - v|^2 = |eta mom m|^2."""
    mom = values["mom"]
    drift = average(measured.mean_gradient) / (1 - mom) ** 2
    noise = values["sigma2"] / (values["n"] * (1 - mom**2))
    return average(measured.spread), 2 * (_eta(values) * mom) ** 2 * (drift + noise)


_PLAIN = entry("momentum-nonconvex", _descent, gradient_at_x, perturbation=_momentum_offset)

ENTRIES = {"momentum-nonconvex": replace(_PLAIN, steps=_steps)}


# --- Trials ---

FORGOTTEN = Control("momentum 0.9 instead of none", "identity", {"mom": 0.9})
LESS = Control("momentum 0.9 instead of 0.5", "identity", {"mom": 0.9})


def trials() -> list[Trial]:
    """Return the trials, each followed by its negative controls."""
    plain = Trial("momentum-nonconvex", "iso", n=8, T=200, gam=0.1)
    half = replace(plain, mom=0.5)
    heavy = replace(plain, mom=0.9, gam=0.005)
    nc = replace(heavy, problem="nc", options={"zeta2": 1.0}, n=4)
    return [
        *broken_by(replace(plain, T=400, options={"radius": 0.0}), FORGOTTEN),
        *broken_by(half, LESS, SHARED),
        *broken_by(half, TOO_FAR, gam=0.4)[1:],
        heavy,
        *broken_by(replace(heavy, options={"d": 100}), FROZEN)[1:],
        *broken_by(nc, ALONE),
        replace(heavy, mom=0.99, gam=0.00005, T=400),
    ]


# --- Rates ---

RATES: Rates = {
    "momentum-nonconvex": (replace(RATE_ISO, mom=0.5), RATE_LONG, RATE_WIDE),
}
