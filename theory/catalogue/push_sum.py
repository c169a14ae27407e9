"""Convergence of push-sum: averaging on directed graphs with a column-stochastic mixing matrix.

There are no gradients. The per-step inequality is the bound of the theorem at every t:

perturbation  |z_t - xbar| <= skew lam^t |z_0 - xbar|

Notation:
    T:      number of steps
    lam:    contraction factor of P in the norm weighted by 1 / phi
    skew:   imbalance of the push-sum weights
    C0:     initial consensus distance
    v:      the mean model, also written xbar
    P, phi: the mixing matrix and its stationary vector, P phi = phi
    w, z:   the push-sum weights, and the de-biased models x / w

Test problems: iso (isotropic quadratic).
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import sympy as sp

from theory.empirical.inequalities import (
    Entry,  # a theorem's named checks (`stages`), the quantity it bounds, its step sizes
    Values,
    constant,  # step size gam at every step
    disagreement,  # final consensus distance divided by the initial one
    relative,  # evaluates the bound at the last recorded step, for C0 = 1
)
from theory.empirical.measured import Measured
from theory.empirical.trial import (
    Control,  # a fault: its description, the check that must fail, the changed trial fields
    Trial,  # a simulated run: theorem, problem, n, T, gam, problem options
    broken_by,  # [the trial, then one copy per fault]
)
from theory.proof.bounds import (
    given,  # a norm that is known by definition
    norm,
    whole,  # one vector per worker, not split into mean and deviation
)
from theory.proof.derivation import Proof
from theory.proof.rules import unroll
from theory.proof.runs import later  # the value one step later
from theory.proof.setting import Meaning, Setting
from theory.statement import Assumption, Measure, Source
from theory.symbols import symbol
from theory.testbed import Floats
from theory.theorem import Limit, Theorem

__all__ = ["ENTRIES", "THEOREMS", "trials"]

T, lam, C0, skew = (symbol(x) for x in ("T", "lam", "C0", "skew"))

# --- Notation of the proofs ---
# A setting selects the iteration and evaluates each name of the proof on a simulated `run`, where
# `y` is the points where gradients are computed.

# "apart": distinct initial models, no gradients.
# "share" selects push-sum.
SETTING = Setting(
    {
        "z0": Meaning("x_i - xbar at the start", lambda run: run.initial(run.y - run.v)),
        "z'": Meaning("x_i / w_i - xbar after the step", lambda run: later(run.y - run.v)),
        "s": Meaning(
            "(x_i - w_i xbar) / sqrt(phi_i), divided by the least w_i / sqrt(phi_i)",
            lambda run: run.weights * (run.y - run.v),
        ),
        "s0": Meaning("s at the start", lambda run: run.initial(run.weights * (run.y - run.v))),
        "s'": Meaning("s after the step", lambda run: later(run.weights * (run.y - run.v))),
    },
    {"topology": "one_way", "order": "share", "start": "apart"},
)

# --- Theorems and proofs ---


def reading(proof: Proof) -> sp.Expr:
    """Show that s = (x - w xbar)/sqrt(phi) contracts, then use z - xbar = s sqrt(phi)/w."""
    s, mixed, s0, z, first = map(whole, ("s", "s'", "s0", "z'", "z0"))
    # sharing: P contracts s by lam.
    claim = proof.root(proof.axiom("sharing", s, mixed))
    # substitute(a, b, term) eliminates the term from inequality a by using b.
    # written_in: |s| <= skew |z - xbar|.
    begin = proof.substitute(
        proof.root(proof.axiom("written_in", s0, first)), given(proof, first, C0), norm(first)
    )
    distance = unroll(proof, claim, norm(s), norm(mixed), proof.isolate(begin, norm(s0)))
    s_bound = proof.bounded(norm(mixed), distance, "after T steps")
    # read_out: |z - xbar| <= |s|.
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
        # SHARING: P is column-stochastic, with contraction factor lam.
        assumes=frozenset({Assumption.SHARING, Assumption.WEIGHTS}),
        conditions=(),
        bound=skew * lam**T * C0,
        derive=reading,
        setting=SETTING,
        # If P is doubly stochastic, w stays 1 and push-sum reduces to gossip.
        # Special cases in which the bound equals, or follows from, that of the named theorem.
        limits=(Limit("gossip-consensus", {skew: sp.Integer(1)}),),
    ),
)


# --- Per-step inequalities ---
# ENTRIES holds the checks that runs must pass, by theorem. A check returns both sides of
# left <= right for each seed, from the claimed constants `values` and from `measured`:
#   spread: mean squared distance from v at which gradients are computed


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

# "atc" (adapt then combine) is plain decentralized SGD.
NO_DEBIASING = Control("models are not divided by their weights", "perturbation", {"order": "atc"})
ROW_STOCHASTIC = Control("P is row- but not column-stochastic", "identity", {"topology": "rows"})
DISCONNECTED = Control("workers never communicate", "perturbation", {"topology": "alone"})


def trials() -> list[Trial]:
    """Return runs that must pass the checks, and copies with one fault each that must fail."""
    directed = Trial("push-sum", "iso", n=8, T=80, options={"d": 100}, topology="one_way", seeds=4)
    directed = replace(directed, start="apart", order="share")
    return [
        *broken_by(directed, NO_DEBIASING, ROW_STOCHASTIC, DISCONNECTED),
        replace(directed, topology="leaves"),
        replace(directed, topology="ring"),
    ]
