"""The survey's figure: speed-up against workers, in a panel for each model. Needs Matplotlib."""

from collections.abc import Sequence

lazy from matplotlib.figure import Figure

from bench.schedules.methods import METHODS, MODELS
from mpiddl_extras.measuring.links.scaling.cells import Cell

MARKERS = "osv^DPX"  # one for each method
INCHES = (10, 4)


def speedup_figure(cells: Sequence[Cell]) -> Figure:
    """Return the figure of the cells that are correct."""
    counts = sorted({cell.workers for cell in cells})
    figure = Figure(figsize=INCHES, layout="constrained")
    panels = figure.subplots(1, len(MODELS), sharey=True, squeeze=False)[0]
    for axes, model in zip(panels, MODELS.values(), strict=True):
        axes.plot(counts, counts, color="gray", linestyle=":", label="linear")
        correct = [cell for cell in cells if cell.model == model and cell.is_correct]
        for method, marker in zip(METHODS, MARKERS, strict=True):
            line = [cell for cell in correct if cell.method == method]
            axes.plot(
                [cell.workers for cell in line],
                [cell.workers * cell.efficiency for cell in line],
                marker=marker,
                fillstyle="none",
                linestyle="--" if method.endswith("-PS") else "-",
                label=method,
            )
        axes.set(title=model, xlabel="workers", xticks=counts)

    panels[0].set(ylabel="speed-up over one worker", ylim=(0, None))
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside right center")
    return figure
