"""What `theory show` says about the arrival order of an asynchronous variant."""

from dataclasses import replace
from math import isfinite

from theory.catalogue import THEOREMS
from theory.curves.algorithm import Algorithm
from theory.curves.guarantees import NoTheorem, select_for_any_order
from theory.questions.summary.formats import format_rate
from theory.questions.summary.table import rate_of
from theory.verify.exposition import Lines

FROM_A_RUN = (
    "Rw, Dw and any unequal weights are computed from a run's arrival order: no formula in the "
    "graph or the staleness is proved. The order in T holds if they do not drift as T grows"
)
FAST_WORKERS = (
    "unbounded staleness favours the fast workers' data: while all run, the model follows a loss "
    "that weights each worker roughly by its share of the steps. For the plain mean of different "
    "losses, the bound is empty if a worker stays slower, because the others' lead (s, or Dw) "
    "then grows in proportion to T"
)


def arrival_order_lines(algorithm: Algorithm) -> Lines:
    """Yield the orders that hold whatever the delays, and what they leave open."""
    if not algorithm.asynchronous:
        return

    if algorithm.architecture in ("gossip", "pairwise"):
        yield "constants", FROM_A_RUN
    else:
        yield from _central_orders(algorithm)
    if not isfinite(algorithm.staleness):
        yield "bias", FAST_WORKERS


def _central_orders(algorithm: Algorithm) -> Lines:
    """Yield the orders of one server or of Eager-SGD, on equal and on different data."""
    one_server = replace(algorithm, options={**algorithm.options, "servers": 1})
    scope = "with servers=1 and one bucket" if algorithm.has_servers else "with one bucket"
    for label, replicated, meaning in (
        ("equal data", True, "whatever the delays"),
        ("other data", False, "where s is the largest lead in rounds"),
    ):
        try:
            name, case = select_for_any_order(one_server, replicated)
        except NoTheorem:
            return
        order = format_rate(rate_of(THEOREMS[name], case), tex=False)
        yield label, f"{scope}, {name} gives {order}, {meaning}"
