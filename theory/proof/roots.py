"""The stability of D2 on quadratics, from the roots of its characteristic polynomial.

D2 iterates X_{t+1} = W (2 X_t - X_{t-1} - gam (G_t - G_{t-1})) on models X with gradients G. For an
eigenvalue l of the mixing matrix W, the polynomial is z^2 - l (2 - gam L) z + l (1 - gam L).
"""

import sympy as sp

from theory.proof.algebra import is_zero
from theory.proof.derivation import Proof
from theory.proof.forms import cancel_factors
from theory.symbols import L, gam, lam_negative

z, eigenvalue, b, c0, w = sp.symbols("z l b c0 w")


def jury_criterion() -> bool:
    """Prove that z^2 + b z + c0 has roots |z| < 1 if 1 + b + c0, 1 - b + c0, 1 - c0 > 0.

    z = (1 + w)/(1 - w) takes the circle to a half plane: the polynomial becomes (1 - b + c0) w^2 +
    2 (1 - c0) w + (1 + b + c0), over (1 - w)^2. With positive coefficients both its roots have
    negative real parts, as their sum is negative, and their product positive.
    """
    transformed = sp.together((z**2 + b * z + c0).subs(z, (1 + w) / (1 - w)) * (1 - w) ** 2)
    return is_zero(transformed - ((1 - b + c0) * w**2 + 2 * (1 - c0) * w + (1 + b + c0)))


def stability_margins(proof: Proof) -> tuple[sp.Expr, sp.Expr]:
    """Return two stability margins of D2: at eigenvalue -neg for small steps, and for the mean.

    Both must be nonnegative. The conditions of `jury_criterion` are linear in l. They are positive
    at the smallest eigenvalue, where z = -1 becomes a root as gam -> 0, and nonnegative at l = 1,
    so they are positive in between.
    """
    label, step = proof.new_label("modes"), gam * L
    terms = {"next": z**2, "now": -2 * eigenvalue * z, "gradient": eigenvalue * step * z}
    terms |= {"before": eigenvalue, "previous gradient": -eigenvalue * step}
    polynomial = cancel_factors(sp.Add(*proof.mutate_numbers(label, terms)))
    if not is_zero(polynomial.subs(eigenvalue, 1) - (z - 1) * (z - 1 + step)):
        proof.refuse("the mean does not follow gradient descent")
    if not jury_criterion():
        proof.refuse("the stability criterion is not proved")
    at = {x: polynomial.subs(z, x) for x in (1, -1, 0)}
    small_step_margin = sp.expand(at[-1].subs(gam, 0))
    lowest = -small_step_margin.subs(eigenvalue, 0) / sp.diff(small_step_margin, eigenvalue)
    for form in (at[1], at[-1], 1 - at[0], 1 + at[0]):
        if not proof.domain.nonnegative(sp.expand(form.subs(eigenvalue, lowest)), strict=True):
            proof.refuse(f"{form} may not be positive at l = {lowest}")
        if not proof.domain.nonnegative(sp.expand(form.subs(eigenvalue, 1))):
            proof.refuse(f"{form} may be negative at l = 1")
    claim = f"the roots z of {polynomial} are stable for eigenvalues l >= {lowest} of W"
    proof._facts.add(claim, label, "the signs of the polynomial at z = 1, -1 and 0")
    proof._facts.stability_conditions["d2"] = (lam_negative <= -lowest,)
    return small_step_margin.subs(eigenvalue, -lam_negative), 1 + at[0].subs(eigenvalue, 1)
