"""The report's plot of all-reduce time against message size, by collective algorithm."""

from dataclasses import replace
from itertools import cycle

import numpy as np

from bench.output.schema import NetworkRecord
from bench.report.markup import Markup, element
from bench.report.pictures import Axes, PlotLine, legend, panel
from mpiddl.arrays import Array
from theory.communication.cost import ALLREDUCE

LENGTHS = tuple(2**power for power in range(0, 25, 3))  # entries
ITEMSIZE = 8  # bytes
COLOURS = ("blue", "green", "orange", "purple", "red", "teal", "ink", "muted")
SLOWER_DASH = "3 2"


def costs(ranks: int, network: NetworkRecord) -> Markup:
    """Return the plot for `ranks` ranks; solid lines are fastest at some message size."""
    link = {"latency": network.alpha, "byte_time": network.beta, "reduce_time": network.gamma}
    times: dict[str, Array] = {
        name: np.array([cost.at(n=ranks, b=b, w=ITEMSIZE, **link).time for b in LENGTHS])
        for name, cost in ALLREDUCE.items()
    }

    # The algorithms that win at some size come first in the legend.
    table = np.array(list(times.values()))  # (algorithms, sizes)
    winners = table.argmin(axis=0).tolist()
    fastest = [list(times)[index] for index in dict.fromkeys(winners)]
    order = fastest + [name for name in times if name not in fastest]

    x = ITEMSIZE * np.array(LENGTHS, dtype=np.float64)
    # Many lines end in one point, so only their styles tell them apart. Equal ones share a style.
    lines: list[PlotLine] = []
    colours = cycle(COLOURS)
    for name in order:
        ratios = times[name] / table.min(axis=0)
        if equal := [line for line in lines if np.allclose(line.y, ratios)]:
            lines.append(replace(equal[0], label=name))
        else:
            dash = "" if name in fastest else SLOWER_DASH
            lines.append(PlotLine(name, x, ratios, next(colours), dash=dash))

    axes = Axes(
        "message size", "time relative to the fastest", log_x=True, log_y=True, x_unit="bytes"
    )
    alt = f"All-reduce time against message size: {', '.join(fastest)} are fastest"
    caption = element("figcaption", legend(lines))
    return element("figure", panel(lines, axes, alt), caption, class_="wide")
