"""Lemmas shared by several theorems.

A lemma is a function of the running proof, so a mutation of one of its axioms reaches every theorem
that uses it. The steps of a proof:

axiom(name, ...)      instantiate a named inequality of `theory.proof.axioms`
substitute(a, b, x)   eliminate the atom x from claim a with claim b
absorb, relax         drop a term of the right sign; enlarge a coefficient
sqrt, isolate         take square roots; solve for an atom
telescope, unroll     average over T steps; solve a recursion after <= r before + c

Notation  x: the models; v, xbar: the virtual and the mean model; z = x - x*, or the deviations of
          the models; g: the gradients; h = grad f(v); xi: the noise; F = E f - f*;
          e: the residual of error feedback
"""

from collections.abc import Callable

import sympy as sp

from theory.proof import rules
from theory.proof.derivation import Proof
from theory.proof.forms import Inequality, Inner, Norm, Scalar, Vector
from theory.statement import INDEPENDENT_NOISE, Assumption
from theory.symbols import Delta, L, delta, gam

F = Scalar("F")
F_NEXT = Scalar("F'")
F_AFTER_SYNC = Scalar("F''")
F_LOCAL = Scalar("F+")  # before communication, at any step
F_BEFORE_SYNC = Scalar("F_H")  # before communication, at step H
NOISE = Vector.stack("xi")
COMPRESSION_ERRORS = Vector.stack("q")  # compression errors, drawn after the gradient noise
COMPRESSION_ERROR = COMPRESSION_ERRORS.part("mean")
Q_VARIANCE = Scalar("Var q")
_VARIANCE = Scalar("noise")
X_NEXT = Scalar("X'")  # |v - x*|^2 after a step
D_NEXT = Scalar("D'")  # the consensus error after a step
V = Scalar("V")  # a Lyapunov function before a step
V_NEXT = Scalar("V'")  # and after it

SMOOTH_SGD = INDEPENDENT_NOISE | {Assumption.SMOOTH}  # what `descent` assumes
INDEPENDENT_COMPRESSORS = frozenset(
    {Assumption.UNBIASED_COMPRESSION, Assumption.INDEPENDENT_COMPRESSION}
)


def sq(vector: Vector) -> Inner:
    """Return the atom |u|^2 of a base vector u."""
    (base,) = vector.terms
    return Inner(base, base)


def cross_term(u: Vector, v: Vector) -> Inner:
    """Return the first atom of <u, v>, by which that product is eliminated from a claim."""
    # A mean is orthogonal to every deviation, so such a pair gives no atom.
    pairs = ((a, b) for a in u.terms for b in v.terms if {a.part, b.part} != {"mean", "deviation"})
    return Inner(*sorted(next(pairs)))


def define_mean_square(proof: Proof, claim: Inequality, name: Scalar, stack: Vector) -> Inequality:
    """Define `name` as (1/n) sum_i |u_i|^2 for the stack u, and eliminate |ubar|^2 from `claim`."""
    definition = proof.define(name, stack.part("mean"), stack.part("deviation"))
    return proof.substitute(claim, definition, sq(stack.part("mean")))


def drop_noise(proof: Proof, claim: Inequality) -> Inequality:
    """Remove the inner products of the noise with vectors fixed before it is drawn."""
    for atom in claim.form.terms:
        if not isinstance(atom, Inner):
            continue
        fixed, noise = sorted((atom.left, atom.right), key=lambda base: base in NOISE.terms)
        if fixed in (*NOISE.terms, *COMPRESSION_ERRORS.terms) or noise not in NOISE.terms:
            continue
        orthogonal = proof.axiom("martingale_orthogonal", Vector.of(fixed), Vector.of(noise))
        claim = proof.substitute(claim, orthogonal, atom)
    return claim


def drop_compression_error(proof: Proof, claim: Inequality) -> Inequality:
    """Remove the inner products of the compression error with vectors fixed before compression."""
    for atom in claim.form.terms:
        if not isinstance(atom, Inner) or atom.nonnegative:
            continue
        fixed, error = sorted((atom.left, atom.right), key=lambda b: b in COMPRESSION_ERRORS.terms)
        if error in COMPRESSION_ERRORS.terms:
            orthogonal = proof.axiom("compression_orthogonal", Vector.of(fixed), Vector.of(error))
            claim = proof.substitute(claim, orthogonal, atom)
    return claim


def drop_random_terms(proof: Proof, claim: Inequality) -> Inequality:
    """Remove the inner products with the compression error, then those with the noise."""
    return drop_noise(proof, drop_compression_error(proof, claim))


def mean_compression_error(proof: Proof, claim: Inequality) -> Inequality:
    """E|mean_i q_i|^2 = Var q / n for independent compression errors."""
    averaged = proof.axiom("independent_compression", COMPRESSION_ERROR, Q_VARIANCE)
    return proof.substitute(claim, averaged, sq(COMPRESSION_ERROR))


def mean_noise(proof: Proof, claim: Inequality) -> Inequality:
    """E|mean_i xi_i|^2 <= sigma2 / n."""
    atom = sq(NOISE.part("mean"))
    claim = proof.substitute(claim, proof.axiom("independent", NOISE, _VARIANCE), atom)
    return proof.substitute(claim, proof.axiom("bounded_variance", _VARIANCE), _VARIANCE)


def worker_noise(proof: Proof, claim: Inequality) -> Inequality:
    """(1/n) sum_i E|xi_i|^2 <= sigma2."""
    split = proof.axiom("pythagoras", NOISE, _VARIANCE)
    claim = proof.substitute(claim, split, sq(NOISE.part("mean")))
    return proof.substitute(claim, proof.axiom("bounded_variance", _VARIANCE), _VARIANCE)


def deviation_noise(proof: Proof, claim: Inequality) -> Inequality:
    """(1/n) sum_i E|xi_i - mean xi|^2 <= sigma2 (1 - 1/n)."""
    split = proof.axiom("pythagoras", NOISE, _VARIANCE)
    claim = proof.substitute(claim, split, sq(NOISE.part("deviation")))
    return mean_noise(proof, claim)


def descent(proof: Proof, gradient: Vector, step: Vector, after: Scalar = F_NEXT) -> Inequality:
    """Return the descent lemma F' <= F + <gradient, s> + (L/2)|s|^2 + gam^2 (L/2) sigma2/n.

    `gradient` is the gradient at the current point, `step` is -gam times the mean stochastic
    gradient, and s is `step` without its noise.
    """
    claim = proof.axiom("descent", F, after, gradient, step)
    return mean_noise(proof, drop_noise(proof, claim))


def distance_step(
    proof: Proof, after: Scalar, z: Vector, g: Vector, step: sp.Expr = gam
) -> Inequality:
    """E|z - step (g + mean xi)|^2 <= |z - step g|^2 + step^2 sigma2/n; the left side is `after`."""
    claim = proof.define(after, z - step * (g + NOISE.part("mean")))
    return mean_noise(proof, drop_noise(proof, claim))


def gradient_step(proof: Proof, claim: Inequality, z: Vector, g: Vector) -> Inequality:
    """|z - gam g|^2 <= rho^2 |z|^2, rho = max(|1 - gam mu|, |1 - gam L|).

    `claim` contains the expanded left side; gam may vary. Co-coercivity eliminates <g, z>. The
    remaining |g|^2 is bounded from below if its coefficient is negative (small step sizes), and
    from above otherwise.
    """
    cocoercive = proof.axiom("strongly_cocoercive", g, z)
    claim = proof.substitute(claim, cocoercive, cross_term(g, z))
    is_small = proof.domain.nonnegative(-claim.form[sq(g)])
    bound = proof.axiom("expansive_gradient" if is_small else "smooth", g, z)
    return proof.substitute(claim, bound, sq(g))


def nonexpansive(proof: Proof, claim: Inequality, z: Vector, g: Vector) -> Inequality:
    """|z - gam g|^2 <= |z|^2 over deviations, for gam <= 2/L and identical convex functions."""
    cocoercive = proof.axiom("cocoercive_pairs", g, z)
    claim = proof.substitute(claim, cocoercive, cross_term(g, z))
    return proof.absorb(claim, sq(g), at={gam: 2 / L})


def drift(
    proof: Proof, y: Vector, z: Vector, *, iid: bool, mixed: Vector | None = None
) -> Inequality:
    """|y| <= (1 + gam L)|z| + gam sqrt(zeta2), y = z - gam (u + w) over deviations.

    u_i = grad f_i(x_i) - grad f_i(xbar), w_i = grad f_i(xbar) - grad f(xbar); w = 0 for identical
    f_i (`iid`). With `mixed` = W z the step is y = W z - gam (u + w), and lam replaces the 1.
    """
    u = Vector.stack("u")
    w = Vector.deviation("w")

    # |y| <= |z| + gam |u~| + gam |w|, where |u~| <= L |z|, and |W z| <= lam |z| if it is mixed.
    lipschitz = proof.absorb(proof.axiom("smooth", u, z), sq(u.part("mean")))
    claim = proof.axiom("minkowski", y, (mixed or z) - gam * (u.part("deviation") + w))
    if mixed is not None:
        contraction = proof.sqrt(proof.axiom("mixing", z, mixed))
        claim = proof.substitute(claim, contraction, Norm(*mixed.terms))
    claim = proof.substitute(claim, proof.sqrt(lipschitz), Norm(*u.part("deviation").terms))

    # |w| is 0, or at most sqrt(zeta2).
    if iid:
        return proof.substitute(claim, proof.axiom("identical_objectives", w), Norm(*w.terms))
    return proof.substitute(claim, proof.sqrt(proof.axiom("heterogeneity", w)), Norm(*w.terms))


def consensus(
    proof: Proof, *, gossip: bool = False, iid: bool = False, mix_first: bool = False
) -> tuple[Inner, rules.ConsensusBound]:
    """Bound D = (1/n) sum_i E|x_i - xbar|^2 under local steps, with or without gossip.

    Without gossip the bound holds at step k of a round that starts at D = 0. With gossip after each
    step, or before it if `mix_first`, it holds for all t.
    """
    y = Vector.deviation("y")
    z = Vector.deviation("z")
    mixed = Vector.deviation("W z" if mix_first else "x'")
    y_bound = drift(proof, y, z, iid=iid, mixed=mixed if mix_first else None)

    # D' <= |y|^2 + gam^2 sigma2 (1 - 1/n), times lam^2 if gossip follows the step.
    noisy = y - gam * NOISE.part("deviation")
    if gossip and not mix_first:
        claim = proof.axiom("mixing", noisy, mixed)
        claim = proof.substitute(claim, proof.define(D_NEXT, mixed), sq(mixed))
    else:
        claim = proof.define(D_NEXT, noisy)
    claim = deviation_noise(proof, drop_noise(proof, claim))
    return sq(z), rules.unroll_drift_and_noise(proof, y_bound, claim, sq(z), D_NEXT, forever=gossip)


def perturbed_descent(
    proof: Proof,
    bound: Inequality,
    distance2: Inner,
    step: Callable[[Vector], Vector] | None = None,
    exchange: Inequality | None = None,
) -> sp.Expr:
    """Bound the average of |grad f(xbar)|^2 when workers take gradients at x_i != xbar.

    The mean gradient is h + ubar, |ubar|^2 <= L^2 D, and `bound` bounds the average of D. `step`
    maps a mean gradient to the change of xbar, or of a virtual iterate v; the default multiplies by
    -gam. `exchange`, of the form F'' <= F_H + c, bounds the effect of communication every H steps.
    """
    h = Vector.mean("h")
    u = Vector.stack("u")
    ubar = u.part("mean")
    z = Vector.of(distance2.left)

    # At the step size gam: F' <= F - (gam/2) |h|^2 + (gam/2) L^2 D + gam^2 L sigma2 / (2 n)
    gradient = h + ubar + NOISE.part("mean")
    update = step(gradient) if step else -gam * gradient
    claim = descent(proof, h, update, F_NEXT if exchange is None else F_LOCAL)
    claim = proof.substitute(claim, proof.axiom("square", h + ubar), cross_term(h, ubar))
    lipschitz = proof.absorb(proof.axiom("smooth", u, z), sq(u.part("deviation")))
    claim = proof.substitute(claim, lipschitz, sq(ubar))

    if exchange is not None:
        claim = rules.amortize_round_cost(
            proof, claim, exchange, F_BEFORE_SYNC, F_AFTER_SYNC, (F_LOCAL, F_NEXT)
        )

    # Average over t, where F falls by at most Delta in all, and insert the bound on D.
    claim = rules.telescope(proof, claim, F, F_NEXT, Delta)
    return proof.isolate(proof.substitute(claim, bound, distance2), sq(h))


def residual_step(
    proof: Proof, h: Vector, e: Vector, residual: Scalar, after: Scalar
) -> Inequality:
    """E' <= (1-delta/2) E + 2 gam^2 (1-delta)/delta (|h|^2 + zeta2) + gam^2 (1-delta) sigma2.

    E = (1/n) sum_i E|e_i|^2, e' = p - C(p), p = e + gam (g + xi), g_i = grad f_i(x), h their mean.
    """
    w = Vector.deviation("w")
    error = Vector.stack("e'")
    g = h + w

    # E' <= (1 - delta) (|e + gam g|^2 + gam^2 sigma2)
    claim = proof.axiom("contraction", e + gam * (g + NOISE), error)
    claim = define_mean_square(proof, claim, after, error)
    claim = worker_noise(proof, drop_noise(proof, claim))

    # Young's inequality with (1 - delta) (1 + s) = 1 - delta/2, scaled to allow delta = 1.
    young = proof.axiom("young", delta * e, 2 * (1 - delta) * gam * g, sp.S.One)
    claim = proof.substitute(claim, young, cross_term(e, h))
    for atom in (sq(h), sq(w)):
        claim = proof.relax(claim, atom, 2 / (2 - delta))
    claim = proof.substitute(claim, proof.axiom("heterogeneity", w), sq(w))
    return define_mean_square(proof, claim, residual, e)


def average_residual(proof: Proof, h: Vector, e: Vector, residual: Scalar) -> Inequality:
    """(delta/2) avg E <= 2 gam^2 (1-delta)/delta (avg |h|^2 + zeta2) + gam^2 (1-delta) sigma2."""
    after = Scalar("E'")
    claim = residual_step(proof, h, e, residual, after)
    return rules.telescope(proof, claim, residual, after, sp.Integer(0))
