"""The layout of the report: its introduction and the order of its sections."""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from bench.html import cells, checks, costs, curves, evidence, graphs, tables, timelines
from bench.html.markup import Markup, Piece, element, join
from bench.html.pictures import can_draw
from bench.html.results import Bench
from bench.output.numbers import count, plain, scientific, seconds
from bench.output.schema import Machine

NO_MATPLOTLIB = (
    "Plots are missing: matplotlib is not installed. Install it with "
    'pip install "mpiddl[report]" and rebuild the report with '
    "python -m mpiddl.bench report DIR."
)
ABOUT = (
    "Workers train one model with data-parallel SGD. A variant specifies the synchronization mode, "
    "the architecture, the compressor and the communication schedule. A round is the interval "
    "between two exchanges of a worker."
)
HOW_TO_READ = (
    "The tables show each variant at the best step size of its grid. Curves come from a simulator "
    "of the network above, which sends the same bytes and computes the same values as MPI. For "
    "runs repeated under MPI, the table shows whether the curves are bitwise identical. Bands and "
    "brackets are 95 % confidence intervals over seeds (three standard errors for claims). Bytes "
    "are counted at the transport and compared with their formula. A claim HOLDS if its interval "
    "agrees with theory, FAILS if it does not, and is UNDECIDED if the interval is too wide."
)
CHECKED = (
    "Each variant was trained under MPI and must equal an independent NumPy recursion on the same "
    "batches. Thin lines are the mean of many runs of that recursion. The broad, pale line under "
    "each is the curve that theory predicts from the data; networks have none."
)
LAWS = (
    "MPI runs that start at the optimum, against formulas without fitted constants. P is the mean "
    "squared distance of the workers' models from the path of their mean gradient. Limits: 0.15 "
    "for the exponent and 20 % for each value, plus sampling error."
)
UNFINISHED = "This run did not finish; the page shows the rows that did."


def page(bench: Bench) -> str:
    """Return the report of a result folder's contents, `bench`, as an HTML document."""
    style = Markup((Path(__file__).parent / "style.css").read_text("utf-8"))
    with_plots = can_draw()
    head = element(
        "head",
        element("meta", charset="utf-8"),
        element("meta", name="viewport", content="width=device-width, initial-scale=1"),
        element("meta", name="color-scheme", content="light dark"),
        element("title", "mpiddl bench"),
        element("style", style),
    )
    sections = [*_problems(bench, with_plots), *checks.sections(bench, with_plots)]
    sections += [*cells.section(bench.cells, with_plots), *timelines.section(bench.timelines)]
    sections += [*_claims(bench, with_plots), _graphs(bench)]
    sections += [*_staleness(bench, with_plots), *_costs(bench, with_plots)]
    introduction = [element("p", text, class_="reading") for text in (ABOUT, HOW_TO_READ)]
    introduction.insert(0, _machine(bench.machine))
    if bench.plots:
        introduction = [element("p", CHECKED, class_="about")]
        sections.append(("machine", "Machine", _machine(bench.machine)))
    links = (element("a", title, href=f"#{name}") for name, title, _ in sections)
    body = element(
        "body",
        element("header", element("h1", "mpiddl bench"), _summary(bench)),
        None if bench.machine.finished else element("p", UNFINISHED, class_="notice"),
        *introduction,
        None if with_plots else element("p", NO_MATPLOTLIB, class_="notice", role="alert"),
        element("nav", *links, aria_label="sections"),
        element(
            "main",
            *(
                element("section", element("h2", title), content, id=name)
                for name, title, content in sections
            ),
        ),
    )
    return f"<!DOCTYPE html>\n{element('html', head, body, lang='en')}\n"


def _summary(bench: Bench) -> Markup:
    outcomes = Counter((row.verdict, row.evidence) for row in bench.rows if row.verdict)
    outcomes.update((one.outcome, "") for one in bench.verdicts)
    outcomes.update((law.verdict, "law") for law in bench.laws)
    names = {row.name for row in bench.rows}
    text = f"{count(len(names), 'variant')} on {count(len(bench.problems), 'problem')}"
    if bench.laws:
        text += f", {count(len(bench.laws), 'law')}"
    if bench.verdicts or not bench.plots:
        text += f", {count(len(bench.verdicts), 'claim')}"
    badges = [
        element("span", tables.badge(*outcome), f" {total}") for outcome, total in outcomes.items()
    ]
    return element("p", text, *badges, class_="summary")


def _machine(machine: Machine) -> Markup:
    """Return the hardware, software and settings, omitting those that were not recorded."""
    run, network, hosts = machine.run, machine.run.network, machine.hosts.values()
    versions = {"mpiddl": machine.mpiddl, "Python": machine.python}
    versions |= {"NumPy": machine.numpy, "mpi4py": machine.mpi4py}
    where = f"{count(sum(host.cores for host in hosts), 'core')} on {count(len(hosts), 'host')}"
    facts = {
        "ranks": machine.ranks and str(machine.ranks),
        "machine": ", ".join(item for item in (hosts and where, machine.processor) if item),
        "MPI": machine.mpi,
        "software": ", ".join(f"{name} {found}" for name, found in versions.items() if found),
        "simulated network": network
        and f"{network.name}: {seconds(network.alpha)} per message, "
        f"{seconds(network.beta)} per byte sent, {seconds(network.gamma)} per byte reduced",
        "seeds per claim": run.seeds and f"{run.seeds}, starting at {plain(run.seed)}",
    }
    shared = (
        "Ranks share cores, so wall-clock times are not comparable. Simulated times, bytes and "
        "curves are unaffected."
    )
    pairs = (
        element("div", element("dt", name), element("dd", str(fact)))
        for name, fact in facts.items()
        if fact
    )
    note = element("p", shared, class_="note") if machine.oversubscribed else None
    return join([element("dl", *pairs), note])


def _problems(bench: Bench, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
    for number, name in enumerate(bench.problems, 1):
        rows = [row for row in bench.rows if row.problem == name]
        about = element("p", _about(bench, name, rows[0].target), class_="about")
        plots = curves.curves(bench, name) if with_plots else None
        table = tables.variants(rows, name, curves.gap_name(bench, name))
        yield f"problem-{number}", name, join([about, plots, table])
        if laws := [law for law in bench.laws if law.problem == name]:
            parts = element("p", LAWS, class_="about"), evidence.laws(laws, with_plots)
            yield f"laws-{number}", f"{name}: laws", join(parts)


def _about(bench: Bench, name: str, target: float | None) -> str:
    facts, gradient = bench.facts(name), bench.machine.run.gradient_seconds.get(name)
    f_star, meaning = facts.f_star, facts.target_meaning
    text = [
        f"d = {plain(facts.d)}; {plain(facts.n)} workers; {plain(facts.steps)} gradients each",
        None if gradient is None else f"{seconds(gradient)} per gradient",
        "f* unknown: the loss is shown" if f_star is None else f"f* = {f_star:.6g}",
        None if target is None else f"target: {scientific(target)}{meaning and f', {meaning}'}",
        facts.grid and f"step sizes tuned among {', '.join(map(plain, facts.grid))}",
    ]
    return "; ".join(item for item in text if item) + "."


def _claims(bench: Bench, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
    if bench.verdicts:
        table = tables.verdicts(bench.verdicts)
        yield (
            "claims",
            "Claims",
            join([table, evidence.claims(bench.verdicts) if with_plots else None]),
        )


def _graphs(bench: Bench) -> tuple[str, str, Markup]:
    ranks = bench.machine.ranks or 1
    about = (
        f"Gossip topologies, drawn for {graphs.RANKS} ranks. One mixing step multiplies the "
        "consensus distance by at most λ = |W - J|, so it decays over about 1 / (1 - λ) rounds; "
        "1 - λ is the spectral gap. Message counts are totals over all ranks for one mixing step."
    )
    drawn = graphs.graphs(ranks if ranks > 1 else None)
    return "graphs", "Graphs", join([element("p", about, class_="about"), drawn])


def _staleness(bench: Bench, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
    if bench.replays and with_plots:
        about = (
            "The age of the models at which gradients were computed, over all pushes; dotted lines "
            "mark the mean. Staleness counts the rounds of the slowest worker that a pull misses. "
            "Delay counts the pushes of other workers between a pull and the resulting push."
        )
        parts: list[Piece] = [element("p", about, class_="about")]
        for problem in dict.fromkeys(replay.problem for replay in bench.replays):
            replays = [replay for replay in bench.replays if replay.problem == problem]
            summary = element("summary", f"{problem}: {count(len(replays), 'run')}")
            first = len(parts) == 1  # the other problems start collapsed
            parts.append(element("details", summary, evidence.staleness(replays), open=first))
        yield "staleness", "Staleness", join(parts)


def _costs(bench: Bench, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
    ranks, network = bench.machine.ranks or 1, bench.machine.run.network
    if with_plots and network is not None and ranks > 1:
        about = (
            f"All-reduce time of {ranks} ranks on {network.name} according to theory.cost, "
            "relative to the fastest algorithm. Thick lines are fastest at some message size: "
            "latency dominates for small messages, bandwidth for large ones."
        )
        picture = costs.costs(ranks, network)
        yield "costs", "Collectives", join([element("p", about, class_="about"), picture])
