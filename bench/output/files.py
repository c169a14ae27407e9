"""Result folders and atomic file writes."""

import errno
import json
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from math import isfinite
from pathlib import Path
from typing import Any

from bench.output.ownership import Results, Signature, is_result, require_own
from mpiddl.errors import ConfigurationError
from mpiddl.system import saving

# The pictures that a run saves beside its report.
CURVES_PICTURE = "loss-curves.svg"
BOUNDS_PICTURE = "errors-under-bounds.svg"
PICTURE_CREATOR = "mpiddl bench"  # in their metadata, which tells them from a user's files


def _for_json(value: Any) -> Any:
    """Convert `value` for JSON: NaN and infinity become None, and tuples become lists."""
    if isinstance(value, Mapping):
        return {str(key): _for_json(entry) for key, entry in value.items()}
    if isinstance(value, list | tuple):
        return [_for_json(entry) for entry in value]
    if isinstance(value, float) and not isfinite(value):
        return None
    return value


def write(path: Path, value: Any, *, indent: int | None = 1) -> None:
    """Write `value` to `path` as JSON, atomically."""
    try:
        text = json.dumps(value, indent=indent, allow_nan=False)
    except TypeError, ValueError:  # converting first is slow, and most large files need none
        text = json.dumps(_for_json(value), indent=indent, allow_nan=False)
    write_text(path, text + "\n")


def write_records(path: Path, records: Sequence[Any], *, indent: int | None = 1) -> None:
    """Write a list of `records` to `path`; if there are none, leave no file."""
    if records:
        write(path, records, indent=indent)
    else:
        path.unlink(missing_ok=True)


def write_text(path: Path, text: str) -> None:
    """Write `text` to `path`, atomically."""
    saving.save_text(path, text)


def remove_pictures(folder: Path) -> None:
    """Remove an earlier run's pictures, but no other file that has one of their names."""
    for path in folder / CURVES_PICTURE, folder / BOUNDS_PICTURE:
        with suppress(OSError):
            if is_result(path, Signature((f"<dc:title>{PICTURE_CREATOR}<",))):
                path.unlink()


def new_folder(parent: Path) -> Path:
    """Create and return a folder in `parent` that is named after the current time."""
    parent.mkdir(exist_ok=True)
    name = time.strftime("%Y%m%d-%H%M%S")
    number = 1
    while True:
        folder = parent / (name if number == 1 else f"{name}-{number}")
        with suppress(FileExistsError):
            folder.mkdir()
            return folder
        number += 1


def why_unwritable(folder: Path, *names: str) -> str | None:
    """Create `folder`; return why its files `names`, or else a new file, cannot be written."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise  # a full disk is no mistake in the command
        return f"{folder} cannot be written: {error.strerror or error}"
    reasons = (saving.why_unwritable(folder / name) for name in names or ["*"])
    return next(filter(None, reasons), None)


def check_folder(folder: Path, results: Results) -> None:
    """Create `folder`; raise ConfigurationError unless a command may write its `results` there."""
    if not (reason := why_unwritable(folder)):
        found = (path.relative_to(folder) for pattern in results for path in folder.glob(pattern))
        # A link is replaced, whatever protects its target.
        existing = (name for name in found if not (folder / name.parts[0]).is_symlink())
        reason = why_unwritable(folder, *map(str, existing))
    if reason is not None:
        raise ConfigurationError(reason)
    require_own(folder, results)
