"""The report's sections on the loss curves, and its paragraphs on how to read them."""

from collections.abc import Iterator, Sequence

from bench.curves.comparison import curves, gap_name
from bench.curves.variants_table import variants
from bench.harness.families import MEANING_OF_HOLDS
from bench.output.numbers import count, format_plain, scientific, seconds
from bench.output.schema import RowRecord
from bench.report.markup import Markup, Section, element, intro, join
from bench.report.results import ResultFolder

HOW_PREDICTED = (
    "How a curve is predicted: runs of SGD scatter around a mean. mpiddl computes from the update "
    "rule how each step changes that mean and scatter, which it approximates by a normal "
    "distribution. That gives the expected loss without looking at any run. The manual's page "
    "docs/course/1-synchronous-sgd.md has a worked case, with a bug that misses its curve."
)
CHECKS_INTRO = (
    "Each variant was trained under MPI and must equal an independent NumPy reference on the same "
    "batches. Thin lines are the mean of many runs of that reference. The broad, pale line under "
    "each is the curve that theory predicts from the data; networks have none. f - f* is the "
    "training loss above its minimum, and a legend gives its final value. The target is a value of "
    "it; 'never' means that a run ends before reaching that."
)


def introduction(results: ResultFolder) -> Iterator[Markup]:
    """Yield what a verdict means, and how a curve is predicted."""
    if results.plots:
        yield element("p", MEANING_OF_HOLDS, class_="reading")
        yield intro(CHECKS_INTRO)
    if any(row.evidence == "theory" for row in results.rows):
        yield element("p", HOW_PREDICTED, class_="reading")


def sections(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    """Yield the curves and the table of each problem."""
    for number, name in enumerate(results.problems, 1):
        rows = [row for row in results.rows if row.problem == name]
        text = intro(_describe_problem(results, name, rows))
        if data := results.settings(name).data_description:
            text = join([intro(data), text])
        plots = curves(results, name) if with_plots else None
        table = variants(rows, name, gap_name(results, name))
        yield f"problem-{number}", name, join([text, plots, table])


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
    """The default run tunes step sizes only for the details, unless given --grid or --full."""
    grid = ", ".join(map(format_plain, results.settings(name).grid))
    is_default_run = any(row.tuned_step_size is not None for row in rows)
    used = {row.step_size for row in rows if row.step_size is not None}
    if not used:
        return ""
    if not is_default_run or results.machine.run.grid or results.machine.run.full:
        return grid and f"step sizes tuned among {grid}"
    text = f"curves at step size {', '.join(map(format_plain, sorted(used)))}"
    return f'{text}; "tuned" in the details is for the best of {grid}' if grid else text
