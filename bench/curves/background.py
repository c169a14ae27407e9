"""The report's last sections: the graphs, staleness and collectives behind the curves."""

from collections.abc import Iterator

from bench.output.numbers import count
from bench.report import costs, graphs
from bench.report import evidence as figures
from bench.report.markup import Section, element, intro, join
from bench.report.results import ResultFolder


def sections(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    """Yield them, unless --only has left out the curves."""
    only = results.machine.run.only
    if not only or "curves" in only:
        yield _graphs(results)
        yield from _staleness(results, with_plots)
        yield from _costs(results, with_plots)


def _graphs(results: ResultFolder) -> Section:
    ranks = results.machine.ranks or 1
    text = (
        f"Gossip topologies, drawn for {graphs.RANKS} ranks. One mixing step multiplies the "
        "workers' distance from their mean by at most λ, so it decays over about 1 / (1 - λ) "
        "rounds. 1 - λ is the spectral gap; it is also given for the ranks of this run. Message "
        "counts are totals over all ranks for one mixing step."
    )
    drawn = graphs.graphs(ranks if ranks > 1 else None)
    return "graphs", "Graphs", join([intro(text), drawn])


def _staleness(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    if results.replays and with_plots:
        text = (
            "The age of the models at which gradients were computed, over all pushes; dotted lines "
            "mark the mean. Staleness counts the rounds of the slowest worker that a pull misses. "
            "Delay counts the pushes of other workers between a pull and the resulting push."
        )
        parts = [intro(text)]
        for problem in dict.fromkeys(replay.problem for replay in results.replays):
            replays = [replay for replay in results.replays if replay.problem == problem]
            summary = element("summary", f"{problem}: {count(len(replays), 'run')}")
            first = len(parts) == 1  # the other problems start collapsed
            parts.append(element("details", summary, figures.staleness(replays), open=first))
        yield "staleness", "Staleness", join(parts)


def _costs(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    ranks = results.machine.ranks or 1
    network = results.machine.run.network
    if with_plots and network is not None and ranks > 1:
        text = (
            f"All-reduce time of {ranks} ranks on {network.name}, by its formula, "
            "relative to the fastest algorithm. Solid lines are fastest at some message size: "
            "latency dominates for small messages, bandwidth for large ones."
        )
        plot = costs.costs(ranks, network)
        yield "costs", "Collectives", join([intro(text), plot])
