"""The algorithm that a claim is about: a row of the table of rates, with its parameters free."""

from dataclasses import dataclass, replace
from functools import cached_property

import sympy as sp

from bench.rates.methods import GATHER, METHODS, Method
from mpiddl_extras.claims.monomials import p, q, symbols_of
from theory.catalogue import THEOREMS
from theory.rates.cells import order_for_row
from theory.rates.methods import TABLE_OF_RATES
from theory.rates.orders import GRADIENT_SCALES
from theory.rates.table import NONCONVEX, RateResult, counts_gradients, objective_of
from theory.symbols import Dw, H, Mw, T, delta, s, tau


@dataclass(frozen=True)
class Subject:
    """What claims need to know of a row, besides what the table measures."""

    name: str
    variant: str  # of its runs, with the parameters in braces
    lag: sp.Expr = sp.S.One  # about how many steps a gradient takes to reach all workers
    other_theorems: tuple[str, ...] = ()  # than the table's, about the same update rule
    remark: str = ""  # what the theorem's statement does not say of the update rule
    unmodelled: tuple[sp.Symbol, ...] = ()  # parameters that no theorem or run here has
    first_sizes: tuple[int, ...] = (4, 2, 8, 16)  # at which runs may begin, by preference
    theorem: str = ""  # in place of the table's
    mixes_first: bool = False  # the convex theorems are for gossip after the step
    borrows: bool = False  # whether it uses them nevertheless, and the answer says so
    sharded: bool = False  # whether it has several arrival orders: one for each server or bucket

    @property
    def method(self) -> Method:
        """The settings in which the bench runs the row."""
        return next(method for method in METHODS if method.name == self.name)

    @cached_property
    def rate(self) -> RateResult:
        """The order in the table."""
        if self.sharded:
            return order_for_row(self.name, "async-nonconvex", sharded=True)
        nonconvex, *_ = TABLE_OF_RATES[self.name].theorems
        return order_for_row(self.name, self.theorem or nonconvex)

    def rates(self, objective: str) -> list[RateResult]:
        """Return the orders of its theorems for one class of losses."""
        _, *convex = TABLE_OF_RATES[self.name].theorems
        in_table = [] if self.mixes_first and not self.borrows else convex
        names = [x for x in dict.fromkeys([*self.other_theorems, *in_table]) if x]
        names = [x for x in names if objective_of(THEOREMS[x]) == objective]
        others = [order_for_row(self.name, x, self.sharded) for x in names]
        if self.borrows:
            others = [_with_step_below_gap(rate) for rate in others]
        return [self.rate, *others] if objective == NONCONVEX else others

    @property
    def parameters(self) -> set[sp.Symbol]:
        """T, n and the other symbols that describe the algorithm."""
        found = symbols_of([*self.rate.rate, self.lag, *self.unmodelled]) - {*GRADIENT_SCALES}
        return found | {Mw} if Dw in found else found  # the convex orders have Mw for Dw

    @property
    def is_asynchronous(self) -> bool:
        """Whether gradients are applied one by one."""
        return counts_gradients(THEOREMS[self.rate.theorem])

    @property
    def update_rule(self) -> str:
        """The algorithm, in the notation of its theorem."""
        if self.is_asynchronous:  # one theorem covers many such algorithms
            return self.remark
        return f"{THEOREMS[self.rate.theorem].statement} {self.remark}".strip()


def _with_step_below_gap(rate: RateResult) -> RateResult:
    """Weaken an order to gam L <= p. Above that, gossip that mixes first can diverge."""
    if rate.exponential is None:
        return replace(rate, rate=(*rate.rate, 1 / (p * T)))
    return replace(rate, exponential=rate.exponential._replace(steps=rate.exponential.steps / p))


_EACH_WORKER = "Where the order has zeta, it bounds every worker's difference, not only their mean."
# On one server with IID data, for a lead of s and for delays of at most tau.
_ONE_SERVER = ("ssp-convex", "ssp-sc-gap", "asgd-convex", "asgd-sc-gap")


def _taking_turns(name: str, variant: str, rule: str, on_iid: tuple[str, ...] = ()) -> Subject:
    return Subject(
        name,
        variant,
        lag=s,
        other_theorems=(
            "asgd-any-delay",
            "async-weighted",
            "ssp-shards-convex",
            "async-convex",
            "async-sc-gap",
            *on_iid,
        ),
        remark=f"x <- x - gam g_i(the model that worker i last read), {rule}. No worker is over s "
        f"rounds ahead of another, which only SSP enforces. {_EACH_WORKER}",
        unmodelled=(tau,),
    )


def with_shards(subject: Subject) -> Subject:
    """Return a row in which workers take turns, for several servers or buckets."""
    for_one_order = ("asgd-any-delay", *_ONE_SERVER)
    theorems = tuple(x for x in subject.other_theorems if x not in for_one_order)
    remark = subject.remark.replace(_ON_ARRIVAL, "applied to each shard on arrival")
    return replace(subject, other_theorems=theorems, remark=remark, sharded=True)


def _on_a_graph(name: str, variant: str, partners: str) -> Subject:
    remark = (
        f"Worker i subtracts gam g_i from its model, and averages with {partners}. The constants "
        "of the arrival order are those of the theorem, and f weights the workers as it does. "
        "On convex losses, the step size is scaled so that pi1 = 1. " + _EACH_WORKER
    )
    return Subject(
        name, variant, other_theorems=("async-weighted",), remark=remark, unmodelled=(p, s, tau)
    )


_GRAPH = "gossip:complete,gamma={p}"  # its spectral gap is p for every n
_QUANTIZED = GATHER + " / randk:{share},mask=private"
_FEEDBACK = GATHER + " / ef+randk:{delta},mask=private"
_COMPOSED_CONVEX = ("composition-convex", "composition-sc-gap")
_COMPOSED = ("composition-G", *_COMPOSED_CONVEX)
_ON_ARRIVAL = "applied by one server on arrival"
_PLAIN_MEAN = "Every worker takes part, and there is no server step size."

_SUBJECTS = (
    Subject("Synchronous SGD", "bsp / allreduce"),
    Subject(
        "Local SGD",
        "local:{H} / allreduce",
        lag=H,
        other_theorems=("pr-sgd", "local-sgd-convex-iid", *_COMPOSED_CONVEX),
        remark=_PLAIN_MEAN,
    ),
    Subject("Pipelined SGD", "ssp:{tau} / allreduce", lag=tau, other_theorems=_COMPOSED),
    Subject("Gossip", f"bsp / {_GRAPH},order=cta", lag=1 / p, mixes_first=True),
    Subject(
        "Local gossip",
        "local:{H} / " + _GRAPH,
        lag=H / p,
        other_theorems=("local-gossip-nonconvex", "cooperative-sgd", *_COMPOSED),
    ),
    Subject("Quantization", "bsp / " + _QUANTIZED, lag=q),
    Subject(
        "Local quantization",
        "local:{H} / " + _QUANTIZED,
        lag=H * q,
        other_theorems=("fedpaq-nonconvex",),
        remark=_PLAIN_MEAN,
    ),
    Subject(
        "Error feedback",
        "bsp / " + _FEEDBACK,
        lag=1 / delta,
        other_theorems=("qsparse-local-sgd", "ef-sgd-convex", *_COMPOSED_CONVEX),
    ),
    Subject(
        "Local error feedback",
        "local:{H} / " + _FEEDBACK,
        lag=H / delta,
        other_theorems=("qsparse-local-sgd", *_COMPOSED_CONVEX),
        remark=_PLAIN_MEAN,
    ),
    Subject(
        "Compressed gossip",
        "bsp / gossip:complete,gamma={mixing} / diff+randk:{delta},mask=private",
        lag=4 / (delta * p**2),
        other_theorems=("choco-sgd", "choco-convex", "choco-sc-gap"),
        remark="H = 1, and the consensus step size is gc = p delta / 16.",
        first_sizes=(2, 1),
    ),
    _taking_turns("SSP", "ssp:{s} / ps:servers=1", _ON_ARRIVAL, _ONE_SERVER),
    _taking_turns("ASP", "asp / ps:servers=1", _ON_ARRIVAL, _ONE_SERVER),
    _taking_turns("ASP, IID data", "asp / ps:servers=1", _ON_ARRIVAL, _ONE_SERVER),
    _taking_turns("Eager-SGD", "asp / allreduce:quorum=solo", "applied by a partial all-reduce"),
    _on_a_graph("Stale gossip", "ssp:1 / gossip:complete,gamma=0.5", "its neighbours' old models"),
    _on_a_graph("Asynchronous gossip", "asp / gossip:complete,gamma=0.875", "models that arrive"),
    _on_a_graph("AD-PSGD", "asp / pairwise:complete", "one random neighbour"),
)
SUBJECTS = {subject.name: subject for subject in _SUBJECTS}
# The table measures gossip that mixes first. The other order has the same rate, and more theorems.
STEP_THEN_GOSSIP = replace(
    SUBJECTS["Gossip"],
    variant=f"bsp / {_GRAPH}",
    theorem="dpsgd-nonconvex-atc",
    mixes_first=False,
    other_theorems=("cooperative-sgd", *_COMPOSED),
)

# For a parameter that is exactly 1, the part of a variant that has no effect, and what it equals.
_AT_ONE = {
    H: ("local:{H}", "bsp"),
    p: (_GRAPH, "allreduce"),
    q: (_QUANTIZED, "allreduce"),
    delta: (_FEEDBACK, "allreduce"),
}


def subject_at_one(subject: Subject, parameter: sp.Expr) -> Subject | None:
    """Return the other row that a method becomes if a parameter is exactly 1, if there is one."""
    if parameter not in _AT_ONE:
        return None
    variant = subject.variant.replace(*_AT_ONE[parameter])
    if variant == subject.variant:
        return None
    return next((x for x in (STEP_THEN_GOSSIP, *_SUBJECTS) if x.variant == variant), None)
