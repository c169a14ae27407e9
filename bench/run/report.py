"""Reads a result folder with all its questions' records, and writes its report."""

from dataclasses import replace
from os.path import lexists
from pathlib import Path

from bench.output.files import why_unwritable, write_text
from bench.output.ownership import RUN_REPORT, is_result, require_own
from bench.rates.of_variants.section import read_variant_rates
from bench.report import NAME
from bench.report.pictures import Renderer, can_draw, with_renderer
from bench.report.results import ResultFolder, read_common
from bench.report.slides import pictures
from bench.run.page import page, variant_rates_page
from bench.run.questions import all_questions
from mpiddl.errors import ConfigurationError


def read(folder: Path) -> ResultFolder:
    """Read the results in `folder`."""
    common = read_common(folder)
    records = {name: question.read(folder) for name, question in all_questions().items()}
    return replace(common, records=records | {"variant_rates": read_variant_rates(folder)})


def write_report(
    folder: Path, *, renderer: Renderer | None = None, with_slides: bool = False
) -> Path:
    """Write the report for `folder` and return its path. Call on rank 0 only.

    Without Matplotlib the report has its tables, and a notice in place of the plots. A `renderer`
    may draw them in other processes. `with_slides` also saves two, if their names are free.
    """
    require_own(folder, {NAME: RUN_REPORT})
    if not (folder / "machine.json").exists() and (variant_rates := read_variant_rates(folder)):
        files = {NAME: variant_rates_page(variant_rates)}
    else:
        results = read(folder)
        files = {NAME: with_renderer(lambda: page(results), renderer)}
        if with_slides and can_draw():
            figures = (pair for one in all_questions().values() for pair in one.slides(results))
            slides = pictures(figures).items()
            files |= {name: svg for name, svg in slides if not lexists(folder / name)}

    if reason := why_unwritable(folder, NAME):
        raise ConfigurationError(reason)
    for name, text in files.items():
        write_text(folder / name, text)
    return folder / NAME


def refresh_report(folder: Path) -> list[str]:
    """Write a run's report again if `folder` has one; return the names of the written files."""
    if not ((folder / "machine.json").exists() and is_result(folder / NAME, RUN_REPORT)):
        return []
    write_report(folder)
    return [NAME]
