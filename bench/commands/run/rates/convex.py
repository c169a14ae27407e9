"""The convex and the strongly convex column of the table of rates.

Both bound f - f*: its mean over the steps, or on a strongly convex loss its weighted mean.
"""

from collections.abc import Mapping
from typing import NamedTuple

import sympy as sp

from bench.rules.lookup.names import ABSENT
from theory.catalogue import THEOREMS
from theory.curves.guarantees import EQUAL_WEIGHTS, WITH_A_LEAD, WITH_SHARDS
from theory.questions.summary.table import CONVEX, STRONGLY_CONVEX, RateResult, rate_of
from theory.symbols import symbol


class ConvexTheorems(NamedTuple):
    """A row's theorem for each class, and which of the mechanisms in ABSENT it has.

    `constants` are those of its arrival order that are known without a run.
    """

    convex: str
    strongly_convex: str
    mechanisms: tuple[str, ...] = ()
    constants: Mapping[sp.Symbol, sp.Expr] = {}


_TAKING_TURNS = ConvexTheorems("async-convex", "async-sc-gap", ("tau",), WITH_A_LEAD)
_ON_A_GRAPH = ConvexTheorems("async-convex", "async-sc-gap")
CONVEX_THEOREMS = {
    "Synchronous SGD": ConvexTheorems("bsp-convex", "bsp-sc-gap"),
    "Local SGD": ConvexTheorems("local-sgd-convex", "local-sgd-sc-gap", ("H",)),
    "Pipelined SGD": ConvexTheorems("pipelined-sgd-convex", "pipelined-sgd-sc-gap", ("tau",)),
    # In these two a worker steps and then gossips. The nonconvex row does both at once.
    "Gossip": ConvexTheorems("dpsgd-convex-atc", "dpsgd-sc-gap", ("lam",)),
    "Local gossip": ConvexTheorems("local-gossip-gap", "local-gossip-sc-gap", ("H", "lam")),
    "Quantization": ConvexTheorems("qsgd-convex", "qsgd-sc-gap"),
    "Local quantization": ConvexTheorems("fedpaq-convex", "fedpaq-sc-gap", ("H",)),
    "Error feedback": ConvexTheorems("ef-sgd-convex", "ef-sgd-sc-gap", ("delta",)),
    "Local error feedback": ConvexTheorems("local-ef-convex", "local-ef-sc-gap", ("H", "delta")),
    "Compressed gossip": ConvexTheorems(
        "choco-convex-similar", "choco-sc-similar", ("lam", "delta")
    ),
    "SSP": _TAKING_TURNS,
    "ASP": _TAKING_TURNS,
    "ASP, IID data": _TAKING_TURNS._replace(convex="ssp-convex", strongly_convex="ssp-sc-gap"),
    "Eager-SGD": _TAKING_TURNS,
    "Stale gossip": _ON_A_GRAPH,
    "Asynchronous gossip": _ON_A_GRAPH,
    "AD-PSGD": _ON_A_GRAPH._replace(constants=EQUAL_WEIGHTS),
}


def order_for_row(row: str, theorem: str, sharded: bool = False) -> RateResult:
    """Return the order of a theorem without the mechanisms that the method called `row` lacks.

    A `sharded` method has several servers or buckets, each with an arrival order of its own.
    """
    constants = WITH_SHARDS if sharded else CONVEX_THEOREMS[row].constants
    used = CONVEX_THEOREMS[row].mechanisms
    case = {symbol(name): sp.Integer(value) for name, value in ABSENT.items() if name not in used}
    return rate_of(THEOREMS[theorem], case | dict(constants))


def order_in_class(row: str, objective: str) -> RateResult:
    """Return the CONVEX or STRONGLY_CONVEX order of a method."""
    theorems = CONVEX_THEOREMS[row]
    name = {CONVEX: theorems.convex, STRONGLY_CONVEX: theorems.strongly_convex}[objective]
    return order_for_row(row, name)
