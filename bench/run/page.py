"""The layout of the report: its introduction and the order of its sections.

A section is a triple of its HTML id, its title and its content. The functions below yield none
if the result folder has nothing for them.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

from bench.bounds import on_data
from bench.bounds import table as bounds
from bench.curves import comparison as curves
from bench.curves import details as checks
from bench.fastest import section as fastest
from bench.harness import answers
from bench.harness.families import MEANING_OF_HOLDS
from bench.output.numbers import count, format_plain, scientific, seconds
from bench.output.schema import MachineRecord, RowRecord
from bench.rates import section as rates
from bench.rates.of_variants import section as variant_rates
from bench.rates.of_variants.table import VariantRates
from bench.rates.table import measured_verdicts
from bench.report import cells as method_grid
from bench.report import costs, graphs, tables, timelines
from bench.report import evidence as figures
from bench.report.markup import Markup, document, element, intro, join
from bench.report.pictures import can_draw
from bench.report.results import ResultFolder
from bench.schedules import section as schedules

NO_MATPLOTLIB = (
    "Plots are missing: matplotlib is not installed. Install it with "
    'pip install "mpiddl[report]" and rebuild the report with '
    "python -m mpiddl bench report DIR."
)
INTRO = (
    "Workers train one model with data-parallel SGD. A variant specifies the synchronization mode, "
    "the architecture, the compressor and the communication schedule. A round is the interval "
    "between two exchanges of a worker."
)
HOW_TO_READ = (
    "The tables show each variant at the best step size of its grid. Curves come from a simulator "
    "of the network above, which sends the same bytes and computes the same values as MPI. For "
    "runs repeated under MPI, the details say whether the curves are bitwise identical. Bands and "
    "brackets are 95 % confidence intervals over seeds (three standard errors for claims). Bytes "
    "are counted at the transport and compared with their formula. A claim HOLDS if its interval "
    "agrees with theory, FAILS if it does not, and is UNDECIDED if the interval is too wide."
)
HOW_PREDICTED = (
    "How a curve is predicted: runs of SGD scatter around a mean. mpiddl computes from the update "
    "rule how each step changes that mean and scatter, which it approximates by a normal "
    "distribution. That gives the expected loss without looking at any run. The manual's page "
    "docs/course/prediction.md has a worked case, with a bug that misses its curve."
)
CHECKS_INTRO = (
    "Each variant was trained under MPI and must equal an independent NumPy reference on the same "
    "batches. Thin lines are the mean of many runs of that reference. The broad, pale line under "
    "each is the curve that theory predicts from the data; networks have none. f - f* is the "
    "training loss above its minimum, and a legend gives its final value. The target is a value of "
    "it; 'never' means that a run ends before reaching that."
)
LAWS_INTRO = (
    "MPI runs that start at the optimum, against formulas without fitted constants. The drift P is "
    "the mean squared distance of the workers' models from one that gets all gradients at once. "
    "γ is the step size, and the exponent is the slope of a line. Beyond sampling error, the "
    "exponent may be 0.15 off, and each value 20 %."
)
EVIDENCE_LINKS = {  # by part of the run: how the id of its section starts, and what that shows
    "curves": ("problem-", "Curves from MPI and NumPy"),
    "laws": ("laws-", "Laws under MPI"),
    "rates": ("rates", "Measured exponents"),
    "fastest": ("fastest", "Speed-ups in the simulator"),
    "schedules": ("seven-methods", "Timelines from the simulator"),
    "bounds": ("bounds", "Runs beside their bounds"),
}
UNFINISHED = "This run did not finish; the page shows the rows that did."


def page(results: ResultFolder) -> str:
    """Return the report of a result folder as an HTML document."""
    with_plots = can_draw()
    sections = [*_loss_curves(results, with_plots)]
    if results.exponents:
        sections.append(("rates", "Table of rates", rates.section(results.exponents, with_plots)))
    sections += variant_rates.sections(results.variant_rates, with_plots)
    sections += _laws(results, with_plots)
    if results.speedups:
        content = fastest.section(results.speedups, with_plots)
        sections.append(("fastest", "Which method is fastest", content))
    if results.schedules:
        sections.append(("seven-methods", "Overlap", schedules.section(results.schedules)))
    sections += _bounds(results, with_plots)
    sections += checks.sections(results, with_plots)
    sections += method_grid.section(results.cells, with_plots)
    sections += [*timelines.section(results.timelines), *_claims(results, with_plots)]
    only = results.machine.run.only
    if not only or "curves" in only:
        sections += [_graphs(results), *_staleness(results, with_plots)]
        sections += _costs(results, with_plots)

    introduction = [element("p", text, class_="reading") for text in (INTRO, HOW_TO_READ)]
    introduction.insert(0, _machine(results.machine))
    if results.plots:  # only the default run has them
        introduction = [element("p", MEANING_OF_HOLDS, class_="reading"), intro(CHECKS_INTRO)]
        sections.append(("machine", "Machine", _machine(results.machine)))
    elif only:
        introduction = []
        sections.append(("machine", "Machine", _machine(results.machine)))

    has_predicted_curves = any(row.evidence == "theory" for row in results.rows)
    links = (element("a", title, href=f"#{name}") for name, title, _ in sections)
    contents = (
        element("section", element("h2", title), content, id=name)
        for name, title, content in sections
    )
    return document(
        "mpiddl bench",
        element("header", element("h1", "mpiddl bench")),
        None if results.machine.finished else element("p", UNFINISHED, class_="notice"),
        _answers(results, [name for name, _, _ in sections]) if results.plots or only else None,
        _summary(results),
        *introduction,
        element("p", HOW_PREDICTED, class_="reading") if has_predicted_curves else None,
        None if with_plots else element("p", NO_MATPLOTLIB, class_="notice", role="alert"),
        element("nav", *links, aria_label="sections"),
        element("main", *contents),
    )


def variant_rates_page(records: Sequence[VariantRates]) -> str:
    """Return the report of a folder that has only the rates of users' variants."""
    with_plots = can_draw()
    contents = (
        element("section", element("h2", title), content, id=name)
        for name, title, content in variant_rates.sections(records, with_plots)
    )
    return document(
        "mpiddl bench",
        element("header", element("h1", "mpiddl bench")),
        None if with_plots else element("p", NO_MATPLOTLIB, class_="notice", role="alert"),
        element("main", *contents),
    )


def _answers(results: ResultFolder, section_ids: Sequence[str]) -> Markup:
    """Return the questions and answers that the terminal prints, each with a link to its plots."""
    rows = [
        answers.RowVerdict(row.problem, row.name, row.verdict, row.evidence)
        for row in results.rows
        if row.verdict
    ]
    found = answers.by_part(
        rows=rows,
        laws=results.laws,
        exponents=results.exponents,
        speedups=results.speedups,
        schedules=results.schedules,
        bounds=results.bounds,
    )

    entries = []
    for part, answer in found.items():
        prefix, label = EVIDENCE_LINKS[part]
        target = next(name for name in section_ids if name.startswith(prefix))
        link = element("a", label, href=f"#{target}")
        entries.append(element("li", element("b", answers.QUESTIONS[part]), answer, " ", link))
    return element("ul", *entries, class_="answers")


def _summary(results: ResultFolder) -> Markup:
    """Return what was run, and a badge for each kind of verdict."""
    outcomes = Counter((row.verdict, row.evidence) for row in results.rows if row.verdict)
    outcomes.update((claim.outcome, "") for claim in results.verdicts)
    outcomes.update((law.verdict, "law") for law in results.laws)
    outcomes.update((bound.verdict, "proved bound") for bound in results.bounds)
    exponent_verdicts = measured_verdicts(results.exponents)
    outcomes.update((verdict, "exponent") for verdict in exponent_verdicts)
    outcomes.update((record.verdict, "step time") for record in results.schedules)
    outcomes.update((cell.verdict, "round time") for cell in results.speedups if cell.verdict)

    sizes = Counter(row.problem for row in results.rows)
    contents = [f"{count(size, 'variant')} on {problem}" for problem, size in sizes.items()]
    only = results.machine.run.only
    if not contents:
        contents.append(f"Only {' and '.join(only)}" if only else "0 variants on 0 problems")
    text = ", ".join(contents)
    if results.laws:
        text += f", {count(len(results.laws), 'law')}"
    if results.bounds:
        text += f", {count(len(results.bounds), 'bound')}"
    if exponent_verdicts:
        text += f", {count(len(exponent_verdicts), 'exponent')}"
    if results.verdicts or not (results.plots or only):
        text += f", {count(len(results.verdicts), 'claim')}"

    badges = [
        element("span", tables.badge(*outcome), f" {total}") for outcome, total in outcomes.items()
    ]
    return element("p", text, *badges, class_="summary")


def _machine(machine: MachineRecord) -> Markup:
    """Return the hardware, software and settings, omitting those that were not recorded."""
    run = machine.run
    network = run.network if not run.only or "curves" in run.only else None
    hosts = machine.hosts.values()
    versions = {"mpiddl": machine.mpiddl, "Python": machine.python}
    versions |= {"NumPy": machine.numpy, "mpi4py": machine.mpi4py}
    where = f"{count(sum(host.cores for host in hosts), 'core')} on {count(len(hosts), 'host')}"

    entries = {
        "ranks": machine.ranks and str(machine.ranks),
        "machine": ", ".join(item for item in (hosts and where, machine.processor) if item),
        "MPI": machine.mpi,
        "software": ", ".join(f"{name} {version}" for name, version in versions.items() if version),
        "simulated network": network
        and f"{network.name}: {seconds(network.alpha)} per message, "
        f"{seconds(network.beta)} per byte sent, {seconds(network.gamma)} per byte reduced",
        "seconds per gradient": run.stragglers,
        "seeds per claim": run.seeds and f"{run.seeds}, starting at {format_plain(run.seed)}",
    }

    shared_cores = (
        "Ranks share cores, so wall-clock times are not comparable. Simulated times, bytes and "
        "curves are unaffected."
    )
    pairs = (
        element("div", element("dt", name), element("dd", str(value)))
        for name, value in entries.items()
        if value
    )
    note = element("p", shared_cores, class_="note") if machine.oversubscribed else None
    return join([element("dl", *pairs), note])


def _loss_curves(results: ResultFolder, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
    for number, name in enumerate(results.problems, 1):
        rows = [row for row in results.rows if row.problem == name]
        text = intro(_describe_problem(results, name, rows))
        if data := results.settings(name).data_description:
            text = join([intro(data), text])
        plots = curves.curves(results, name) if with_plots else None
        table = tables.variants(rows, name, curves.gap_name(results, name))
        yield f"problem-{number}", name, join([text, plots, table])


def _laws(results: ResultFolder, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
    names = dict.fromkeys([*results.problems, *(law.problem for law in results.laws)])
    for number, name in enumerate(names, 1):
        if scaling_laws := [law for law in results.laws if law.problem == name]:
            parts = intro(LAWS_INTRO), figures.scaling_laws(scaling_laws, with_plots)
            yield f"laws-{number}", f"{name}: laws", join(parts)


def _describe_problem(results: ResultFolder, name: str, rows: Sequence[RowRecord]) -> str:
    problem = results.settings(name)
    gradient_seconds = results.machine.run.gradient_seconds.get(name)
    f_star = problem.f_star
    meaning = problem.target_meaning
    target = rows[0].target
    run = results.machine.run

    facts = [
        problem.model_kind.capitalize(),
        count(problem.d, "parameter"),
        count(problem.n, "worker"),
        f"{format_plain(problem.steps)} gradients each",
        None if gradient_seconds is None else f"{seconds(gradient_seconds)} per gradient",
        f"stragglers: {run.stragglers}" if run.stragglers else "equally fast workers",
        f"simulated network: {run.network.name}" if run.network else None,
        "f* unknown: the loss is shown" if f_star is None else f"f* = {f_star:.4g}",
        None if target is None else f"target: {scientific(target)}{meaning and f', {meaning}'}",
        _describe_step_sizes(results, name, rows),
    ]
    return "; ".join(fact for fact in facts if fact) + "."


def _describe_step_sizes(results: ResultFolder, name: str, rows: Sequence[RowRecord]) -> str:
    """The default run tunes step sizes only for the details, unless it was given --grid."""
    grid = ", ".join(map(format_plain, results.settings(name).grid))
    is_default_run = any(row.tuned_step_size is not None for row in rows)
    used = {row.step_size for row in rows if row.step_size is not None}
    if not used:
        return ""
    if not is_default_run or results.machine.run.grid:
        return grid and f"step sizes tuned among {grid}"
    text = f"curves at step size {', '.join(map(format_plain, sorted(used)))}"
    return f'{text}; "tuned" in the details is for the best of {grid}' if grid else text


def _bounds(results: ResultFolder, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
    if results.bounds:
        first = results.bounds[0]
        if first.terms:
            opening, legend, table = bounds.introduction, bounds.LEGEND, tables.bounds
        else:
            opening, legend, table = on_data.introduction, on_data.LEGEND, on_data.table
        parts = [intro(" ".join(opening(first)))]
        entries = (element("li", element("b", name), f": {text}") for name, text in legend.items())
        parts.append(element("ul", *entries, class_="checks"))

        parts.append(table(results.bounds))
        conclusions = (element("li", text) for text in bounds.conclusions(results.bounds))
        parts.append(element("ul", *conclusions))

        plots = []
        if with_plots:
            for bound in results.bounds:
                for series in bound.series:
                    plot = checks.curve_plot(bound.rule, series)
                    plots.append(element("figure", element("h4", bound.rule), plot))
        parts.append(element("div", *plots, class_="pictures"))
        yield "bounds", f"{first.problem}: proved bounds", join(parts)


def _claims(results: ResultFolder, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
    if results.verdicts:
        table = tables.verdicts(results.verdicts)
        plots = figures.claims(results.verdicts) if with_plots else None
        yield "claims", "Claims", join([table, plots])


def _graphs(results: ResultFolder) -> tuple[str, str, Markup]:
    ranks = results.machine.ranks or 1
    text = (
        f"Gossip topologies, drawn for {graphs.RANKS} ranks. One mixing step multiplies the "
        "workers' distance from their mean by at most λ, so it decays over about 1 / (1 - λ) "
        "rounds. 1 - λ is the spectral gap; it is also given for the ranks of this run. Message "
        "counts are totals over all ranks for one mixing step."
    )
    drawn = graphs.graphs(ranks if ranks > 1 else None)
    return "graphs", "Graphs", join([intro(text), drawn])


def _staleness(results: ResultFolder, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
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


def _costs(results: ResultFolder, with_plots: bool) -> Iterator[tuple[str, str, Markup]]:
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
