"""Figures and tables for a notebook, which lacks the report's style sheet."""

from base64 import b64encode
from collections.abc import Iterable, Sequence
from functools import partial
from io import BytesIO
from itertools import cycle

import numpy as np
lazy from matplotlib.figure import Figure

from bench.output.schema import Plot
from bench.report.markup import Markup, element
from bench.report.pictures import can_draw
from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import escaped

LINE_STYLES = {"reference": "C1-", "theory": "k--", "bound": "C3:"}
MEASURED_STYLES = [f"C{colour}{dash}" for dash in ("-", "-.", ":") for colour in range(10)]
PANEL_WIDTH = 4.6  # inches
PANEL_HEIGHT = 3.1
LETTER_WIDTH = 0.09  # in the legend
LABEL_HEIGHT = 0.24
MAX_COLUMNS = 2
MAX_VALUE = 1e100  # Matplotlib's ticks overflow on a curve that diverges further


def draw(plots: Sequence[Plot]) -> Figure:
    """Return a figure with one panel for each of `plots`. It shows in Jupyter without pyplot."""
    if not can_draw():
        raise ConfigurationError("plots need Matplotlib: pip install matplotlib")
    columns = min(len(plots), MAX_COLUMNS)
    rows = -(-len(plots) // columns)
    labels = [line.label for line in plots[0].lines]
    width = columns * PANEL_WIDTH + LETTER_WIDTH * max(map(len, labels))
    height = max(rows * PANEL_HEIGHT, LABEL_HEIGHT * len(labels))
    figure = Figure((width, height), layout="constrained")

    for number, plot in enumerate(plots, 1):
        axes = figure.add_subplot(rows, columns, number, xlabel=plot.x_label, ylabel=plot.y_label)
        for line, style in zip(plot.lines, cycle(MEASURED_STYLES)):
            y = np.array(line.y, float)
            y[abs(y) > MAX_VALUE] = np.nan
            axes.plot(
                np.array(line.x, float), y, LINE_STYLES.get(line.kind, style), label=line.label
            )
        if plot.log_x:
            axes.set_xscale("log", nonpositive="mask")
        if plot.log_y and axes.dataLim.y1 > 0:
            axes.set_yscale("log", nonpositive="mask")
        axes.grid(alpha=0.3)

    # All panels have the same lines. Labels are set afterwards, or one with _ would be left out.
    blanks = [""] * len(labels)
    legend = figure.legend(axes.lines, blanks, loc="outside right upper", frameon=False)
    for text, label in zip(legend.texts, labels, strict=True):
        text.set(text=escaped(label), parse_math=False)
    vars(figure)["_repr_png_"] = partial(_png, figure)
    return figure


def _png(figure: Figure) -> bytes:
    buffer = BytesIO()
    figure.savefig(buffer, format="png")
    return buffer.getvalue()


def image(plots: Sequence[Plot]) -> Markup | None:
    """Return `plots` as an embedded picture; None without Matplotlib."""
    if not can_draw():
        return None
    source = f"data:image/png;base64,{b64encode(_png(draw(plots))).decode()}"
    description = "; ".join(f"{plot.y_label} against {plot.x_label}" for plot in plots)
    return element("img", src=source, alt=description)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> Markup:
    """Return a table of plain text."""
    head = element("tr", *(element("th", text) for text in header))
    body = (element("tr", *(element("td", text) for text in row)) for row in rows)
    return element("table", element("thead", head), element("tbody", *body))
