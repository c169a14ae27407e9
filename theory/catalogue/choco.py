"""CHOCO-Gossip and CHOCO-SGD: gossip with compressed communication.

Workers keep public estimates H of the models X, send the compressed difference C(X - H), and mix
the estimates with the consensus step size gc. The trials use the gc that optimizes the bound.

Per-step inequalities:

contraction   a message reduces |X - H|^2 by at least the factor 1 - delta
perturbation  choco: V contracts by r per step, V^2 = |X - J X|^2 + sqrt(1 - delta) |X - H|^2
bound         choco: the last recorded |X - J X|, divided by the initial value of
              sqrt(|X - J X|^2 + |X - H|^2) >= V

Notation gam step size | mom momentum | sigma2 gradient variance | zeta2 heterogeneity |
         G2 bound on E|g|^2 | lam = 1 - spectral gap | bW = |I - W|_2 |
         C0 initial consensus distance | B0 initial error of the public estimates |
         R0 scaled drift at the start of a round

Test problems: iso (isotropic quadratic), nc (nonconvex).
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import sympy as sp

from theory import catalogue
from theory.catalogue.error_feedback import contraction
from theory.catalogue.second_moment import bounded_entry
from theory.dynamics.graph_constants import best_share, compressed_gossip_constants
from theory.empirical.grids import RATE_KEPT, RATE_LONG, RATE_WIDE, Rates
from theory.empirical.inequalities import Entry, Values, constant
from theory.empirical.measured import Measured
from theory.empirical.trial import FAR, LONGER, SHARED, TOO_FAR, Control, Trial, broken_by
from theory.proof.bounds import (
    BOUNDED,
    ROUNDS,
    Mechanisms,
    bounded,
    displacement,
    leading,
    norm,
    squares,
    steepness,
    tuned,
    whole,
)
from theory.proof.derivation import Proof
from theory.proof.forms import Claim, Form, Scalar, Vector
from theory.proof.lyapunov import Pair, entwined, settled
from theory.proof.rules import transfer, unroll
from theory.proof.runs import later
from theory.proof.setting import (
    DISPLACEMENT,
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

EXCHANGE = GOSSIP.but(
    "gc",
    names=DISPLACEMENT
    | {
        "x": Meaning("the models X before the exchange", lambda r: r.end(r.local)),
        "x'": Meaning("the models after the exchange", lambda r: r.end(later(r.x))),
        "p": Meaning(
            "X - H, the compressor input", lambda r: r.inputs * (r.gam if r.trial.H == 1 else 1)
        ),
        "e": Meaning("p - C(p), the compression error", lambda r: r.end(later(r.e))),
        "W x": Meaning("x after plain gossip", lambda r: r.mix(r.end(r.local))),
        "(W - I) x": Meaning(
            "the change of x in plain gossip", lambda r: r.end(r.mix(r.local) - r.local)
        ),
        "(W - I) e": Meaning(
            "the change of e in plain gossip", lambda r: r.end(later(r.mix(r.e) - r.e))
        ),
    },
    order="choco",
    refers=1.0,
    memory=0,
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
    spread = proof.substitute(spread, proof.root(proof.axiom("mixing", x, mixed)), norm(mixed))
    p_claim = proof.axiom("minkowski", mismatch, e + gc * x_update - gc * e_update)
    p_claim = proof.substitute(
        p_claim, proof.root(proof.axiom("pulled", x, x_update)), norm(x_update)
    )
    claims = []
    for claim in (spread, p_claim):
        claim = proof.substitute(
            claim, proof.root(proof.axiom("pulled", e_dev, e_update)), norm(e_update)
        )
        shorter = proof.root(proof.axiom("shorter", e, e_dev))
        claim = proof.substitute(claim, shorter, norm(e_dev))
        claims.append(proof.substitute(claim, e_claim, norm(e)))
    first, second = claims
    return Pair((norm(x), norm(p)), (norm(moved), norm(mismatch)), (first, second))


def consensus(proof: Proof) -> sp.Expr:
    """Show that V^2 = |x~|^2 + sqrt(1 - delta) |p|^2 contracts by r^2 per step."""
    # entwined: combine two coupled recursions into one contraction
    claim, weight = entwined(proof, exchange(proof), V, V_NEXT)
    final = unroll(proof, claim, V, V_NEXT, sp.sqrt(C0**2 + weight * B0**2))
    spread = norm(Vector.deviation("x'"))
    part = Claim(Form.of(V_NEXT) - Form.of(spread))  # derived by `entwined`
    claim = proof.substitute(part, proof.bounded(V_NEXT, final, "after T steps"), V_NEXT)
    return proof.written(proof.isolate(claim, spread))


def nonconvex(proof: Proof) -> sp.Expr:
    """Apply the descent lemma at the mean model, substituting the consensus radius R0 last."""
    g, g_bound = steepness(proof)  # |g| <= sqrt(G2)
    _, d_bound = displacement(proof, gam * g, g_bound)
    spread, _ = settled(proof, exchange(proof), d_bound)
    per_step = gam * sp.sqrt(G2)
    after, start = norm(Vector.deviation("x'")), norm(Vector.deviation("s"))
    proof.abbreviate_bound(R0, after, spread, per_step)
    transfer(proof, after, R0 * per_step, start)
    return bounded(proof, Mechanisms(apart=R0 * per_step), R0)


LOST = sp.sqrt(1 - delta)  # relative compression error
KEPT, UNKNOWN = 1 - gc * (1 - lam), LOST * (1 + gc * bW)  # the diagonal of the matrix
R = (KEPT + UNKNOWN) / 2 + sp.sqrt(((KEPT - UNKNOWN) / 2) ** 2 + gc**2 * bW**2 * LOST)
ENOUGH = gc * LOST * bW * (1 - lam + bW) < (1 - lam) * (1 - LOST)

# APART is the consensus distance after an exchange per local step, in units of gam sqrt(G2).
ROOM = (1 - KEPT) * (1 - UNKNOWN) - gc**2 * bW**2 * LOST  # det(I - matrix)
APART = (KEPT * (1 - UNKNOWN) + gc * bW * LOST * (1 + gc * bW)) / ROOM

KOLOSKOVA = Source(
    "Koloskova, Stich, Jaggi",
    2019,
    "Decentralized stochastic optimization and gossip algorithms with compressed communication",
    "arXiv:1902.00340, Theorem 2; the paper has the rate 1 - (1 - lam)^2 delta / 82 for a "
    "specific gc",
)

MOMENTA = Source(
    "Koloskova, Lin, Stich, Jaggi",
    2020,
    "Decentralized deep learning with arbitrary communication compression",
    "arXiv:1907.09356; here with local steps, by Minkowski's inequality",
)
# Assumptions on the mixing matrix and the compressor.
WORDS = frozenset({Assumption.MIXING, Assumption.PULLING, Assumption.CONTRACTION})

THEOREMS = (
    Theorem(
        name="choco",
        source=KOLOSKOVA,
        measure=Measure.CONSENSUS,
        statement="H <- H + C(X - H); X <- X + gc (W H - H).",
        assumes=WORDS,
        conditions=(ENOUGH,),
        bound=r**T * sp.sqrt(C0**2 + LOST * B0**2),
        where={r: R},
        derive=consensus,
        setting=EXCHANGE.but(start="apart"),
        limits=(Limit("gossip-consensus", {delta: UNIT, gc: UNIT}),),
    ),
    Theorem(
        name="choco-sgd",
        source=MOMENTA,
        measure=Measure.GRADSQ,
        statement="x_i <- x_i - gam g_i(x_i); every H steps H <- H + C(X - H); X <- X + gc (W H - "
        "H). Common initial model, which also initializes the estimates H. The f_i may differ. v "
        "= mean x.",
        assumes=BOUNDED | WORDS,
        conditions=(gam * L <= 1, ENOUGH, ROUNDS),
        bound=leading(gam) + gam**2 * L**2 * G2 * squares(R0),
        where={R0: H * APART},
        derive=nonconvex,
        setting=EXCHANGE.but("H"),
        perturbation=gam**2 * G2 * squares(R0),
        tuned=tuned(squares(H * APART)),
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


def _left(measured: Measured) -> Floats:
    first = measured.spread[:, 0] + _estimate_error(measured)[:, 0]
    last = measured.spread[:, -1]
    return np.sqrt(np.divide(last, first, out=np.zeros_like(last), where=first > 0))


def _recorded(values: Values) -> Values:
    return _after(values, values["T"] - 1)


_LOCAL = bounded_entry("choco-sgd")

ENTRIES = {
    "choco": Entry(
        {"contraction": contraction, "perturbation": _lyapunov_factor}, _left, constant, _recorded
    ),
    "choco-sgd": replace(_LOCAL, stages={**_LOCAL.stages, "contraction": contraction}),
}


# --- Trials ---

FORGOTTEN = Control("models are sent instead of differences", "perturbation", {"refers": False})
FEWER = Control("top-1 instead of top-9", "contraction", {"k": 1})
RING = Control("the graph is replaced by a ring", "perturbation", {"topology": "ring,gamma=0.4"})
TOO_NEAR = Control("the consensus step size violates the condition", "conditions")
FULL_MIXING = Control("consensus step size 1, which diverges", "perturbation", {"topology": "ring"})


def best(graph: str, k: int) -> str:
    """Return the 8-worker topology with the best consensus step size for top-k of 10 entries."""
    found = compressed_gossip_constants(graph, 8)
    return f"{graph},gamma={best_share(found['lam'], found['bW'], k / 10):.2g}"


def trials() -> list[Trial]:
    """Return the trials, each followed by its negative controls."""
    top9 = Trial(
        "choco", "iso", n=8, T=60, gam=1.0, topology=best("complete", 9), start="apart", seeds=4
    )
    # refers: compress the difference from the public estimates
    top9 = replace(top9, order="choco", compressor="topk", k=9, memory=0, refers=True)
    one = replace(top9, topology=best("ring", 1), k=1)
    return [
        *broken_by(top9, FORGOTTEN, FEWER, RING),
        *broken_by(top9, TOO_NEAR, topology="ring,gamma=0.4")[1:],
        replace(top9, topology=best("hypercube", 8), k=8),
        *broken_by(one, FULL_MIXING),
        *_sgd_trials(replace(top9, theorem="choco-sgd", start="common", n=4, T=128, gam=0.01)),
    ]


def _sgd_trials(spread: Trial) -> list[Trial]:
    """Return the CHOCO-SGD trials, with local steps and strongly heterogeneous data."""
    local = replace(spread, problem="nc", options=FAR, H=4)
    far = replace(local, n=8, options={"sigma2": 5.0, "radius": 100.0})
    cube = replace(local, n=8, topology=best("hypercube", 8), k=8)
    return [
        *broken_by(local, SHARED, LONGER),
        *broken_by(local, TOO_FAR, gam=1.5)[1:],
        *broken_by(replace(local, options={"sigma2": 5.0}, H=1), FEWER),
        *broken_by(replace(far, topology=best("complete", 5), k=5), FORGOTTEN),
        replace(cube, H=1),
        replace(cube, problem="pseudo_huber", options={"zeta2": 4.0}, H=8, shown=True),
    ]


# --- Rates ---

RATE_CHOCO = replace(
    RATE_KEPT, H=1, topology="complete,gamma=0.3", order="choco", refers=True, memory=0
)
RATE_CHOCO = replace(RATE_CHOCO, options={"d": 10, "radius": 0.3, "sigma2": 10.0}, k=9)
RATES: Rates = {
    "choco-sgd": (RATE_CHOCO, RATE_LONG, RATE_WIDE[:4]),
}
