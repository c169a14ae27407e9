"""The report's section on the table of speed-ups: its table, and a bar chart for each cluster."""

from collections.abc import Callable, Iterator, Sequence

lazy from matplotlib.figure import Figure

from bench.fastest import table
from bench.fastest.record import SpeedupRecord
from bench.output.numbers import DASH
from bench.output.schema import by_method
from bench.report.markup import Markup, Section, element, intro, join
from bench.report.pictures import embed, placeholder, plot_style
from bench.report.results import ResultFolder
from bench.report.tables import badge, data_table, scrollable

CAPTION = "Speed-up over synchronous SGD, on a log scale. Dots are seeds; winners are orange."
FIGURE_WIDTH = 10.8  # inches
ROW_HEIGHT = 0.27  # inches
MARGINS = 0.8  # inches, for the titles and the caption


def sections(results: ResultFolder, with_plots: bool) -> Iterator[Section]:
    """Yield the section, if the folder has speed-ups."""
    if records := results.records.get("fastest"):
        yield "fastest", "Which method is fastest", section(records, with_plots)


def section(records: Sequence[SpeedupRecord], with_plots: bool) -> Markup:
    """Return the explanation, the table and the picture."""
    has_verdicts = any(record.verdict for record in records)
    names = ["method", "lr", *table.clusters(records)]
    if has_verdicts:
        names.append("verdict")
    headers = (element("th", name, scope="col") for name in names)
    body = []
    for method, row in by_method(records).items():
        texts: list[str | Markup] = [table.step_sizes(row), *map(table.cell, row)]
        if has_verdicts:
            verdict = table.row_verdict(row)
            texts.append(badge(verdict) if verdict else DASH)
        title = element("th", method, element("small", row[0].name), scope="row")
        body.append(element("tr", title, *(element("td", text) for text in texts)))
    speedups = data_table("Speed-ups", headers, body, "variants")

    parts = [
        *map(intro, records[0].setting.splitlines()),
        scrollable(speedups, "table of speed-ups"),
    ]
    parts += [element("p", text) for text in (table.legend(records), *table.failures(records))]
    if with_plots:
        with plot_style():
            parts.append(embed(draw(records, colour=placeholder), CAPTION))

    variants = (element("li", f"{cell.method}, {cell.cluster}: {cell.variant}") for cell in records)
    summary = element("summary", "The variant in each cell")
    parts.append(element("details", summary, element("ul", *variants)))
    return join(parts)


def draw(records: Sequence[SpeedupRecord], colour: Callable[[str], str]) -> Figure:
    """Return a panel for each cluster. `colour` maps the report's names of colours to values."""
    methods = [*by_method(records)]
    clusters = table.clusters(records)
    size = FIGURE_WIDTH, MARGINS + ROW_HEIGHT * len(methods)
    figure = Figure(figsize=size, facecolor=colour("paper"), layout="constrained")
    figure.supxlabel(CAPTION, fontsize=9, color=colour("ink"))
    (panels,) = figure.subplots(ncols=len(clusters), sharex=True, sharey=True, squeeze=False)

    for record in records:
        if record.speedup is not None:
            axes = panels[clusters.index(record.cluster)]
            row = methods.index(record.method)
            fill = colour("orange" if record.standing == "wins" else "blue")
            axes.barh(row, record.speedup - 1, left=1, height=0.6, color=fill)
            heights = [row] * len(record.speedups)
            axes.plot(record.speedups, heights, "o", markersize=2, color=colour("ink"))

    for axes, cluster in zip(panels, clusters, strict=True):
        axes.set_title(cluster, loc="left", fontsize=9, fontweight="bold", color=colour("ink"))
        axes.axvline(1, color=colour("muted"), linewidth=0.8)
        axes.set(xscale="log", facecolor="none", ylim=(len(methods) - 0.5, -0.5))
        axes.set_xticks([0.1, 0.3, 1, 3, 10], ["0.1", "0.3", "1", "3", "10"])
        axes.set_yticks(range(len(methods)), [*methods], parse_math=False)
        axes.minorticks_off()
        axes.tick_params(color=colour("muted"), labelcolor=colour("ink"), labelsize=9, left=False)
        axes.spines[["top", "right", "left"]].set_visible(False)
        axes.spines["bottom"].set_edgecolor(colour("muted"))
    return figure
