"""What-if analysis: sensitivity, break-even bandwidth and hardware upgrades.

Each function changes one parameter of a `Scenario`, such as the speed of its links, and ranks the
methods again. The *finalists* are the few methods that are worth ranking again.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from math import log

from bench.perfmodel.cluster import BUSES, FatTree, link_costs
from mpiddl_extras.planning.model.methods import Candidate, Scenario
from mpiddl_extras.planning.model.ranking import (
    MODEL_ERROR,
    Goal,
    RankedMethod,
    fastest_plain,
    is_tied,
    rank_methods,
    recommend,
)
from mpiddl_extras.planning.model.rungs import rank_rungs, soonest
from mpiddl_extras.planning.model.schedules import DEFAULT_SCHEDULE

FACTORS = (4, 16, 64)  # factors by which each parameter is scaled up and down
BISECTIONS = 14  # bisection steps for the break-even bandwidth
SENSITIVITY_FACTOR = 1.1


def _with_link(setting: Scenario, **costs: float) -> Scenario:
    link = replace(setting.cluster.link, **costs)
    return replace(setting, cluster=replace(setting.cluster, link=link))


def _scale_bandwidth(setting: Scenario, factor: float) -> Scenario:
    return _with_link(setting, beta=setting.cluster.link.beta / factor)


def _scale_latency(setting: Scenario, factor: float) -> Scenario:
    return _with_link(setting, alpha=setting.cluster.link.alpha * factor)


def _scale_worker_speed(setting: Scenario, factor: float) -> Scenario:
    workload = setting.workload.with_seconds(setting.workload.seconds / factor)
    stragglers = replace(setting.stragglers, mean=setting.stragglers.mean / factor)  # type: ignore[type-var]
    faster = _with_link(setting, gamma=setting.cluster.link.gamma / factor)
    return replace(faster, workload=workload, stragglers=stragglers)


def _scale_nodes(setting: Scenario, factor: float) -> Scenario:
    nodes = max(1, round(setting.cluster.nodes * factor))
    return replace(setting, cluster=replace(setting.cluster, nodes=nodes))


Scaling = Callable[[Scenario, float], Scenario]
# parameter -> (its scaling function, the text for an increase, the text for a decrease)
SCALINGS: dict[str, tuple[Scaling, str, str]] = {
    "the speed of links": (_scale_bandwidth, "links {} times as fast", "links {} times slower"),
    "latency": (_scale_latency, "latencies {} times as long", "latencies {} times shorter"),
    "the speed of workers": (
        _scale_worker_speed,
        "workers {} times as fast",
        "workers {} times slower",
    ),
    "the number of nodes": (_scale_nodes, "{} times as many nodes", "1/{} of the nodes"),
}


@dataclass(frozen=True)
class Change:
    """A description of a change to the cluster, and the resulting recommendation."""

    text: str
    best: RankedMethod


def advised(setting: Scenario, goal: Goal | None, rows: list[RankedMethod]) -> RankedMethod:
    """Return the recommendation: by the bounds in `rows` with a goal, else by measured steps."""
    advisable = [row for row in rows if row.method.is_advisable]
    best = recommend(advisable) if goal else soonest(setting, rows)

    # Tuned buckets are worth their longer command only for a clear gain.
    baseline = fastest_plain(rows, DEFAULT_SCHEDULE)
    return baseline if best.method.matches_sgd and is_tied(baseline, best) else best


def changes(
    setting: Scenario, goal: Goal | None, current: RankedMethod, finalists: Collection[Candidate]
) -> Iterator[Change]:
    """Yield, per parameter and direction, the smallest of `FACTORS` that changes the advice."""

    def changed_advice(scale: Scaling, factor: float) -> RankedMethod | None:
        scaled = scale(setting, factor)
        rows = rank_methods(scaled, goal, finalists)
        best = advised(scaled, goal, rows)
        return None if _ties_with_fastest(rows if goal else [best], current) else best

    for scale, more, less in SCALINGS.values():
        for text, sign in ((more, 1), (less, -1)):
            at_largest = changed_advice(scale, FACTORS[-1] ** sign)
            if at_largest is None:  # then no smaller factor matters
                continue
            for factor in FACTORS[:-1]:
                if best := changed_advice(scale, factor**sign):
                    yield Change(text.format(factor), best)
                    break
            else:
                yield Change(text.format(FACTORS[-1]), at_largest)


def _family(one: RankedMethod) -> tuple[str, str, str]:
    return one.method.sync, one.method.architecture_name, one.method.compressor.text


def _ties_with_fastest(rows: list[RankedMethod], current: RankedMethod) -> bool:
    return any(_family(row) == _family(current) and is_tied(row, rows[0]) for row in rows)


def _seconds_in(setting: Scenario, goal: Goal | None, current: RankedMethod) -> float:
    """Return the time that the method `current` takes in `setting`, with its best schedule."""
    family = _family(current)
    rows = rank_methods(setting, goal, {family[1:]}) or rank_rungs(setting)
    return next(row.seconds for row in rows if _family(row) == family)


def sensitivity(setting: Scenario, goal: Goal | None, current: RankedMethod) -> tuple[str, float]:
    """Return the parameter with the largest |d log(time) / d log(parameter)|, and that value."""
    before = _seconds_in(setting, goal, current)
    exponents = {}
    for name, (scale, _, _) in SCALINGS.items():
        after = _seconds_in(scale(setting, SENSITIVITY_FACTOR), goal, current)
        exponents[name] = log(after / before) / log(SENSITIVITY_FACTOR)
    return max(exponents.items(), key=lambda item: abs(item[1]))


def breakeven(setting: Scenario, goal: Goal | None, compressed: RankedMethod) -> float | None:
    """Return the link Gbit/s below which the method `compressed` beats plain SGD.

    The gain must exceed the model's error. Return inf if it always does and None if it never does.
    """

    def saves_time(factor: float) -> bool:
        scaled = _scale_bandwidth(setting, factor)
        plain = fastest_plain(rank_methods(scaled, goal, {("allreduce", "identity")}))
        return (1 + MODEL_ERROR) * _seconds_in(scaled, goal, compressed) < plain.seconds

    if setting.cluster.workers == 1:
        return None

    # Bisect, on a log scale, for the factor by which the bandwidth may be multiplied.
    low = 2.0**-12
    high = 2.0**12
    if saves_time(high):
        return float("inf")
    if not saves_time(low):
        return None
    for _ in range(BISECTIONS):
        middle = (low * high) ** 0.5
        low, high = (middle, high) if saves_time(middle) else (low, middle)
    return 8e-9 * low / setting.cluster.link.beta


def upgrades(setting: Scenario) -> Iterator[tuple[str, Scenario]]:
    """Yield a description and the resulting setting for each applicable hardware upgrade."""
    old = setting.cluster
    link = replace(old.link, beta=old.link.beta / 4)
    if old.protocol:
        link = link_costs(old.protocol, 4 * old.gbit, old.link.gamma)
    options = {"links 4 times as fast": replace(old, link=link, gbit=4 * old.gbit)}

    if old.protocol == "tcp":
        rdma = link_costs("roce", old.gbit, old.link.gamma)
        options["RDMA in place of TCP"] = replace(old, link=rdma, protocol="roce")
    if old.bus and not old.gpudirect:
        options["GPUDirect"] = replace(old, gpudirect=True)
    options["a second NIC" if old.nics == 1 else "twice the NICs"] = replace(old, nics=2 * old.nics)
    if old.gpus > 1 and not BUSES[old.bus].nvlink:
        options["NVLink between GPUs"] = replace(old, bus="nvlink2")
    if isinstance(old.fabric, FatTree) and old.fabric.oversubscription > 1:
        options["no oversubscription"] = replace(old, fabric=FatTree())

    for text, cluster in options.items():
        yield text, replace(setting, cluster=cluster)
