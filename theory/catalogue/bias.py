"""The bias of local and decentralized gradient descent on heterogeneous data.

Without noise, both converge to a fixed point at distance O(gam) from the minimizer. The theorems
bound this distance for strongly convex functions. The trials use quadratics with different
Hessians, for which `theory.exact.bias` computes the fixed point. The value `end` is its distance
from x*, and `way` its distance from x_0.

Each step contracts towards the fixed point X by rho = 1 - gam mu, so runs must satisfy:

end  | |v_T - x*| - |mean X - x*| | <= rho^T |x_0 - X|

Notation:
    T:      number of steps
    H:      local steps per round of communication
    k:      index of a step within its round
    gam:    step size
    L, mu:  smoothness and strong convexity constants
    R2:     |x_0 - x*|^2
    sigma2: variance of a worker's stochastic gradient
    zeta2:  heterogeneity: bound on mean_i |grad f_i - grad f|^2
    zs:     heterogeneity at the minimizer: mean_i |grad f_i(x*)|^2
    lam:    1 - spectral gap of the mixing matrix W
    rho:    contraction factor of a gradient step
    v:      the mean model, also written xbar
    u':     the value of u after the step

Test problems: heta (quadratics with different curvatures).
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import sympy as sp

from theory.empirical.inequalities import (
    Entry,  # a theorem's named checks (`stages`), the quantity it bounds, its step sizes
    Sides,  # the type of a check
    Values,
    constant,  # step size gam at every step
    last,  # |v_T - x*|^2
    quiet,  # checks that there is no noise
    smoothness,  # checks the mean gradient's distance from grad f(v)
)
from theory.empirical.measured import Measured
from theory.empirical.trial import (
    BENT,  # problem options: no noise, base curvatures from 0.5 to 1
    NOISY,  # fault: gradients are noisy
    TOO_FAR,  # fault: the step size exceeds the theorem's limit
    Control,  # a fault: its description, the check that must fail, the changed trial fields
    Trial,  # a simulated run: theorem, problem, n, T, gam, problem options
    broken_by,  # [the trial, then one copy per fault]
)
from theory.proof.bounds import (
    given,  # a norm that is known by definition
    norm,
    pull,  # |grad f_i(x*)| <= sqrt(zs), as a root mean square over workers
    rounds,  # records that rho^H < 1
    shrink,  # a gradient step contracts distances by rho
    steep,  # |gradient difference| <= L |model difference|
    walk,  # the triangle inequality, with given bounds on its terms
    whole,  # one vector per worker, not split into mean and deviation
)
from theory.proof.derivation import Proof
from theory.proof.forms import (
    Vector,  # symbolic; `stack`: one per worker, the sum of its `mean` and `deviation`
)
from theory.proof.rules import (
    average,  # over the H steps of a round
    contract,  # H steps of after <= r before
    repeat,  # H steps of after <= before + c
    unroll,
)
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

T, H, k, gam = (symbol(x) for x in ("T", "H", "k", "gam"))
L, mu, R2, zs = (symbol(x) for x in ("L", "mu", "R2", "zs"))
lam, rho, sigma2 = (symbol(x) for x in ("lam", "rho", "sigma2"))

# --- Notation of the proofs ---
# A setting selects the iteration and evaluates each name of the proof on a simulated `run`, where
# `star` is x*; `exact` is the noise-free gradients; `local` is the models before communication;
# `start` is a value at the round's first step; `end` is a value at the round's last step; `mix` is
# multiplication by W.


def _descended(run: Run, point: Array) -> Array:
    return np.asarray(point - run.gam * run.gradients(point))


def _from_minimum(run: Run) -> Array:
    """Return the local models of a round that starts at x*."""
    point = run.star
    for step in range(run.trial.H):
        point = np.where(run.scalar(run.k) > step, _descended(run, point), point)
    return point


def _shifted(run: Run) -> Array:
    """Return x* + c, where c = W (c - gam g*) has mean 0."""
    inverse = np.linalg.pinv(np.eye(run.trial.n) - run.matrices[0], 1e-9)
    return np.asarray(run.star - run.gam * inverse @ run.mix(run.gradients(run.star)))


LOCAL_GD = Setting(NAMES, points=(_from_minimum,)).but(
    "H",
    names={
        "y": Meaning(
            "a_i - x*, where a_i takes local steps from x* in each round",
            lambda run: _from_minimum(run) - run.star,
        ),
        "u": Meaning(
            "grad f_i(a_i) - grad f_i(x*)",
            lambda run: run.gradients(_from_minimum(run)) - run.gradients(run.star),
        ),
        "q": Meaning("the mean of y", lambda run: _from_minimum(run) - run.star),
        "q_0": Meaning(
            "q at the start of the round", lambda run: run.start(_from_minimum(run)) - run.star
        ),
        "q_H": Meaning(
            "q after H steps", lambda run: run.end(_descended(run, _from_minimum(run))) - run.star
        ),
        "z": Meaning("x_i - a_i", lambda run: run.x - _from_minimum(run)),
        "z_H": Meaning(
            "z after H steps", lambda run: run.end(run.local - _descended(run, _from_minimum(run)))
        ),
        "w": Meaning(
            "grad f_i(x_i) - grad f_i(a_i)",
            lambda run: run.exact - run.gradients(_from_minimum(run)),
        ),
        "s": Meaning("v - x* at the start of the round", lambda run: run.start(run.v) - run.star),
        "s'": Meaning("v - x* after the round", lambda run: run.end(later(run.v)) - run.star),
    },
)
GOSSIP_GD = Setting(NAMES, points=(_shifted,)).but(
    names={
        "c": Meaning(
            "the solution of c = W (c - gam g*) with mean 0", lambda run: _shifted(run) - run.star
        ),
        "z": Meaning("x_i - x* - c_i", lambda run: run.x - _shifted(run)),
        "z'": Meaning("z after the step", lambda run: later(run.x) - _shifted(run)),
        "g": Meaning(
            "grad f_i(x_i) - grad f_i(x* + c_i)",
            lambda run: run.exact - run.gradients(_shifted(run)),
        ),
        "u": Meaning(
            "grad f_i(x* + c_i) - grad f_i(x*)",
            lambda run: run.gradients(_shifted(run)) - run.gradients(run.star),
        ),
    },
    topology="ring",
)

# --- Theorems and proofs ---

ZERO = sp.Integer(0)
HETEROGENEITY = sp.sqrt(zs)  # norm of the workers' gradients at the minimizer
# The average of |y_k - x*| over k < H, for local steps y_k that start from x*.
MEAN_DRIFT = gam * HETEROGENEITY / (1 - rho) * (1 - (1 - rho**H) / (H * (1 - rho)))


def local(proof: Proof) -> sp.Expr:
    """Show that a round contracts by rho^H, and bound the drift of a round that starts at x*.

    Local steps from x* satisfy y' - x* = p - gam g*. The workers' gradients g* at x* sum to 0, so
    the mean q of y - x* changes only through u = grad f_i(y_k) - g*.
    """
    y, u, p, star = (whole(name) for name in ("y", "u", "p", "g*"))
    step = walk(proof, whole("y'"), p - gam * star, shrink(proof, y, u, p), pull(proof, star))
    y_bound = unroll(proof, step, norm(y), norm(whole("y'")), ZERO, steps=k)
    mean, _ = average(proof, norm(y), y_bound, MEAN_DRIFT)

    q, after, ubar = Vector.mean("q"), Vector.mean("q'"), Vector.mean("u")
    moves = walk(proof, after, q - gam * ubar, steep(proof, u, y, ubar))
    # substitute(a, b, term) eliminates the term from inequality a by using b.
    moves = proof.substitute(moves, mean, norm(y))
    first, last = Vector.mean("q_0"), Vector.mean("q_H")
    moves = repeat(proof, moves, norm(q), norm(after), norm(last), norm(first))
    moves = proof.substitute(moves, given(proof, first, ZERO), norm(first))
    moved = proof.bounded(norm(last), proof.isolate(moves, norm(last)), "a round from x*")

    z, w, p, end = map(whole, ("z", "w", "z'", "z_H"))
    s, s_next, end_mean = map(Vector.mean, ("s", "s'", "z_H"))
    closer = contract(proof, shrink(proof, z, w, p), norm(z), norm(p), norm(end), norm(s))
    # shorter: a mean or a deviation is no larger than the norm over all workers.
    closer = proof.substitute(proof.root(proof.axiom("shorter", end, end_mean)), closer, norm(end))
    rounds(proof)
    claim = walk(proof, s_next, end_mean + last, closer, moved)
    return proof.written(unroll(proof, claim, norm(s), norm(s_next), sp.sqrt(R2), steps=T / H)) ** 2


def gossip(proof: Proof) -> sp.Expr:
    """Compare the models with x* + c, where c = W (c - gam g*) and g* are the gradients at x*.

    A step maps x* + c to x* + c - gam W u, where u is the change of the gradients from x* to
    x* + c. The stack z = X - x* - c contracts by rho, and its mean is xbar - x*.
    """
    c, unmixed, star = map(Vector.deviation, ("c", "a", "g*"))
    claim = proof.root(proof.axiom("mixing", unmixed, c))
    to_star = proof.substitute(
        proof.root(proof.axiom("shorter", whole("g*"), star)),
        pull(proof, whole("g*")),
        norm(whole("g*")),
    )
    claim = proof.substitute(claim, walk(proof, unmixed, c - gam * star, to_star), norm(unmixed))
    c_bound = proof.isolate(claim, norm(c))
    c_claim = proof.bounded(norm(c), c_bound, "c is the fixed point")

    z, g, p, u, before, after = (whole(x) for x in ("z", "g", "p", "u", "y", "z'"))
    changed = proof.substitute(steep(proof, u, c), c_claim, norm(c))
    step = walk(proof, before, p - gam * u, shrink(proof, z, g, p), changed)
    # no_farther: gossip does not increase the norm.
    claim = proof.substitute(
        proof.root(proof.axiom("no_farther", before, after)), step, norm(before)
    )
    first, z0, mean = whole("z_start"), whole("z0"), Vector.mean("z'")
    start = walk(proof, first, z0 - c, given(proof, z0, sp.sqrt(R2)), c_claim)
    final = unroll(proof, claim, norm(z), norm(after), proof.isolate(start, norm(first)))
    z_bound = proof.bounded(norm(after), final, "after T steps")
    claim = proof.substitute(proof.root(proof.axiom("shorter", after, mean)), z_bound, norm(after))
    return proof.written(proof.isolate(claim, norm(mean))) ** 2


# The asymptotic bias of local GD, and the bound on |c| for gossip.
LOCAL_BIAS = L / mu * HETEROGENEITY * (gam * H / (1 - rho**H) - 1 / mu)
GOSSIP_OFFSET = lam * gam * HETEROGENEITY / (1 - lam)

KHALED = Source(
    "Khaled, Mishchenko, Richtarik",
    2019,
    "First analysis of local GD on heterogeneous data",
    "arXiv:1909.04715; adapted: a contraction argument bounds the bias of the fixed point",
)
YUAN = Source(
    "Yuan, Ling, Yin",
    2016,
    "On the convergence of decentralized gradient descent",
    "arXiv:1310.7063; adapted: adapt-then-combine order, by a contraction argument",
)
# APART_AT_MINIMUM: heterogeneity at x* is at most zs.
WITHOUT_NOISE = frozenset(
    {Assumption.SMOOTH, Assumption.STRONGLY_CONVEX, Assumption.APART_AT_MINIMUM}
)

THEOREMS = (
    Theorem(
        name="local-gd-bias",
        source=KHALED,
        measure=Measure.DIST,
        statement="x_i <- x_i - gam grad f_i(x_i), without noise; every H steps x_i <- mean_j "
        "x_j. The f_i may differ. The asymptotic bias is about gam (H - 1)/2 (L/mu) sqrt(zs).",
        assumes=WITHOUT_NOISE,
        conditions=(gam * (mu + L) <= 2, sp.Eq(sp.Mod(T, H), 0)),
        bound=(rho**T * sp.sqrt(R2) + (1 - rho**T) * LOCAL_BIAS) ** 2,
        where={rho: 1 - gam * mu},
        derive=local,
        setting=LOCAL_GD,
        # Special cases in which the bound equals, or follows from, that of the named theorem.
        limits=(Limit("bsp-sc-const", {H: sp.Integer(1)}, target={sigma2: ZERO}),),
    ),
    Theorem(
        name="gossip-gd-bias",
        source=YUAN,
        measure=Measure.DIST,
        statement="X <- W (X - gam G(X)), without noise. The f_i may differ. The asymptotic bias "
        "is at most gam lam/(1 - lam) (L/mu) sqrt(zs).",
        assumes=WITHOUT_NOISE | {Assumption.MIXING},
        conditions=(gam * (mu + L) <= 2,),
        bound=(rho**T * (sp.sqrt(R2) + GOSSIP_OFFSET) + (1 - rho**T) * L / mu * GOSSIP_OFFSET) ** 2,
        where={rho: 1 - gam * mu},
        derive=gossip,
        setting=GOSSIP_GD,
        limits=(Limit("bsp-sc-const", {lam: ZERO}, target={sigma2: ZERO}),),
    ),
)


# --- Per-step inequalities ---
# ENTRIES holds the checks that runs must pass, by theorem. A check returns both sides of
# left <= right for each seed, from the claimed constants `values` and from `measured`.


def _fixed_point_error(measured: Measured, values: Values) -> tuple[Floats, float]:
    decay = (1 - values["gam"] * values["mu"]) ** values["T"]
    return np.abs(np.sqrt(last(measured)) - values["end"]), decay * values["way"]


_STAGES: dict[str, Sides] = {"noise": quiet, "smoothness": smoothness, "end": _fixed_point_error}

ENTRIES = {
    "local-gd-bias": Entry(_STAGES, last, constant),
    "gossip-gd-bias": Entry(_STAGES, last, constant),
}


# --- Trials ---

NO_AVERAGING = Control("workers never average", "end", {"H": 192})
RARE_AVERAGING = Control("H = 64 instead of 4", "end", {"H": 64})
DOUBLE_PERIOD = Control("H = 8 instead of 4", "end", {"H": 8})
LOPSIDED = Control("W is row- but not column-stochastic", "identity", {"topology": "lopsided"})
DISCONNECTED = Control("workers never communicate", "end", {"topology": "alone"})
RING = Control("a ring instead of a torus", "end", {"topology": "ring"})


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    local = Trial("local-gd-bias", "heta", n=4, T=192, gam=0.1, options=BENT, H=4, seeds=2)
    ring = replace(local, theorem="gossip-gd-bias", H=1, topology="ring")
    return [
        *broken_by(local, NO_AVERAGING, RARE_AVERAGING, DOUBLE_PERIOD, NOISY),
        *broken_by(local, TOO_FAR, gam=1.5)[1:],
        replace(local, options={**BENT, "zeta2": 1.0}, H=16),
        *broken_by(ring, LOPSIDED, DISCONNECTED, NOISY),
        *broken_by(replace(ring, topology="torus", n=8), RING),
    ]
