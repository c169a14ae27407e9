"""The two descent lemmas for the gap F = E f(v) - f*: one for convex, one for strongly convex f_i.

Let v move by -gam times the mean gradient, with gam L <= 1. Let the gradients be computed at mean
squared distance P from v, and let z = v - x*. Then `convex_step` gives

    |z'|^2 <= |z|^2 - 2 gam F + gam L P + gam^2 sigma2 / n.

`mean_gap` averages this over T steps. `weighted_gap` spends one gam F on F >= (mu/2) |z|^2, so that
|z|^2 contracts by rho = 1 - gam mu / 2, and averages with weights in proportion to rho^-t:

    mean_gap      F <= R2 / (2 gam T)                  + gam sigma2 / (2 n) + L P / 2
    weighted_gap  F <= (mu/2) R2 rho^T / (1 - rho^T)   + gam sigma2 / n     + L P

A theorem pairs one of them with its algorithm's bound on P, the drift. `weighted_gap` needs that
bound at every step, and `mean_gap` only on average.
"""

from functools import partial

import sympy as sp

from theory.catalogue.shared import bounds, lemmas
from theory.catalogue.shared.lemmas import X_NEXT, F, cross_term, sq
from theory.proof.derivation import Proof
from theory.proof.forms import Inequality, Scalar, Vector
from theory.proof.rules import telescope, weighted_telescope
from theory.proof.setting import SGD, V_ERROR
from theory.symbols import R2, L, gam

EXACT_GRADIENT = "gy"  # at the points y_i
NOTATION = {EXACT_GRADIENT: SGD.notation["g"]}

z = Vector.mean(V_ERROR)
g = Vector.mean(EXACT_GRADIENT)
WINDOW_SQUARES = Scalar("sum|g|^2")


def convex_step(proof: Proof, offset: Vector, step: sp.Expr = gam) -> Inequality:
    """Bound |z'|^2 for y - v = `offset`. The term -(step / L - step^2) |g|^2 is still there."""
    claim = lemmas.distance_step(proof, X_NEXT, z, g, step)
    return proof.substitute(claim, proof.axiom("three_point", F, g, z, offset), cross_term(g, z))


def delayed_step(proof: Proof, longest: sp.Expr) -> Inequality:
    """Return `convex_step` for a model that lacks up to `longest` updates.

    Their exact part leaves a multiple of WINDOW_SQUARES, and their noise one of the step's delay.
    """
    claim = convex_step(proof, gam * (Vector.mean("sum g") + Vector.mean("sum e")))
    mean_noise = partial(lemmas.mean_noise, proof)
    return bounds.bound_window(proof, claim, longest, WINDOW_SQUARES, False, mean_noise)


def mean_gap(proof: Proof, offset: Vector, drift: Inequality, step: sp.Expr = gam) -> sp.Expr:
    """Bound the average of F, if `drift` bounds that of |y - v|^2 for y - v = `offset`."""
    claim = proof.absorb(convex_step(proof, offset, step), sq(g), at={step: 1 / L})
    claim = telescope(proof, claim, sq(z), X_NEXT, R2)
    return proof.expand(proof.isolate(proof.substitute(claim, drift, sq(offset)), F))


def weighted_average(
    proof: Proof, claim: Inequality, error: Vector = z, after: Scalar = X_NEXT
) -> Inequality:
    """Average a bound on |z'|^2 with weights; the gap pays for the contraction of z = `error`."""
    claim = weighted_telescope(proof, claim, sq(error), after, R2)
    return proof.substitute(claim, proof.axiom("quadratic_growth", F, error), sq(error))


def weighted_gap(proof: Proof, offset: Vector, drift: sp.Expr) -> sp.Expr:
    """Bound the weighted average of F, if |y - v|^2 <= `drift` at every step."""
    proof.perturbation = proof.expand(drift)
    claim = proof.absorb(convex_step(proof, offset), sq(g), at={gam: 1 / L})
    claim = weighted_average(proof, claim)
    claim = proof.substitute(claim, proof.use_bound(sq(offset), drift, "for all t"), sq(offset))
    return proof.expand(proof.isolate(claim, F))
