"""Folders of symbolic links, and a check that their targets stay as they are."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def _contents(folder: Path) -> dict[Path, object]:
    return {
        path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes())
        for path in [folder, *folder.rglob("*")]
    }


@contextmanager
def linked_copy(original: Path, fork: Path, *, files_only: bool) -> Iterator[Path]:
    """Yield `fork` as `cp -rs` makes it, or `ln -s original/*`; `original` must not change."""
    if files_only:
        shutil.copytree(original, fork, copy_function=os.symlink)
    else:
        fork.mkdir()
        for entry in original.iterdir():
            (fork / entry.name).symlink_to(entry)
    before = _contents(original)
    yield fork
    assert _contents(original) == before
