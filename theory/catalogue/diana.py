"""DIANA: unbiased compression of the difference between a gradient and a learned shift h_i.

Per-step inequalities, with a = 1 / (1 + omega) and D_t = (1/n) sum_i |h_i - grad f_i(x*)|^2:

descent       e_{t+1} <= (1 - gam mu) e_t - 2 gam (f(x_t) - f*) + gam^2 |m|^2
                         + gam^2 (sigma2 / n + |mean q|^2)
perturbation  a avg D_t <= D_0 / T + a (avg (1/n) sum |grad f_i(x_t) - grad f_i(x*)|^2 + sigma2)
compression   the compression variance is proportional to |g_i - h_i|^2, not to |g_i|^2

Notation gam step size | sigma2 gradient variance | zeta2 heterogeneity | zs heterogeneity at x* |
         R2 = |x0 - x*|^2 | omega relative variance of an unbiased compressor

Test problems: iso (isotropic quadratic), heta (quadratics with different curvatures).
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import sympy as sp

from theory.catalogue.unbiased import faithful, own
from theory.empirical.grids import RATE_MASK, RATE_SHORT, RATE_WIDE, Rates
from theory.empirical.inequalities import Values, average, entry, heard, last
from theory.empirical.measured import Measured
from theory.empirical.trial import BENT, BIASED, SHARED, TOO_FAR, Control, Trial, broken_by
from theory.proof import lemmas
from theory.proof.bounds import component, whole
from theory.proof.derivation import Proof
from theory.proof.forms import Claim, Scalar, Vector, inner
from theory.proof.lemmas import LOSS, LOSSES, NOISE, F, sq
from theory.proof.lyapunov import potential
from theory.proof.rules import unroll
from theory.proof.runs import Array, Run
from theory.proof.setting import (
    SGD,
    UNBIASED,
    Meaning,
)
from theory.proof.tuning import below, forgetting, log_step
from theory.statement import INDEPENDENT_NOISE, Assumption, Kind, Measure, Source
from theory.symbols import symbol
from theory.testbed import Floats
from theory.theorem import Limit, Theorem, Tuned

__all__ = ["ENTRIES", "RATES", "THEOREMS", "trials"]

n, T, gam, L, mu = (symbol(x) for x in ("n", "T", "gam", "L", "mu"))
omega, R2, sigma2, zs = (symbol(x) for x in ("omega", "R2", "sigma2", "zs"))

# --- Notation of the proofs ---


def _shifts(r: Run) -> Array:
    """Return the shifts h_i, from the messages of earlier steps."""
    return r.iterate(
        np.zeros(r.y.shape[1:]), lambda h, t: h + r.trial.refers * (r.decompressed[t] - h)
    )


SETTING = SGD.but(
    "omega",
    names={
        "u": Meaning("grad f_i(x) - grad f_i(x*)", lambda r: r.exact - r.gradients(r.star)),
        "d": Meaning(
            "h_i - grad f_i(x*), the error of the shifts",
            lambda r: _shifts(r) - r.gradients(r.star),
        ),
    },
    **UNBIASED,
)

# --- Theorems and proofs ---

LOST, X_NEXT, WRONG, WRONG_NEXT = Scalar("Var q"), Scalar("X'"), Scalar("D"), Scalar("D'")
z, u, d = Vector.mean("z"), Vector.stack("u"), Vector.stack("d")
SHARE, ONE = 1 / (1 + omega), sp.Integer(1)


def _compression_error(proof: Proof, claim: Claim) -> Claim:
    """Bound the compression variance by omega |g_i - h_i|^2, g_i - h_i = u_i - d_i + xi_i."""
    upper = lemmas.drop_noise(proof, proof.axiom("relative_loss", u - d + NOISE, LOST))
    return proof.substitute(claim, lemmas.stack_noise(proof, upper), LOST)


def _shift_error(proof: Proof, claim: Claim) -> Claim:
    """Substitute D = (1/n) sum_i |d_i|^2."""
    total = proof.define(WRONG, d.part("mean"), d.part("deviation"))
    return proof.substitute(claim, total, sq(d.part("mean")))


def _model_step(proof: Proof) -> Claim:
    """Bound |z|^2 after a step along the mean gradient plus noise and compression error."""
    claim = proof.define(X_NEXT, z - gam * (u.part("mean") + NOISE.part("mean") + LOSS))
    claim = lemmas.mean_noise(proof, lemmas.drop_noise(proof, lemmas.drop_loss(proof, claim)))
    claim = proof.substitute(claim, proof.axiom("own_losses", LOSS, LOST), sq(LOSS))
    claim = _compression_error(proof, claim)
    (cross,) = inner(u.part("mean"), d.part("mean")).terms
    return _shift_error(proof, proof.substitute(claim, proof.axiom("young", u, -d, ONE), cross))


def _shift_step(proof: Proof) -> Claim:
    """Bound the shift update: D' <= (1 - a) D + a (|u|^2 + sigma2), a = 1 / (1 + omega)."""
    error = d + SHARE * (u - d + NOISE + LOSSES)
    claim = proof.define(WRONG_NEXT, error.part("mean"), error.part("deviation"))
    claim = lemmas.stack_noise(proof, lemmas.drop_noise(proof, lemmas.drop_loss(proof, claim)))
    claim = proof.substitute(claim, proof.axiom("pythagoras", LOSSES, LOST), sq(LOSS))
    return _shift_error(proof, _compression_error(proof, claim))


def _absorb_gradients(proof: Proof, claim: Claim) -> Claim:
    """Contract |z|^2 by strong convexity, and absorb the |u_i|^2 into the gap f(x) - f*."""
    ubar, rest = u.part("mean"), sq(u.part("deviation"))
    (cross,) = inner(ubar, z).terms
    claim = proof.substitute(claim, proof.axiom("strong_convex_gap", F, ubar, z), cross)
    gap = proof.axiom("smooth_gap_on_average", F, u)
    claim = proof.substitute(claim, gap, rest)
    claim = proof.substitute(claim, proof.absorb(gap, rest), sq(ubar))
    return proof.absorb(claim, F, at={L: 1 / (gam * (1 + 6 * omega / n))})


def strongly_convex(proof: Proof) -> sp.Expr:
    """|z|^2 + c D contracts by 1 - gam mu, D = (1/n) sum_i |d_i|^2, d_i = h_i - grad f_i(x*).

    z = x - x*, u_i = grad f_i(x) - grad f_i(x*); the mean of all grad f_i(x*) is 0.
    """
    V, V_NEXT, weight = Scalar("V"), Scalar("V'"), 4 * gam**2 * omega * (1 + omega) / n
    before = potential(proof, V, {sq(z): ONE, WRONG: weight})
    after = potential(proof, V_NEXT, {X_NEXT: ONE, WRONG_NEXT: weight})
    claim = proof.substitute(after, _model_step(proof), X_NEXT)
    claim = _absorb_gradients(proof, proof.substitute(claim, _shift_step(proof), WRONG_NEXT))
    claim = proof.substitute(claim, before, sq(z))
    claim = proof.absorb(claim, WRONG, at={mu: SHARE / (2 * gam)})
    first = whole("g*")
    heterogeneity = proof.isolate(proof.axiom("pull_at_minimum", first), sq(first))
    reached = unroll(proof, claim, V, V_NEXT, R2 + weight * heterogeneity, forever=True)
    return component(proof, after, V_NEXT, reached, X_NEXT)


MISHCHENKO = Source(
    "Mishchenko, Gorbunov, Takac, Richtarik",
    2019,
    "Distributed learning with compressed gradient differences",
    "arXiv:1901.09269; here with the constants of its Lyapunov function, for any omega",
)

NOISE_OF_ALL = (1 + 5 * omega) * sigma2  # variance including compression
START = 4 * gam**2 * omega * (1 + omega) * zs / n
K = forgetting(NOISE_OF_ALL)  # the factor by which |x - x*|^2 must shrink
LONGEST = 1 / (6 * L * (1 + omega))  # a sufficient step size limit

THEOREMS = (
    Theorem(
        name="diana",
        source=MISHCHENKO,
        measure=Measure.DIST,
        statement="q_i = C(g_i(x) - h_i); x <- x - gam mean_i (h_i + q_i); h_i <- h_i + q_i / (1 "
        "+ omega). Initially h_i = 0. C is unbiased; the f_i may differ arbitrarily. 6 gam L (1 "
        "+ omega) <= 1 is sufficient.",
        assumes=frozenset(
            {
                Assumption.EACH_CONVEX,
                Assumption.STRONGLY_CONVEX,
                Assumption.FAITHFUL,
                Assumption.OWN_ERRORS,
                Assumption.APART_AT_MINIMUM,
            }
        )
        | INDEPENDENT_NOISE,
        conditions=(gam * L * (1 + 6 * omega / n) <= 1, 2 * gam * mu * (1 + omega) <= 1),
        bound=(1 - gam * mu) ** T * (R2 + START) + gam * NOISE_OF_ALL / (n * mu),
        derive=strongly_convex,
        setting=SETTING,
        tuned=Tuned(
            step=sp.log(K) / (mu * T),
            value=NOISE_OF_ALL * (1 + sp.log(K)) / (n * mu**2 * T)
            + 4 * omega * (1 + omega) * zs * sp.log(K) ** 2 / (n * mu**2 * T**2),
            rate_T=sp.Integer(-1),
            rate_n=sp.Integer(-1),
            compute=log_step(
                LONGEST,
                below((1 - gam * mu) ** T * R2 + START + gam * NOISE_OF_ALL / (n * mu)),
                NOISE_OF_ALL,
            ),
            assuming=(K >= 1, sp.log(K) <= LONGEST * mu * T),
        ),
        limits=(Limit("bsp-sc-const", {omega: sp.Integer(0)}, Kind.IMPLIED_BY),),
    ),
)


# --- Per-step inequalities ---


def _descent(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    gam, e = values["gam"], measured.error
    left = e[:, 1:] - (1 - gam * values["mu"]) * e[:, :-1] + 2 * gam * measured.loss[:, :-1]
    left = average(left) / gam**2 - average(measured.mean_gradient)
    # words: the compression statistics; lost: |mean compression error|^2
    return left, values["sigma2"] / values["n"] + average(measured.words.lost)


def _reference_sides(measured: Measured, values: Values) -> tuple[Floats, Floats]:
    """The shifts approach the gradients at x*, up to noise and the gradient change from x* to x."""
    messages, fraction = measured.words, 1 / (1 + values["omega"])
    forcing = average(messages.away) + values["sigma2"]  # away: mean |grad f_i(x) - grad f_i(x*)|^2
    # astray: mean |h_i - grad f_i(x*)|^2
    return fraction * average(messages.astray), values["zs"] / values["T"] + fraction * forcing


_DEFAULT = entry("diana", _descent, last, perturbation=_reference_sides)
_COMPRESSION = {"compression": own, "faithful": faithful}

# heard: each step's mean decompressed gradient
ENTRIES = {"diana": replace(_DEFAULT, stages={**_DEFAULT.stages, **_COMPRESSION}, moves=heard)}


# --- Trials ---

QUIET = {"zeta2": 1.0, "sigma2": 0.0}

NO_SHIFTS = Control("gradients are compressed without shifts", "perturbation", {"refers": 0.0})
HASTY = Control("the shifts use step size 1", "perturbation", {"refers": 1.0})


def trials() -> list[Trial]:
    """Return the trials, each followed by its negative controls."""
    mask = Trial("diana", "iso", 4, 100, 0.1, {"zeta2": 1.0}, compressor="randk", k=6)
    # refers: the reference vector's step size, 0 if there is none
    mask = replace(mask, memory=0, refers=0.6)
    few = replace(mask, k=2, gam=0.05, refers=0.2)
    levels = replace(mask, options={"zeta2": 1.0, "d": 4}, compressor="qsgd", k=1, refers=0.5)
    return [
        *broken_by(mask, SHARED, HASTY),
        *broken_by(replace(mask, options=QUIET), NO_SHIFTS),
        *broken_by(few, BIASED)[1:],
        *broken_by(mask, TOO_FAR, gam=0.4)[1:],
        levels,
        replace(mask, problem="heta", options=BENT, gam=0.05, k=3, refers=0.5),
    ]


# --- Rates ---

RATE_SHIFTS = replace(RATE_MASK, T=1000, refers=0.5, seeds=100)
RATE_SHIFTS = replace(RATE_SHIFTS, options={"d": 2, "radius": 3.0, "sigma2": 0.1, "zeta2": 0.1})
RATES: Rates = {
    "diana": (RATE_SHIFTS, RATE_SHORT, RATE_WIDE[:4]),
}
