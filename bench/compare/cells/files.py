"""The files of `cells --out DIR`: cells.json and cells.svg."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.output.files import write, write_text
from bench.output.schema import CellRecord, build
from bench.report.cells import panels
from bench.report.pictures import can_draw, standalone_svg


def save(folder: Path, objects: Sequence[Mapping[str, Any]]) -> list[str]:
    """Write the records to cells.json and plot them; return the file names."""
    write(folder / "cells.json", list(objects))
    names = ["cells.json"]
    if can_draw():
        records = [build(CellRecord, record, "cells.json") for record in objects]
        write_text(folder / "cells.svg", plot_svg(records))
        names.append("cells.svg")
    return names


def plot_svg(cells: Sequence[CellRecord]) -> str:
    """Return an SVG document with one panel and legend per architecture."""
    return standalone_svg(panels(cells), cells[0].setting.replace("\n", "; "))
