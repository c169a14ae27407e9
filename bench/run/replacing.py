"""What a run replaces in its folder, and which folders it therefore refuses."""

from pathlib import Path

from bench.output.files import check_folder
from bench.output.ownership import (
    CELL_FILES,
    RUN_REPORT,
    VARIANT_RATES,
    has_content,
    json_keys,
    require_own,
)
from bench.run.options import RunOptions
from mpiddl.errors import ConfigurationError

EXPONENTS = json_keys("method theorem term variable predicted")
RESULT_FILES = {  # that every run replaces or removes
    "report.html": RUN_REPORT,
    "machine.json": json_keys("mpiddl mpi4py ranks"),
    "table.json": json_keys("problem variant servers gap_low bytes_formula"),
    "curves.json": json_keys("variant problem chosen clock"),
    "plots.json": json_keys("problem name series"),
    "verdicts.json": json_keys("claim theorem outcome"),
    "timelines.json": json_keys("schedule sizes workers"),
    "laws.json": json_keys("law verdict predicted"),
    "bounds.json": json_keys("rule verdict isolated"),
    "rates.json": EXPONENTS,
    "convex_rates.json": EXPONENTS,
    "schedules.json": json_keys("model method predicted intensity"),
    "fastest.json": json_keys("method variant cluster speedups"),
    "replays/*.json": json_keys("format variant problem servers gradient_seconds"),
}
# Other commands' results, which the report includes.
REPORTED_FILES = {"cells.json": CELL_FILES["cells.json"], "variant_rates.json": VARIANT_RATES}
PART_FILES = {
    "curves": "table.json",
    "rates": "rates.json",
    "laws": "laws.json",
    "fastest": "fastest.json",
    "schedules": "schedules.json",
    "bounds": "bounds.json",
    "claims": "verdicts.json",
}


def check_run_folder(folder: Path, options: RunOptions) -> None:
    """Raise ConfigurationError if this run would remove anything that it does not make anew."""
    check_folder(folder, RESULT_FILES | (CELL_FILES if options.compares_cells else {}))
    require_own(folder, REPORTED_FILES)
    if (replays := folder / "replays").is_file() and not replays.is_symlink():
        raise ConfigurationError(f"{replays} is a file: move it, or choose another folder")

    parts = set(options.run_parts)
    if options.claim_names:
        parts.add("claims")
    present = [part for part, name in PART_FILES.items() if has_content(folder / name)]
    if others := [part for part in present if part not in parts]:
        raise ConfigurationError(
            f"{folder} has results of {', '.join(others)}, which this run would remove: choose "
            "another folder, or run those parts too"
        )
