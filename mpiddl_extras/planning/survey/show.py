"""Console output of `survey`: predictions, errors and fitted parameters."""

from collections.abc import Iterator
from itertools import product

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.output.tables import plain_table
from mpiddl_extras.planning.survey.fit import MODELS, NETWORKS, PARAMETERS
from mpiddl_extras.planning.survey.methods import METHODS
from mpiddl_extras.planning.survey.results import GPUS, SurveyResults, findings, published_results

UNITS = {"us": 1e6, "ms": 1e3, "GB/s": 1e-9, "": 1.0}


def show(console: Console, results: SurveyResults) -> None:
    """Print all tables and findings."""
    for part in _parts(results):
        console.print(part)
        console.print()


def _parts(results: SurveyResults) -> Iterator[Table | Text]:
    fitted = len(results.calibration)
    yield Text.assemble(
        ("percent of linear speedup: predicted/measured\n", "bold"),
        f"fitted to {fitted} results of 1, 4 and 8 GPUs; the rest is extrapolated",
    )
    yield _rates(results)
    pairs = ", ".join(sorted(map(" ".join, results.fit.mislabelled)))
    yield Text(f"these 100GbE results appear to have been measured on 10GbE:\n{pairs}", "dim")

    yield _scores(results)
    yield Text(
        "best: settings where the method predicted to be fastest is within 3% of the fastest\n"
        "order: Spearman correlation of the methods' throughputs, averaged over settings",
        "dim",
    )

    yield _parameters(results)
    yield _findings(results)
    yield _published_results(results)


def _percent(fraction: float) -> str:
    return f"{100 * fraction:.{0 if fraction >= 0.0995 else 1}f}"


def _rates(results: SurveyResults) -> Table:
    """Return each method's throughput in percent of linear speedup: predicted/measured."""
    headers = (method.replace("ByteScheduler", "ByteS.").replace("-", "\n") for method in METHODS)
    table = plain_table("model", "\nnetwork", "\nGPUs", *headers, narrow=True)
    for model, network, gpus in product(MODELS, NETWORKS, GPUS):
        cells = []
        for method in METHODS:
            key = (model, network, method, gpus)
            linear_rate = results.calibration[model, network, method, 1].throughput * gpus
            row = results.measured.get(key)
            measured = "" if row is None else f"/{_percent(row.throughput / linear_rate)}"
            cells.append(_percent(results.fit.throughput(key) / linear_rate) + measured)
        names = (model, network.partition("-")[0]) if gpus == GPUS[0] else ("", "")
        table.add_row(*names, str(gpus), *cells)
    return table


def _scores(results: SurveyResults) -> Table:
    gpus = " and ".join(map(str, sorted({row.gpus for row in results.scored.values()})))
    table = plain_table(
        f"errors in percent, {len(results.scored)} results of {gpus} GPUs",
        *("median", "mean", "p90", "max", "best", "order"),
    )
    for name, score in results.scores.items():
        errors = (
            f"{100 * error:.1f}" for error in (score.median, score.mean, score.p90, score.max_error)
        )
        table.add_row(
            name, *errors, f"{score.correct}/{score.settings}", f"{score.rank_correlation:.2f}"
        )
    return table


def _parameters(results: SurveyResults) -> Table:
    table = plain_table(f"{len(PARAMETERS)} fitted parameters", "", "error")
    for name, parameter in PARAMETERS.items():
        value = results.fit.values[name] * UNITS[parameter.unit]
        error = f"{results.fit.errors[name]:.0%}"
        table.add_row(parameter.description, f"{value:.3g} {parameter.unit}".strip(), error)
    return table


def _findings(results: SurveyResults) -> Table:
    table = Table.grid(padding=(0, 2, 0, 0))
    for finding in findings(results.fit):
        holds = Text("HOLDS", "green") if finding.holds else Text("FAILS", "bold red")
        table.add_row(holds, Text.assemble((finding.claim, "bold"), f"\n{finding.numbers}"))
    return table


def _published_results(results: SurveyResults) -> Table:
    table = plain_table("other published results", "", "published", "predicted", "error")
    for result in published_results(results.fit):
        error = result.predicted / result.published - 1
        numbers = f"{result.published:.4g}", f"{result.predicted:.4g}", f"{error:+.0%}"
        table.add_row(result.label, result.unit, *numbers)
    return table
