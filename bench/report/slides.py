"""The pictures that a run saves beside its report. Their colours are fixed, to suit any slide."""

import re
import warnings
from collections.abc import Iterable
from io import StringIO
from typing import Any

lazy from matplotlib.figure import Figure

from bench.output.files import PICTURE_CREATOR
from bench.report.markup import STYLE
from bench.report.pictures import RC_PARAMS, plot_style

# A user's names may have dollar signs, which are no formulas.
SETTINGS: dict[Any, Any] = RC_PARAMS | {"font.size": 11.0, "text.parse_math": False}


def light_colour(name: str) -> str:
    """Return the value of one of the report's colours in its light theme."""
    light, _dark = re.findall(rf"--{name}: (#\w+)", STYLE)
    return str(light)


def pictures(figures: Iterable[tuple[str, Figure]]) -> dict[str, str]:
    """Return the SVG documents by file name. `figures` must be lazy, to be drawn in this style."""
    # The viewer draws the text, so it does not matter which letters Matplotlib's font lacks.
    with plot_style(SETTINGS), warnings.catch_warnings(action="ignore", category=UserWarning):
        return {name: _svg(figure) for name, figure in figures}


def _svg(figure: Figure) -> str:
    buffer = StringIO()
    figure.savefig(buffer, format="svg", metadata={"Date": None, "Creator": PICTURE_CREATOR})
    return buffer.getvalue()
