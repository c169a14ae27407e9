"""Output of `survey --out DIR`: predictions.csv and a scaling plot for each model."""

from collections.abc import Iterator
from itertools import product
from pathlib import Path

from bench.output.files import write_text
from bench.report.markup import Markup
from bench.report.pictures import DASHES, Axes, PlotLine, can_draw, panel, standalone_svg
from mpiddl_extras.planning.survey.fit import MODELS, NETWORKS
from mpiddl_extras.planning.survey.methods import METHODS
from mpiddl_extras.planning.survey.results import GPUS, SurveyResults
from mpiddl_extras.planning.survey.table import RowKey


def save(folder: Path, results: SurveyResults) -> list[str]:
    """Write the predictions and plots to `folder` and return the file names."""
    files = {"predictions.csv": "".join(f"{line}\n" for line in results.lines())}
    if can_draw():
        files |= dict(plots(results))
    for name, text in files.items():
        write_text(folder / name, text)
    return list(files)


COLOURS = ("blue", "green", "orange", "red", "purple", "muted", "ink")
CAPTION = "solid: predicted, dotted: measured"


def plots(results: SurveyResults) -> Iterator[tuple[str, str]]:
    """Yield the name and content of one SVG file per model, with one panel per network."""
    for model in MODELS:
        keys = product([model], NETWORKS, METHODS, GPUS)
        y_max = 1.05 * max(_percent(results, key, results.fit.throughput(key)) for key in keys)
        axes = Axes("GPUs", "percent of linear speedup", log_x=True, y_range=(0.0, y_max))
        panels = [(network, *_panel(results, model, network, axes)) for network in NETWORKS]
        yield f"survey-{model.lower()}.svg", standalone_svg(panels, f"{model}; {CAPTION}")


def _percent(results: SurveyResults, key: RowKey, rate: float) -> float:
    """Return the throughput `rate` as a percentage of linear speedup."""
    model, network, method, gpus = key
    return 100 * rate / gpus / results.calibration[model, network, method, 1].throughput


def _panel(
    results: SurveyResults, model: str, network: str, axes: Axes
) -> tuple[Markup, list[PlotLine]]:
    lines = []
    for number, (method, colour) in enumerate(zip(METHODS, COLOURS, strict=True), 1):
        keys = [(model, network, method, gpus) for gpus in GPUS]
        known = [key for key in keys if key in results.measured]
        measured = [_percent(results, key, results.measured[key].throughput) for key in known]
        predicted = [_percent(results, key, results.fit.throughput(key)) for key in keys]
        lines.append(PlotLine("", [gpus for *_, gpus in known], measured, colour, dash=DASHES[2]))
        lines.append(PlotLine(method, GPUS, predicted, colour, number=number))
    alt = f"{model} on {network}: percent of linear speedup of seven methods against GPUs"
    return panel(lines, axes, alt), lines
