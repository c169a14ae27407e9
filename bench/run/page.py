"""The layout of the report: its introduction and the order of its sections.

The questions bring their own sections and answers.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

from bench.harness.answers import NOT_MEASURED
from bench.output.numbers import count, format_plain, seconds
from bench.output.schema import MachineRecord
from bench.rates.of_variants import section as variant_rates
from bench.rates.of_variants.table import VariantRates
from bench.report import cells as method_grid
from bench.report import evidence as figures
from bench.report import tables, timelines
from bench.report.markup import Markup, Section, document, element, join
from bench.report.pictures import can_draw
from bench.report.results import ResultFolder
from bench.run.questions import BADGES, COUNTED_IN_REPORT, all_questions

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
UNFINISHED = "This run did not finish; the page shows the rows that did."


def page(results: ResultFolder) -> str:
    """Return the report of a result folder as an HTML document."""
    with_plots = can_draw()
    questions = all_questions().values()
    sections = [part for one in questions for part in one.sections(results, with_plots)]
    sections += [part for one in questions for part in one.details(results, with_plots)]
    sections += method_grid.section(results.cells, with_plots)
    sections += [*timelines.section(results.timelines), *_claims(results, with_plots)]
    sections += [part for one in questions for part in one.background(results, with_plots)]

    # Earlier versions could write a folder with tuned variants, which answers no question.
    has_answers = bool(results.plots or results.machine.run.only)
    introduction = [text for one in questions for text in one.introduction(results)]
    if has_answers:
        sections.append(("machine", "Machine", _machine(results.machine)))
    else:
        reading = (element("p", text, class_="reading") for text in (INTRO, HOW_TO_READ))
        introduction = [_machine(results.machine), *reading, *introduction]

    links = (element("a", title, href=f"#{name}") for name, title, _ in sections)
    contents = (
        element("section", element("h2", title), content, id=name)
        for name, title, content in sections
    )
    return document(
        "mpiddl bench",
        element("header", element("h1", "mpiddl bench")),
        None if results.machine.finished else element("p", UNFINISHED, class_="notice"),
        _answers(results, [name for name, _, _ in sections]) if has_answers else None,
        _summary(results),
        *introduction,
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
    entries = []
    for name, question in all_questions().items():
        answer = question.answer(results.records.get(name, ()))
        if answer != NOT_MEASURED:
            prefix, label = question.link
            target = next(section for section in section_ids if section.startswith(prefix))
            link = element("a", label, href=f"#{target}")
            entries.append(element("li", element("b", question.text), answer, " ", link))
    return element("ul", *entries, class_="answers")


def _summary(results: ResultFolder) -> Markup:
    """Return what was run, and a badge for each kind of verdict."""
    questions = all_questions()
    verdicts = {
        name: one.verdicts(results.records.get(name, ())) for name, one in questions.items()
    }
    verdicts["claims"] = [(claim.outcome, "") for claim in results.verdicts]
    outcomes = Counter(verdict for name in BADGES for verdict in verdicts[name])

    sizes = Counter(row.problem for row in results.rows)
    contents = [f"{count(size, 'variant')} on {problem}" for problem, size in sizes.items()]
    only = results.machine.run.only
    if not contents:
        contents.append(f"Only {' and '.join(only)}" if only else "0 variants on 0 problems")
    text = ", ".join(contents)
    for name in COUNTED_IN_REPORT:
        if verdicts[name]:
            text += f", {count(len(verdicts[name]), questions[name].noun)}"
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


def _claims(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    if results.verdicts:
        table = tables.verdicts(results.verdicts)
        plots = figures.claims(results.verdicts) if with_plots else None
        yield "claims", "Claims", join([table, plots])
