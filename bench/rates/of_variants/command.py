"""Measure the rates of users' variants. Rank 0 plans, prints and saves; all ranks simulate."""

from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

lazy from rich.console import Console

from bench.harness.header import print_header
from bench.harness.pool import rank_pool
from bench.harness.root import from_root, require_folder
from bench.harness.variants import Count
from bench.options.questions import QuestionOptions
from bench.output.console import Progress
from bench.output.files import write, write_text
from bench.output.ownership import PANELS, VARIANT_RATES
from bench.rates.of_variants import table as output
from bench.rates.of_variants.runs import Outcome, Trial, packs, run_pack
from bench.rates.of_variants.study import VariantStudy
from bench.rates.of_variants.table import VARIANT_RATES_FILE, VariantRates
from mpiddl.errors import ConfigurationError
lazy from bench.rates.of_variants.section import picture, read_variant_rates
lazy from bench.report.pictures import can_draw

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

STEPS = Count(default=2048, quick=512)
PICTURE_FILE = "variant_rates.svg"


def measure_variants(
    comm: MPICommunicator,
    options: QuestionOptions,
    with_folder: Callable[[MPICommunicator, QuestionOptions, Console | None], QuestionOptions],
) -> None:
    """Print and save the rates of each --variant; collective."""
    studies = from_root(comm, partial(_plan, options))
    require_folder(comm, options.out, {VARIANT_RATES_FILE: VARIANT_RATES, PICTURE_FILE: PANELS})
    from_root(comm, partial(_saved_records, options.out))  # refuses a damaged file before training

    console, _ = print_header(comm, verbose=False)
    folder = with_folder(comm, options, console).out
    with rank_pool(comm, run_pack) as pool, Progress(console) as progress:
        if console is None:
            return
        say = partial(console.print, markup=False, soft_wrap=True)
        say(f"\n{output.LEGEND}")

        files = []
        for study in studies:
            say()
            runs = packs(study.trials)
            progress.stage(f"simulating {study.spec.short_text}", len(runs))
            outcomes: dict[Trial, Outcome] = {}
            for pack, found in zip(runs, pool.map(runs), strict=True):
                outcomes.update(zip(pack, found, strict=True))
                progress.advance()
                progress.estimate()
            record = study.record(outcomes)

            if folder is not None:
                files = _save(folder, record)
            progress.clear()
            output.print_rates(console, record)

        if files:
            say(f"\nwritten: {', '.join(map(str, files))}")


def _plan(options: QuestionOptions) -> list[VariantStudy]:
    steps = options.steps or STEPS[options.quick]
    workers = options.simulated_workers
    return [VariantStudy(spec, steps, options.seed, workers) for spec in options.variant_specs]


def _saved_records(folder: Path | None) -> list[VariantRates]:
    try:
        return [] if folder is None else read_variant_rates(folder)
    except ConfigurationError as error:
        raise ConfigurationError(f"{error}, without that file or with another --out") from None


def _save(folder: Path, record: VariantRates) -> list[Path]:
    """Add `record` to the folder, in place of an earlier one of the same run; return the files."""
    by_run = {one.run: one for one in [*_saved_records(folder), record]}
    records = [*by_run.values()]
    write(folder / VARIANT_RATES_FILE, [asdict(one) for one in records])
    if not can_draw():
        return [folder / VARIANT_RATES_FILE]

    write_text(folder / PICTURE_FILE, picture(records))
    return [folder / VARIANT_RATES_FILE, folder / PICTURE_FILE]
