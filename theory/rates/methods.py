"""The 17 methods of the table of rates. It imports no SymPy, so every rank may read it."""

from enum import Enum, auto
from typing import NamedTuple

LOSSES = ("nonconvex", "convex", "strongly convex")
MEANINGS = {  # of the letters in the orders
    "H": "steps between averagings",
    "tau": "steps of delay",
    "s": "steps by which a worker may lead",
    "p": "spectral gap, the share of the workers' disagreement that a gossip step removes",
    "q": "factor by which unbiased compression raises a gradient's mean square",
    "delta": "share of the entries that top-k or random-k sends",
    "K": "about how many steps a worker's model lags behind the others' gradients",
    "c": "largest weight of a gradient in the final model",
    "mu": "strong convexity in units of L, the inverse of the condition number",
}


class Arrivals(Enum):
    """What an asynchronous method fixes of the constants of its arrival order."""

    ANY_WEIGHTS = auto()  # nothing: stale gossip can count a gradient more or less than once
    EQUAL_WEIGHTS = auto()  # every gradient has the weight 1
    ONE_MODEL = auto()  # that, and the lead s bounds the other constants


class Row(NamedTuple):
    """A row of the table. `letters` are those of its orders besides n, T and mu."""

    name: str
    theorems: tuple[str, str, str]  # one for each of LOSSES
    letters: tuple[str, ...] = ()
    arrivals: Arrivals | None = None  # None if its result does not depend on timing
    limits_lead: bool = True  # whether a worker that is too far ahead must wait
    sharded: bool = False  # whether its cells hold for any number of servers

    def theorem(self, losses: str) -> str:
        """Return the name of its theorem for one of LOSSES."""
        return self.theorems[LOSSES.index(losses)]


_PIPELINED = ("pipelined-sgd-nonconvex", "pipelined-sgd-convex", "pipelined-sgd-sc-gap")
_LOCAL_GOSSIP = ("local-gossip-drift", "local-gossip-gap", "local-gossip-sc-gap")
_LOCAL_FEEDBACK = ("local-ef-nonconvex", "local-ef-convex", "local-ef-sc-gap")
_CHOCO = ("choco-nonconvex", "choco-convex-similar", "choco-sc-similar")
_ANY_ORDER = ("async-nonconvex", "async-convex", "async-sc-gap")
_ON_IID_DATA = ("asgd-any-delay", "ssp-convex", "ssp-sc-gap")

_ROWS = (
    Row("Synchronous SGD", ("bsp-nonconvex", "bsp-convex", "bsp-sc-gap")),
    Row("Local SGD", ("local-sgd-nonconvex", "local-sgd-convex", "local-sgd-sc-gap"), ("H",)),
    Row("Pipelined SGD", _PIPELINED, ("tau",)),
    # In the convex theorems a worker steps and then gossips. In the nonconvex it does both at once.
    Row("Gossip", ("dpsgd-nonconvex-cta", "dpsgd-convex-atc", "dpsgd-sc-gap"), ("p",)),
    Row("Local gossip", _LOCAL_GOSSIP, ("H", "p")),
    Row("Quantization", ("qsgd-nonconvex", "qsgd-convex", "qsgd-sc-gap"), ("q",)),
    Row("Local quantization", ("fedpaq-similar", "fedpaq-convex", "fedpaq-sc-gap"), ("H", "q")),
    Row("Error feedback", ("ef-sgd-nonconvex", "ef-sgd-convex", "ef-sgd-sc-gap"), ("delta",)),
    Row("Local error feedback", _LOCAL_FEEDBACK, ("H", "delta")),
    Row("Compressed gossip", _CHOCO, ("p", "delta")),
    Row("SSP", _ANY_ORDER, ("s",), Arrivals.ONE_MODEL, sharded=True),
    Row("ASP", _ANY_ORDER, ("s",), Arrivals.ONE_MODEL, limits_lead=False, sharded=True),
    Row("ASP, IID data", _ON_IID_DATA, ("s",), Arrivals.ONE_MODEL, limits_lead=False),
    Row("Eager-SGD", _ANY_ORDER, ("s",), Arrivals.ONE_MODEL, limits_lead=False),
    Row("Stale gossip", _ANY_ORDER, ("K", "c"), Arrivals.ANY_WEIGHTS),
    Row("Asynchronous gossip", _ANY_ORDER, ("K", "c"), Arrivals.ANY_WEIGHTS, limits_lead=False),
    Row("AD-PSGD", _ANY_ORDER, ("K",), Arrivals.EQUAL_WEIGHTS, limits_lead=False),
)
TABLE_OF_RATES = {row.name: row for row in _ROWS}
