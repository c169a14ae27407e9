"""Push-sum: averaging on directed graphs with a column-stochastic mixing matrix.

There are no gradients. The per-step inequality is the bound of the theorem at every t:

perturbation  |z_t - xbar| <= skew lam^t |z_0 - xbar|

Notation C0 initial consensus distance

Test problems: iso (isotropic quadratic).
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import sympy as sp

from theory.empirical.inequalities import Entry, Values, constant, disagreement, relative
from theory.empirical.measured import Measured
from theory.empirical.trial import Control, Trial, broken_by
from theory.proof.bounds import given, norm, whole
from theory.proof.derivation import Proof
from theory.proof.rules import unroll
from theory.proof.runs import later
from theory.proof.setting import (
    Meaning,
    Setting,
)
from theory.statement import Assumption, Measure, Source
from theory.symbols import symbol
from theory.testbed import Floats
from theory.theorem import Limit, Theorem

__all__ = ["ENTRIES", "THEOREMS", "trials"]

T, lam, C0, skew = (symbol(x) for x in ("T", "lam", "C0", "skew"))

# --- Notation of the proofs ---

SETTING = Setting(
    {
        "z0": Meaning("x_i - xbar at the start", lambda r: r.initial(r.y - r.v)),
        "z'": Meaning("x_i / w_i - xbar after the step", lambda r: later(r.y - r.v)),
        "s": Meaning(
            "(x_i - w_i xbar) / sqrt(phi_i), divided by the least w_i / sqrt(phi_i)",
            lambda r: r.weights * (r.y - r.v),
        ),
        "s0": Meaning("s at the start", lambda r: r.initial(r.weights * (r.y - r.v))),
        "s'": Meaning("s after the step", lambda r: later(r.weights * (r.y - r.v))),
    },
    {"topology": "one_way", "order": "share", "start": "apart"},
)

# --- Theorems and proofs ---


def reading(proof: Proof) -> sp.Expr:
    """Show that s = (x - w xbar)/sqrt(phi) contracts, then use z - xbar = s sqrt(phi)/w."""
    s, mixed, s0, z, first = map(whole, ("s", "s'", "s0", "z'", "z0"))
    claim = proof.root(proof.axiom("sharing", s, mixed))
    begin = proof.substitute(
        proof.root(proof.axiom("written_in", s0, first)), given(proof, first, C0), norm(first)
    )
    distance = unroll(proof, claim, norm(s), norm(mixed), proof.isolate(begin, norm(s0)))
    s_bound = proof.bounded(norm(mixed), distance, "after T steps")
    z_bound = proof.substitute(proof.root(proof.axiom("read_out", mixed, z)), s_bound, norm(mixed))
    return proof.isolate(z_bound, norm(z))


KEMPE = Source(
    "Kempe, Dobra, Gehrke",
    2003,
    "Gossip-based computation of aggregate information",
    "FOCS 2003; with gradients Assran, Loizou, Ballas, Rabbat 2019, arXiv:1811.10792; here in the "
    "phi-weighted norm, in which one step contracts",
)

THEOREMS = (
    Theorem(
        name="push-sum",
        source=KEMPE,
        measure=Measure.CONSENSUS,
        statement="X <- P X, w <- P w, w_0 = 1; the bound applies to the de-biased models Z = "
        "X/w. The sums of X and w are preserved; X alone tends to n phi xbar, not to xbar.",
        assumes=frozenset({Assumption.SHARING, Assumption.WEIGHTS}),
        conditions=(),
        bound=skew * lam**T * C0,
        derive=reading,
        setting=SETTING,
        # If P is doubly stochastic, w stays 1 and push-sum reduces to gossip.
        limits=(Limit("gossip-consensus", {skew: sp.Integer(1)}),),
    ),
)


# --- Per-step inequalities ---


def _consensus_ratio(measured: Measured, values: Values) -> tuple[Floats, float]:
    """Return the largest measured / bound per seed, with the bound floored at rounding level."""
    distance, start = np.sqrt(measured.spread), np.sqrt(measured.spread[:, :1])
    bound = values["skew"] * values["lam"] ** np.arange(distance.shape[1])
    bound = np.maximum(bound, measured.tolerance) * start
    return np.divide(distance, bound, out=np.zeros_like(distance), where=distance > 0).max(
        axis=1
    ), 1.0


ENTRIES = {"push-sum": Entry({"perturbation": _consensus_ratio}, disagreement, constant, relative)}


# --- Trials ---

UNREAD = Control("models are not divided by their weights", "perturbation", {"order": "atc"})
ROWS = Control("P is row- but not column-stochastic", "identity", {"topology": "rows"})
APART = Control("workers never communicate", "perturbation", {"topology": "alone"})


def trials() -> list[Trial]:
    """Return the trials, each followed by its negative controls."""
    one = Trial("push-sum", "iso", n=8, T=80, options={"d": 100}, topology="one_way", seeds=4)
    one = replace(one, start="apart", order="share")
    return [
        *broken_by(one, UNREAD, ROWS, APART),
        replace(one, topology="leaves"),
        replace(one, topology="ring"),
    ]
