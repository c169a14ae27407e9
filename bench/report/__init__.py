"""The self-contained `report.html`, built from the files of a result folder.

`results` reads the files and validates them with `bench.output.schema`. `page` assembles the
sections from `checks`, `tables`, `curves`, `cells`, `timelines`, `evidence`, `rates`, `graphs` and
`costs`. These use `pictures` for Matplotlib plots and `markup` for HTML. `slides` draws the
pictures that are also saved as files.
"""

from __future__ import annotations

from os.path import lexists
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from bench.report.pictures import Renderer


NAME = "report.html"


def write_report(
    folder: Path, *, renderer: Renderer | None = None, with_slides: bool = False
) -> Path:
    """Write the report for `folder` and return its path. Call on rank 0 only.

    Without Matplotlib the report has its tables, and a notice in place of the plots. A `renderer`
    may draw them in other processes. `with_slides` also saves two, if their names are free.
    """
    from bench.output.files import why_unwritable, write_text
    from bench.output.ownership import RUN_REPORT, require_own
    from bench.report.pictures import can_draw, with_renderer
    from bench.report.results import read, read_variant_rates
    from bench.report.slides import pictures
    from bench.run.page import page, variant_rates_page
    from mpiddl.errors import ConfigurationError

    require_own(folder, {NAME: RUN_REPORT})
    if not (folder / "machine.json").exists() and (variant_rates := read_variant_rates(folder)):
        files = {NAME: variant_rates_page(variant_rates)}
    else:
        results = read(folder)
        files = {NAME: with_renderer(lambda: page(results), renderer)}
        if with_slides and can_draw():
            slides = pictures(results).items()
            files |= {name: svg for name, svg in slides if not lexists(folder / name)}

    if reason := why_unwritable(folder, NAME):
        raise ConfigurationError(reason)
    for name, text in files.items():
        write_text(folder / name, text)
    return folder / NAME
