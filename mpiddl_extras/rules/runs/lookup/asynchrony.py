"""What `theory show` says about the arrival order of an asynchronous variant."""

from dataclasses import replace
from math import isfinite

from theory.catalogue import THEOREMS
from theory.curves.algorithm import Algorithm
from theory.curves.coverage import NoTheorem
from theory.curves.guarantees import WITH_SHARDS, select_for_any_order
from theory.rates.formats import format_rate
from theory.rates.table import rate_of
from theory.verify.exposition import Lines

FROM_A_RUN = (
    "Rw, Cw, Dw and any unequal weights are computed from a run's arrival order: no formula in the "
    "graph or the staleness is proved. The order in T holds if they do not drift as T grows. The "
    "convex theorems have Mw in place of Dw, and Mw grows with T if times are random, even in SSP"
)
FAST_WORKERS = (
    "unbounded staleness favours the fast workers' data: while all run, the model follows a loss "
    "that weights each worker roughly by its share of the steps"
)
GROWING_LEAD = (
    "on different data, no linear speed-up is proved, because nothing limits a worker's lead (s, "
    "or Dw). Even equally fast workers drift apart if their times are random, and the bound is "
    "empty if one stays slower. See docs/course/3-staleness.md#when-workers-drift-apart"
)


def arrival_order_lines(algorithm: Algorithm) -> Lines:
    """Yield what the orders of an asynchronous algorithm leave open."""
    if not algorithm.asynchronous:
        return

    if algorithm.architecture in ("gossip", "pairwise"):
        yield "constants", FROM_A_RUN
    if not isfinite(algorithm.staleness):
        yield "caveat", GROWING_LEAD
        yield "bias", FAST_WORKERS


def central_orders(algorithm: Algorithm, is_whole: bool) -> Lines:
    """Yield the best orders of servers or of Eager-SGD, on equal and on different data.

    The model `is_whole` if it is one bucket at any size, and has at most one server.
    """
    if algorithm.architecture in ("gossip", "pairwise"):
        return

    one_server = algorithm
    if algorithm.has_servers:
        one_server = replace(algorithm, options={**algorithm.options, "servers": 1})
    try:
        on_equal_data, _ = select_for_any_order(one_server, replicated=True)
        on_other_data, constants = select_for_any_order(one_server, replicated=False)
    except NoTheorem:
        return

    if len(one_server.blocks) == 1:
        order = format_rate(rate_of(THEOREMS[on_equal_data], {}), tex=False)
        scope = "with servers=1 and one bucket" if algorithm.has_servers else "with one bucket"
        assumption = "if f_i = f for every worker, whatever the delays"
        yield "equal data", f"{order} by {on_equal_data}, {scope}, {assumption}"

    if not is_whole:
        constants = {name: WITH_SHARDS[name] for name in constants}
    order = format_rate(rate_of(THEOREMS[on_other_data], constants), tex=False)
    assumption = "if the data are similar and no worker leads by over s rounds"
    yield "other data", f"{order} by {on_other_data}, {assumption}"
