"""The files of `cells --out DIR`: cells.json, cells.svg, and a run's report.html if it is there."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.output.files import write, write_text
from bench.output.ownership import RUN_REPORT, is_result
from bench.output.schema import CellRecord, build
from bench.report import NAME
from bench.report.cells import panels
from bench.report.pictures import can_draw, standalone_svg
from bench.run.report import write_report


def save(folder: Path, objects: Sequence[Mapping[str, Any]], with_report: bool = True) -> list[str]:
    """Write the records to cells.json and plot them; return the file names."""
    write(folder / "cells.json", list(objects))
    names = ["cells.json"]
    if can_draw():
        records = [build(CellRecord, record, "cells.json") for record in objects]
        write_text(folder / "cells.svg", plot_svg(records))
        names.append("cells.svg")
    if with_report and (folder / "machine.json").exists() and is_result(folder / NAME, RUN_REPORT):
        write_report(folder)
        names.append(NAME)
    return names


def plot_svg(cells: Sequence[CellRecord]) -> str:
    """Return an SVG document with one panel and legend per architecture."""
    return standalone_svg(panels(cells), cells[0].setting.replace("\n", "; "))
