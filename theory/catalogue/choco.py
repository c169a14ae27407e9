"""Convergence of CHOCO-Gossip and CHOCO-SGD: gossip with compressed communication.

Workers keep public estimates H of the models X, send the compressed difference C(X - H), and mix
the estimates with the consensus step size gc. The trials use the gc that optimizes the bound.

Per-step inequalities:

contraction   a message reduces |X - H|^2 by at least the factor 1 - delta
perturbation  choco: V contracts by r per step, V^2 = |X - J X|^2 + sqrt(1 - delta) |X - H|^2
bound         choco: the last recorded |X - J X|, divided by the initial value of
              sqrt(|X - J X|^2 + |X - H|^2) >= V

Notation:
    T:      number of steps
    H:      in X - H, the public estimates; as a number, the local steps per round
    gam:    step size
    mom:    momentum coefficient
    L:      smoothness constant
    sigma2: variance of a worker's stochastic gradient
    zeta2:  heterogeneity: bound on mean_i |grad f_i - grad f|^2
    G2:     bound on E|g|^2 for the stochastic gradients g
    lam:    1 - spectral gap of the mixing matrix W
    bW:     |I - W|_2
    gc:     consensus step size
    delta:  accuracy of the compressor C: E|C(x) - x|^2 <= (1 - delta) |x|^2
    tau:    gradient delay, in steps
    C0:     initial consensus distance
    B0:     initial error of the public estimates
    r:      contraction factor per step
    R0:     the models' distance from v at the start of a round, in units of step size times
            sqrt(G2)
    X, J X: the workers' models, and their mean
    v:      the mean model
    u':     the value of u after the step
    u~:     the deviation of u from its mean over workers

Test problems: iso (isotropic quadratic), nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import sympy as sp

from theory import catalogue
from theory.catalogue.error_feedback import contraction
from theory.catalogue.second_moment import bounded_entry  # the checks for bounded gradients
from theory.dynamics.graph_constants import (
    best_share,  # the best consensus step size
    compressed_gossip_constants,
)
from theory.empirical.grids import RATE_KEPT, RATE_LONG, RATE_WIDE, Rates
from theory.empirical.inequalities import (
    Entry,  # a theorem's named checks (`stages`), the quantity it bounds, its step sizes
    Values,
    constant,  # step size gam at every step
)
from theory.empirical.measured import Measured
from theory.empirical.trial import (
    FAR,  # problem options: heterogeneity dominates the noise
    LONGER,  # fault: 64 local steps instead of 4
    SHARED,  # fault: all workers draw the same noise
    TOO_FAR,  # fault: the step size exceeds the theorem's limit
    Control,  # a fault: its description, the check that must fail, the changed trial fields
    Trial,  # a simulated run: theorem, problem, n, T, gam, problem options
    broken_by,  # [the trial, then one copy per fault]
)
from theory.proof.bounds import (
    BOUNDED,  # assumptions: smoothness, E|g|^2 <= G2, independent noise
    ROUNDS,  # condition: H divides T
    Mechanisms,  # what is added to local SGD: momentum, gossip, error feedback, delay (`late`)
    bounded,  # the nonconvex proof for local SGD with bounded gradients
    displacement,  # a round's local update, and a bound on its norm
    leading,  # 2 (f(x_0) - f*) / (step T) + step L variance / n
    norm,
    squares,  # squares(a): the average of (a + k)^2 over k < H
    steepness,  # the gradients g, and the inequality |g| <= sqrt(G2)
    tuned,  # the recommended step size and the bound that it gives
    whole,  # one vector per worker, not split into mean and deviation
)
from theory.proof.derivation import Proof
from theory.proof.forms import (
    Claim,  # an inequality or equality in a proof
    Form,  # a linear combination of inner products, norms and scalars
    Scalar,
    Vector,  # symbolic; `stack`: one per worker, the sum of its `mean` and `deviation`
)
from theory.proof.lyapunov import (
    Pair,  # two coupled norms, before and after a step, with their inequalities
    entwined,  # combines a `Pair` into one contraction
    settled,  # bounds both norms of a `Pair` for all t
)
from theory.proof.rules import (
    transfer,  # reuses a bound for the same quantity at another step
    unroll,
)
from theory.proof.runs import later  # the value one step later
from theory.proof.setting import (
    DISPLACEMENT,  # names for a round's local update and the gaps around its communication
    GOSSIP,
    TOP_K,
    Meaning,
)
from theory.statement import Assumption, Kind, Measure, Source
from theory.symbols import symbol
from theory.testbed import Floats
from theory.theorem import Limit, Theorem

__all__ = ["ENTRIES", "RATES", "THEOREMS", "trials"]

T, lam, delta, bW, gc = (symbol(x) for x in ("T", "lam", "delta", "bW", "gc"))
C0, B0, r, H, gam = (symbol(x) for x in ("C0", "B0", "r", "H", "gam"))
L, G2, mom, tau, R0 = (symbol(x) for x in ("L", "G2", "mom", "tau", "R0"))

# --- Notation of the proofs ---
# A setting selects the iteration and evaluates each name of the proof on a simulated `run`, where
# `local` is the models before communication; `e` is the residuals; `end` is a value at the round's
# last step; `mix` is multiplication by W.

EXCHANGE = GOSSIP.but(
    "gc",
    names=DISPLACEMENT
    | {
        "x": Meaning("the models X before the exchange", lambda run: run.end(run.local)),
        "x'": Meaning("the models after the exchange", lambda run: run.end(later(run.x))),
        "p": Meaning(
            "X - H, the compressor input",
            lambda run: run.inputs * (run.gam if run.trial.H == 1 else 1),
        ),
        "e": Meaning("p - C(p), the compression error", lambda run: run.end(later(run.e))),
        "W x": Meaning("x after plain gossip", lambda run: run.mix(run.end(run.local))),
        "(W - I) x": Meaning(
            "the change of x in plain gossip", lambda run: run.end(run.mix(run.local) - run.local)
        ),
        "(W - I) e": Meaning(
            "the change of e in plain gossip", lambda run: run.end(later(run.mix(run.e) - run.e))
        ),
    },
    order="choco",
    # refers: the step size of the estimate that is subtracted before compression; 0 for none.
    refers=1.0,
    memory=0,  # no error feedback
    **TOP_K,
)

# --- Theorems and proofs ---

ZERO, UNIT = sp.Integer(0), sp.Integer(1)

V, V_NEXT = Scalar("V"), Scalar("V'")


def exchange(proof: Proof) -> Pair:
    """Bound the consensus error x~ and the estimation error p = X - H after one exchange.

    With the compression error e = p - C(p), X' = X + gc (W - I)(X - e) and X' - H' = e + X' - X.
    """
    x, moved, p, mismatch = Vector.deviation("x"), Vector.deviation("x'"), whole("p"), whole("p'")
    e, mixed, e_dev = whole("e"), Vector.deviation("W x"), Vector.deviation("e")
    x_update, e_update = whole("(W - I) x"), whole("(W - I) e")
    e_claim = proof.root(proof.axiom("contraction", p, e))

    spread = proof.axiom("minkowski", moved, (1 - gc) * x + gc * mixed - gc * e_update)
    # substitute(a, b, term) eliminates the term from inequality a by using b.
    spread = proof.substitute(spread, proof.root(proof.axiom("mixing", x, mixed)), norm(mixed))
    p_claim = proof.axiom("minkowski", mismatch, e + gc * x_update - gc * e_update)
    # pulled: |W u - u| <= bW |u - mean u|.
    p_claim = proof.substitute(
        p_claim, proof.root(proof.axiom("pulled", x, x_update)), norm(x_update)
    )
    claims = []
    for claim in (spread, p_claim):
        claim = proof.substitute(
            claim, proof.root(proof.axiom("pulled", e_dev, e_update)), norm(e_update)
        )
        # shorter: a mean or a deviation is no larger than the norm over all workers.
        shorter = proof.root(proof.axiom("shorter", e, e_dev))
        claim = proof.substitute(claim, shorter, norm(e_dev))
        claims.append(proof.substitute(claim, e_claim, norm(e)))
    first, second = claims
    return Pair((norm(x), norm(p)), (norm(moved), norm(mismatch)), (first, second))


def consensus(proof: Proof) -> sp.Expr:
    """Show that V^2 = |x~|^2 + sqrt(1 - delta) |p|^2 contracts by r^2 per step."""
    claim, weight = entwined(proof, exchange(proof), V, V_NEXT)
    final = unroll(proof, claim, V, V_NEXT, sp.sqrt(C0**2 + weight * B0**2))
    spread = norm(Vector.deviation("x'"))
    part = Claim(Form.of(V_NEXT) - Form.of(spread))  # derived by `entwined`
    claim = proof.substitute(part, proof.bounded(V_NEXT, final, "after T steps"), V_NEXT)
    return proof.written(proof.isolate(claim, spread))


def nonconvex(proof: Proof) -> sp.Expr:
    """Apply the descent lemma at the mean model, substituting the consensus radius R0 last."""
    g, g_bound = steepness(proof)
    _, d_bound = displacement(proof, gam * g, g_bound)
    spread, _ = settled(proof, exchange(proof), d_bound)
    per_step = gam * sp.sqrt(G2)
    after, start = norm(Vector.deviation("x'")), norm(Vector.deviation("s"))
    proof.abbreviate_bound(R0, after, spread, per_step)
    transfer(proof, after, R0 * per_step, start)
    # apart: the consensus distance at the start of a round.
    return bounded(proof, Mechanisms(apart=R0 * per_step), R0)


RELATIVE_ERROR = sp.sqrt(1 - delta)
# The two inequalities of `exchange` form a 2x2 matrix: its diagonal, and its largest eigenvalue R.
CONSENSUS_FACTOR, ESTIMATE_FACTOR = 1 - gc * (1 - lam), RELATIVE_ERROR * (1 + gc * bW)
R = (CONSENSUS_FACTOR + ESTIMATE_FACTOR) / 2 + sp.sqrt(
    ((CONSENSUS_FACTOR - ESTIMATE_FACTOR) / 2) ** 2 + gc**2 * bW**2 * RELATIVE_ERROR
)
CONTRACTS = gc * RELATIVE_ERROR * bW * (1 - lam + bW) < (1 - lam) * (1 - RELATIVE_ERROR)

# det(I - matrix)
DETERMINANT = (1 - CONSENSUS_FACTOR) * (1 - ESTIMATE_FACTOR) - gc**2 * bW**2 * RELATIVE_ERROR
# The consensus distance after an exchange per local step, in units of gam sqrt(G2).
DRIFT_PER_STEP = (
    CONSENSUS_FACTOR * (1 - ESTIMATE_FACTOR) + gc * bW * RELATIVE_ERROR * (1 + gc * bW)
) / DETERMINANT

KOLOSKOVA = Source(
    "Koloskova, Stich, Jaggi",
    2019,
    "Decentralized stochastic optimization and gossip algorithms with compressed communication",
    "arXiv:1902.00340, Theorem 2; the paper has the rate 1 - (1 - lam)^2 delta / 82 for a "
    "specific gc",
)

KOLOSKOVA_2020 = Source(
    "Koloskova, Lin, Stich, Jaggi",
    2020,
    "Decentralized deep learning with arbitrary communication compression",
    "arXiv:1907.09356; here with local steps, by Minkowski's inequality",
)
# Assumptions on the mixing matrix and the compressor.
# PULLING: |I - W|_2 = bW.
ASSUMPTIONS = frozenset({Assumption.MIXING, Assumption.PULLING, Assumption.CONTRACTION})

THEOREMS = (
    Theorem(
        name="choco",
        source=KOLOSKOVA,
        measure=Measure.CONSENSUS,
        statement="H <- H + C(X - H); X <- X + gc (W H - H).",
        assumes=ASSUMPTIONS,
        conditions=(CONTRACTS,),
        bound=r**T * sp.sqrt(C0**2 + RELATIVE_ERROR * B0**2),
        where={r: R},
        derive=consensus,
        setting=EXCHANGE.but(start="apart"),  # "apart": distinct initial models, no gradients
        # Special cases in which the bound equals, or follows from, that of the named theorem.
        limits=(Limit("gossip-consensus", {delta: UNIT, gc: UNIT}),),
    ),
    Theorem(
        name="choco-sgd",
        source=KOLOSKOVA_2020,
        measure=Measure.GRADSQ,
        statement="x_i <- x_i - gam g_i(x_i); every H steps H <- H + C(X - H); X <- X + gc (W H - "
        "H). Common initial model, which also initializes the estimates H. The f_i may differ. v "
        "= mean x.",
        assumes=BOUNDED | ASSUMPTIONS,
        conditions=(gam * L <= 1, CONTRACTS, ROUNDS),
        bound=leading(gam) + gam**2 * L**2 * G2 * squares(R0),
        where={R0: H * DRIFT_PER_STEP},
        derive=nonconvex,
        setting=EXCHANGE.but("H"),
        # Bounds the mean squared distance from v at which gradients are computed.
        perturbation=gam**2 * G2 * squares(R0),
        tuned=tuned(squares(H * DRIFT_PER_STEP)),
        limits=(
            Limit(
                "composition-G", {delta: UNIT, gc: UNIT}, target={delta: UNIT, mom: ZERO, tau: ZERO}
            ),
            Limit(
                "bsp-nonconvex",
                {delta: UNIT, gc: UNIT, lam: ZERO, H: UNIT},
                Kind.IMPLIED_BY,
            ),
        ),
    ),
)


# --- Per-step inequalities ---
# ENTRIES holds the checks that runs must pass, by theorem. A check returns both sides of
# left <= right for each seed, from the claimed constants `values` and from `measured`:
#   spread: mean squared distance from v at which gradients are computed
#   pushed: mean_i |compressor input|^2


def _estimate_error(measured: Measured) -> Floats:
    """Return |X - H|^2 before each message."""
    assert measured.pushed is not None
    return measured.pushed


def _after(values: Values, steps: float) -> Values:
    """Return the values at which to evaluate the bound for `steps` steps from V = 1."""
    return {**values, "T": steps, "C0": 1.0, "B0": 0.0}


def _lyapunov_factor(measured: Measured, values: Values) -> tuple[Floats, float]:
    """Return the largest one-step contraction factor per seed, above the rounding level."""
    mismatch = np.sqrt(1 - values["delta"]) * _estimate_error(measured)
    lengths = np.sqrt(measured.spread + mismatch)
    before, after = lengths[:, :-1], lengths[:, 1:]
    significant = before > measured.tolerance * lengths[:, :1]
    factors = np.divide(after, before, out=np.zeros_like(after), where=significant)
    return factors.max(axis=1), catalogue.THEOREMS["choco"].at(**_after(values, 1))


def _relative_distance(measured: Measured) -> Floats:
    first = measured.spread[:, 0] + _estimate_error(measured)[:, 0]
    last = measured.spread[:, -1]
    return np.sqrt(np.divide(last, first, out=np.zeros_like(last), where=first > 0))


def _at_last_recorded_step(values: Values) -> Values:
    return _after(values, values["T"] - 1)


_LOCAL = bounded_entry("choco-sgd")

ENTRIES = {
    "choco": Entry(
        {"contraction": contraction, "perturbation": _lyapunov_factor},
        _relative_distance,
        constant,
        _at_last_recorded_step,
    ),
    "choco-sgd": replace(_LOCAL, stages={**_LOCAL.stages, "contraction": contraction}),
}


# --- Trials ---

NO_ESTIMATES = Control("models are sent instead of differences", "perturbation", {"refers": False})
TOP_1 = Control("top-1 instead of top-9", "contraction", {"k": 1})
# A topology's gamma is the consensus step size: W becomes (1 - gamma) I + gamma W.
RING = Control("the graph is replaced by a ring", "perturbation", {"topology": "ring,gamma=0.4"})
LARGE_CONSENSUS_STEP = Control("the consensus step size violates the condition", "conditions")
FULL_MIXING = Control("consensus step size 1, which diverges", "perturbation", {"topology": "ring"})


def best(graph: str, k: int) -> str:
    """Return the 8-worker topology with the best consensus step size for top-k of 10 entries."""
    found = compressed_gossip_constants(graph, 8)
    return f"{graph},gamma={best_share(found['lam'], found['bW'], k / 10):.2g}"


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    top9 = Trial(
        "choco", "iso", n=8, T=60, gam=1.0, topology=best("complete", 9), start="apart", seeds=4
    )
    top9 = replace(top9, order="choco", compressor="topk", k=9, memory=0, refers=True)
    top1 = replace(top9, topology=best("ring", 1), k=1)
    return [
        *broken_by(top9, NO_ESTIMATES, TOP_1, RING),
        *broken_by(top9, LARGE_CONSENSUS_STEP, topology="ring,gamma=0.4")[1:],
        replace(top9, topology=best("hypercube", 8), k=8),
        *broken_by(top1, FULL_MIXING),
        *_sgd_trials(replace(top9, theorem="choco-sgd", start="common", n=4, T=128, gam=0.01)),
    ]


def _sgd_trials(base: Trial) -> list[Trial]:
    """Return the CHOCO-SGD trials, with local steps and strongly heterogeneous data."""
    local = replace(base, problem="nc", options=FAR, H=4)
    far = replace(local, n=8, options={"sigma2": 5.0, "radius": 100.0})  # radius: |x_0 - x*|
    cube = replace(local, n=8, topology=best("hypercube", 8), k=8)
    return [
        *broken_by(local, SHARED, LONGER),
        *broken_by(local, TOO_FAR, gam=1.5)[1:],
        *broken_by(replace(local, options={"sigma2": 5.0}, H=1), TOP_1),
        *broken_by(replace(far, topology=best("complete", 5), k=5), NO_ESTIMATES),
        replace(cube, H=1),
        # shown: use the delta measured in the run, not the worst case.
        replace(cube, problem="pseudo_huber", options={"zeta2": 4.0}, H=8, shown=True),
    ]


# --- Rates ---

RATE_CHOCO = replace(
    RATE_KEPT, H=1, topology="complete,gamma=0.3", order="choco", refers=True, memory=0
)
RATE_CHOCO = replace(RATE_CHOCO, options={"d": 10, "radius": 0.3, "sigma2": 10.0}, k=9)
# For measuring convergence rates: (base trial, step counts T, worker counts n).
RATES: Rates = {
    "choco-sgd": (RATE_CHOCO, RATE_LONG, RATE_WIDE[:4]),
}
