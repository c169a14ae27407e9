"""Convergence of gradient tracking: workers estimate the mean gradient and step along it.

The heterogeneity zs enters only the initial value of the Lyapunov function V, so its effect
vanishes for large T. The per-step inequality, without noise:

perturbation  |x~| is at most V divided by its weight in V; V contracts by 1 - gam mu/2 per step

Notation:
    T:       number of steps
    gam:     step size
    L, mu:   smoothness and strong convexity constants
    R2:      |x_0 - x*|^2
    sigma2:  variance of a worker's stochastic gradient
    zs:      heterogeneity at the minimizer: mean_i |grad f_i(x*)|^2
    lam:     1 - spectral gap of the mixing matrix W
    rho:     contraction factor of a gradient step
    v:       the mean model, also written xbar
    X, G, Y: the workers' models, gradients and estimates of the mean gradient
    u':      the value of u after the step
    u~:      the deviation of u from its mean over workers

Test problems: het (quadratic with shifted worker minima), heta (quadratics with different
curvatures).
"""

from __future__ import annotations

from dataclasses import replace

import sympy as sp

from theory import catalogue
from theory.empirical.inequalities import (
    Entry,  # a theorem's named checks (`stages`), the quantity it bounds, its step sizes
    Values,
    average,  # over the steps
    constant,  # step size gam at every step
    last,  # |v_T - x*|^2
    quiet,  # checks that there is no noise
    smoothness,  # checks the mean gradient's distance from grad f(v)
)
from theory.empirical.measured import Measured
from theory.empirical.trial import (
    BENT,  # problem options: no noise, base curvatures from 0.5 to 1
    LOPSIDED,  # fault: the columns of W do not sum to 1
    NOISY,  # fault: gradients are noisy
    TOO_FAR,  # fault: the step size exceeds the theorem's limit
    Control,  # a fault: its description, the check that must fail, the changed trial fields
    Trial,  # a simulated run: theorem, problem, n, T, gam, problem options
    broken_by,  # [the trial, then one copy per fault]
)
from theory.evaluation import Evaluated
from theory.proof.bounds import (
    component,  # bounds one term of a bounded Lyapunov function
    given,  # a norm that is known by definition
    is_read,  # checks that an inequality has the expected coefficients
    norm,
    pull,  # |grad f_i(x*)| <= sqrt(zs), as a root mean square over workers
    shrink,  # a gradient step contracts distances by rho
    steep,  # |gradient difference| <= L |model difference|
    walk,  # the triangle inequality, with given bounds on its terms
    whole,  # one vector per worker, not split into mean and deviation
)
from theory.proof.derivation import Proof
from theory.proof.forms import (
    Atom,  # one inner product, norm or scalar
    Claim,  # an inequality or equality in a proof
    Form,  # a linear combination of inner products, norms and scalars
    Scalar,
    Vector,  # symbolic; `stack`: one per worker, the sum of its `mean` and `deviation`
)
from theory.proof.lyapunov import (
    potential,  # defines a Lyapunov function as a weighted sum
    step,  # combines the one-step inequalities of its terms
)
from theory.proof.rules import unroll
from theory.proof.runs import (
    Array,
    Run,
    later,  # the value one step later
)
from theory.proof.setting import (
    NAMES,  # the names that most proofs use
    Meaning,
    Setting,
)
from theory.statement import Assumption, Measure, Source
from theory.symbols import symbol
from theory.testbed import Floats
from theory.theorem import Limit, Theorem

__all__ = ["ENTRIES", "THEOREMS", "trials"]

T, gam, L, mu = (symbol(x) for x in ("T", "gam", "L", "mu"))
lam, R2, zs, rho = (symbol(x) for x in ("lam", "R2", "zs", "rho"))

# --- Notation of the proofs ---
# A setting selects the iteration and evaluates each name of the proof on a simulated `run`, where
# `star` is x*; `exact` is the noise-free gradients; `sampled` is the stochastic gradients; `mix` is
# multiplication by W.


def _tracker(run: Run) -> Array:
    g = run.sampled
    return run.iterate(g[0], lambda y, t: run.matrices[0] @ y + g[t + 1] - g[t])


SETTING = Setting(NAMES).but(
    names={
        "y": Meaning("the gradient trackers Y", _tracker),
        "W y": Meaning("y after gossip", lambda run: run.mix(_tracker(run))),
        "j": Meaning(
            "the change of grad f_i(x_i) in the step", lambda run: later(run.exact) - run.exact
        ),
        "w": Meaning(
            "grad f_i(x_0) - grad f_i(x*)",
            lambda run: run.initial(run.exact) - run.gradients(run.star),
        ),
    },
    topology="ring",
    order="tracking",
)

# --- Theorems and proofs ---

MINUS_ONE = sp.Integer(-1)
V, V_NEXT = Scalar("V"), Scalar("V'")
APART = 2 * mu / (L * (1 - lam))  # weights in V of the consensus and tracking errors
HEADING = mu / (2 * L**2)


def tracking(proof: Proof) -> sp.Expr:
    """V = |z| + APART |x~| + HEADING |y~| contracts by 1 - gam mu/2, z = xbar - x*.

    ybar = gbar = h + ubar, h = grad f(xbar), u = grad f_i(x_i) - grad f_i(xbar). y' = W y + j, and
    the change j of the gradients is at most L times the change of x.
    """
    z, h, p, after = (Vector.mean(name) for name in ("z", "h", "p", "z'"))
    x, y, u, ubar = Vector.deviation("x"), Vector.deviation("y"), whole("u"), Vector.mean("u")
    u_bound = steep(proof, u, x, ubar)
    z_bound = walk(proof, after, p - gam * ubar, shrink(proof, z, h, p), u_bound)
    is_read(proof, z_bound, {norm(z): rho, norm(x): gam * L, norm(after): MINUS_ONE})

    moved, x_next = Vector.deviation("a"), Vector.deviation("x'")
    x_bound = proof.root(proof.axiom("mixing", moved, x_next))
    # substitute(a, b, term) eliminates the term from inequality a by using b.
    x_bound = proof.substitute(x_bound, walk(proof, moved, x - gam * y), norm(moved))
    is_read(proof, x_bound, {norm(x): lam, norm(y): lam * gam, norm(x_next): MINUS_ONE})

    j, jump, update = whole("j"), Vector.deviation("j"), whole("d")
    update_bound = walk(proof, update, x_next - x - gam * h - gam * ubar, x_bound, u_bound)
    update_bound = proof.substitute(update_bound, proof.root(proof.axiom("smooth", h, z)), norm(h))
    j_bound = proof.substitute(steep(proof, j, update, jump), update_bound, norm(update))
    mixed, y_next = Vector.deviation("W y"), Vector.deviation("y'")
    y_bound = proof.root(proof.axiom("mixing", y, mixed))
    y_bound = walk(proof, y_next, mixed + jump, y_bound, j_bound)
    expected: dict[Atom, sp.Expr] = {norm(y_next): MINUS_ONE}
    expected |= {
        norm(z): gam * L**2,
        norm(x): L * (1 + lam + gam * L),
        norm(y): lam * (1 + gam * L),
    }
    is_read(proof, y_bound, expected)
    return _unroll_lyapunov(proof, (z_bound, x_bound, y_bound), (z, x, y), (after, x_next, y_next))


def _unroll_lyapunov(
    proof: Proof,
    claims: tuple[Claim, ...],
    here: tuple[Vector, ...],
    there: tuple[Vector, ...],
) -> sp.Expr:
    """Combine the three recursions with weights 1, APART and HEADING, and unroll the result."""
    weights = (sp.Integer(1), APART, HEADING)
    before = potential(proof, V, dict(zip(map(norm, here), weights, strict=True)))
    then = potential(proof, V_NEXT, dict(zip(map(norm, there), weights, strict=True)))
    for one, other, weight in zip(here, there, weights, strict=True):
        if before.form[norm(one)] != weight or then.form[norm(other)] != weight:
            proof.refuse("V and V' do not have the expected weights")
    parts = zip(claims, map(norm, there), strict=True)
    claim = step(proof, before, then, norm(here[0]), *parts)
    claim = proof.restate(claim, Form({a: proof.written(e) for a, e in claim.form.terms.items()}))
    for vector in here[1:]:
        # absorb drops a term after proving that its sign allows it.
        claim = proof.absorb(claim, norm(vector))
    final = unroll(proof, claim, V, V_NEXT, _initial_value(proof))
    return component(proof, then, V_NEXT, final, norm(there[0])) ** 2


def _initial_value(proof: Proof) -> sp.Expr:
    """Bound V at the common initial model, where |y~| <= L |x_0 - x*| + sqrt(zs)."""
    g, dev, w, star, z0 = whole("g0"), Vector.deviation("g0"), whole("w"), whole("g*"), whole("z0")
    first = walk(proof, g, w + star, steep(proof, w, z0), pull(proof, star))
    # shorter: a mean or a deviation is no larger than the norm over all workers.
    first = proof.substitute(proof.root(proof.axiom("shorter", g, dev)), first, norm(g))
    initial = Scalar("V0")
    named = potential(proof, initial, {norm(z0): sp.Integer(1), norm(dev): HEADING})
    first = proof.substitute(named, first, norm(dev))
    first = proof.substitute(first, given(proof, z0, sp.sqrt(R2)), norm(z0))
    return proof.isolate(first, initial)


NEDIC = Source(
    "Nedic, Olshevsky, Shi",
    2017,
    "Achieving geometric convergence for distributed optimization over time-varying graphs",
    "arXiv:1607.03218; adapted: adapt-then-combine order, by a Lyapunov function of norms",
)
THEOREMS = (
    Theorem(
        name="gradient-tracking",
        source=NEDIC,
        measure=Measure.DIST,
        statement="Y_0 = G_0, X_{t+1} = W (X_t - gam Y_t), Y_{t+1} = W Y_t + G_{t+1} - G_t, "
        "without noise. Common initial model. The f_i may differ: mean Y = mean G, and the "
        "effect of zs vanishes as T grows.",
        assumes=frozenset(
            {
                *(Assumption.SMOOTH, Assumption.STRONGLY_CONVEX),
                # APART_AT_MINIMUM: heterogeneity at x* is at most zs.
                *(Assumption.MIXING, Assumption.APART_AT_MINIMUM),
            }
        ),
        conditions=(4 * gam * L**2 <= mu * (1 - lam) ** 2,),
        bound=(1 - gam * mu / 2) ** (2 * T)
        * (sp.sqrt(R2) + HEADING * (L * sp.sqrt(R2) + sp.sqrt(zs))) ** 2,
        derive=tracking,
        setting=SETTING,
        # The bound is invariant under doubling the objectives and halving the step size.
        # Special cases in which the bound equals, or follows from, that of the named theorem.
        limits=(
            Limit("gradient-tracking", {gam: gam / 2, L: 2 * L, mu: 2 * mu, zs: 4 * zs}, target={}),
        ),
    ),
)


# --- Per-step inequalities ---
# ENTRIES holds the checks that runs must pass, by theorem. A check returns both sides of
# left <= right for each seed, from the claimed constants `values` and from `measured`:
#   spread: mean squared distance from v at which gradients are computed

NAME = "gradient-tracking"
_WEIGHT = Evaluated(NAME, APART)


def _consensus(measured: Measured, values: Values) -> tuple[Floats, float]:
    steps = range(1, int(values["T"]))  # consensus at t = 0
    allowed = sum(catalogue.THEOREMS[NAME].at(**{**values, "T": step}) for step in steps)
    return average(measured.spread), allowed / _WEIGHT(values) ** 2 / values["T"]


ENTRIES = {
    NAME: Entry(
        {"noise": quiet, "smoothness": smoothness, "perturbation": _consensus}, last, constant
    )
}


# --- Trials ---

DISCONNECTED = Control("workers never communicate", "perturbation", {"topology": "alone"})
# "atc" (adapt then combine) is plain decentralized SGD.
NO_TRACKING = Control("local gradients instead of tracked ones", "bound", {"order": "atc"})


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    ring = Trial("gradient-tracking", "heta", 4, 600, 0.05, BENT, topology="ring", seeds=2)
    ring = replace(ring, order="tracking")
    return [
        *broken_by(ring, LOPSIDED, DISCONNECTED, NO_TRACKING, NOISY),
        *broken_by(ring, TOO_FAR, gam=0.06)[1:],
        replace(ring, problem="het", options={"sigma2": 0.0, "spectrum": (0.5, 1.0)}),
    ]
