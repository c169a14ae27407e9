"""The stability of D2 on quadratics, from the roots of its characteristic polynomial.

D2 updates the workers' models X, which have the gradients G, by

    X_{t+1} = W (2 X_t - X_{t-1} - gam (G_t - G_{t-1})).

On a quadratic with curvature L and minimizer 0, G = L X. Along an eigenvector of the mixing matrix
W with eigenvalue l, the update is then a recursion of numbers. Its solutions are made of the powers
z^t of the roots of the characteristic polynomial

    p(z) = z^2 - l (2 - gam L) z + l (1 - gam L).

They decay if both roots are inside the unit circle. Jury's criterion decides that from the values
p(1), p(-1) and p(0), without solving for the roots.
"""

import sympy as sp

from theory.common.algebra import is_zero
from theory.proof.derivation import Proof, atomic
from theory.proof.forms import cancel_factors
from theory.symbols import L, gam, lam_negative

z = sp.Symbol("z")
eigenvalue = sp.Symbol("l")  # of W


def jury_criterion() -> bool:
    """Prove that p(z) = z^2 + b z + c has roots |z| < 1 if p(1), p(-1) and 1 - p(0) are positive.

    The substitution z = (1 + w) / (1 - w) maps the inside of the unit circle to the half plane
    Re w < 0. SymPy checks that it gives

        (1 - w)^2 p(z) = p(-1) w^2 + 2 (1 - p(0)) w + p(1).

    If these coefficients are positive, the two roots w have a negative sum and a positive product.
    So both lie in that half plane.
    """
    b, c, w = sp.symbols("b c w")
    polynomial = z**2 + b * z + c
    substituted = polynomial.subs(z, (1 + w) / (1 - w)) * (1 - w) ** 2
    expected = (1 - b + c) * w**2 + 2 * (1 - c) * w + (1 + b + c)
    return is_zero(sp.together(substituted) - expected)


def _characteristic_polynomial(proof: Proof, label: str) -> sp.Expr:
    """Return p(z): the update with all its terms on one side, and z^2, z, 1 for the three models.

    The terms have names so that mutation tests can change each and see the proof fail.
    """
    terms = {
        "next": z**2,
        "now": -2 * eigenvalue * z,
        "gradient": eigenvalue * gam * L * z,
        "before": eigenvalue,
        "previous gradient": -eigenvalue * gam * L,
    }
    return cancel_factors(sp.Add(*proof.mutate_numbers(label, terms)))


@atomic
def stability_margins(proof: Proof) -> tuple[sp.Expr, sp.Expr]:
    """Prove that D2 is stable in the theorem's domain, and return its two margins of stability.

    The margins must be nonnegative. The first, 1 - 3 neg, limits the smallest eigenvalue -neg of W.
    The second, 2 - gam L, limits the step size. The proof has three parts:

    1. The eigenvalue l = 1 belongs to the mean model, which must follow gradient descent.
    2. For small step sizes, a root leaves the circle at z = -1 once l is below a limit, -1/3.
    3. The quantities of Jury's criterion are linear in l. If they are positive at that limit and
       nonnegative at l = 1, they are positive for all eigenvalues in between.

    Raises `ProofError` if a part does not hold.
    """
    label = proof.new_label("modes")
    polynomial = _characteristic_polynomial(proof, label)

    # 1. Gradient descent has the root 1 - gam L. The first step of D2 removes the other root, 1.
    mean_polynomial = polynomial.subs(eigenvalue, 1)
    if not is_zero(mean_polynomial - (z - 1) * (z - 1 + gam * L)):
        proof.refuse("the mean does not follow gradient descent")

    # 2. At gam = 0, p(-1) = 1 + 3 l. The limit is where this line crosses zero.
    at_minus_one = polynomial.subs(z, -1)
    small_step_margin = sp.expand(at_minus_one.subs(gam, 0))
    intercept = small_step_margin.subs(eigenvalue, 0)
    limit = -intercept / sp.diff(small_step_margin, eigenvalue)

    # 3. p(0) is the product of the roots, so it must lie between -1 and 1.
    if not jury_criterion():
        proof.refuse("the stability criterion is not proved")
    at_one = polynomial.subs(z, 1)
    at_zero = polynomial.subs(z, 0)
    for quantity in (at_one, at_minus_one, 1 - at_zero, 1 + at_zero):
        at_limit = sp.expand(quantity.subs(eigenvalue, limit))
        if not proof.domain.nonnegative(at_limit, strict=True):
            proof.refuse(f"{quantity} may not be positive at l = {limit}")
        at_mean = sp.expand(quantity.subs(eigenvalue, 1))
        if not proof.domain.nonnegative(at_mean):
            proof.refuse(f"{quantity} may be negative at l = 1")

    claim = f"the roots z of {polynomial} are stable for eigenvalues l >= {limit} of W"
    proof._facts.add(claim, label, reason="the signs of the polynomial at z = 1, -1 and 0")
    # The axiom `d2_stable_modes` may be used only under this condition.
    proof._facts.stability_conditions["d2"] = (lam_negative <= -limit,)

    eigenvalue_margin = small_step_margin.subs(eigenvalue, -lam_negative)
    step_size_margin = 1 + at_zero.subs(eigenvalue, 1)
    return eigenvalue_margin, step_size_margin
