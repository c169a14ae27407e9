"""What a run replaces in its folder, and which folders it therefore refuses."""

from collections.abc import Collection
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
from bench.run.questions import DEFAULT, all_questions
from mpiddl.errors import ConfigurationError

RESULT_FILES = {  # that every run replaces or removes, besides those of the questions
    "report.html": RUN_REPORT,
    "machine.json": json_keys("mpiddl mpi4py ranks"),
    "verdicts.json": json_keys("claim theorem outcome"),
    "timelines.json": json_keys("schedule sizes workers"),
    "replays/*.json": json_keys("format variant problem servers gradient_seconds"),
}
# Other commands' results, which the report includes.
REPORTED_FILES = {"cells.json": CELL_FILES["cells.json"], "variant_rates.json": VARIANT_RATES}


def kept_questions(folder: Path, asked: Collection[str]) -> set[str]:
    """Return the questions whose earlier results stay in the folder, as other commands' do.

    These are the questions beyond the default run, so that it can be repeated in any folder.
    """
    others = {name: one for name, one in all_questions().items() if name not in {*DEFAULT, *asked}}
    return {name for name, one in others.items() if has_content(folder / next(iter(one.files)))}


def check_run_folder(folder: Path, options: RunOptions) -> None:
    """Raise ConfigurationError if this run would remove anything that it does not make anew."""
    questions = all_questions()
    files = {name: kind for one in questions.values() for name, kind in one.files.items()}
    check_folder(folder, RESULT_FILES | files | (CELL_FILES if options.compares_cells else {}))
    require_own(folder, REPORTED_FILES)
    if (replays := folder / "replays").is_file() and not replays.is_symlink():
        raise ConfigurationError(f"{replays} is a file: move it, or choose another folder")

    parts = {*options.run_parts, *kept_questions(folder, options.run_parts)}
    if options.claim_names:
        parts.add("claims")
    main_files = {name: next(iter(one.files)) for name, one in questions.items()}
    main_files["claims"] = "verdicts.json"
    present = [part for part, name in main_files.items() if has_content(folder / name)]
    if others := [part for part in present if part not in parts]:
        raise ConfigurationError(
            f"{folder} has results of {', '.join(others)}, which this run would remove: choose "
            "another folder, or run those parts too"
        )
