"""Which files in a folder a command may replace: only its own results, known by their content.

Each command lists its files, as glob patterns with a `Signature`. A signature must also fit the
files of all earlier versions.
"""

import errno
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from mpiddl.errors import ConfigurationError
from mpiddl.system.locks import LockHeld, acquire, names_file

HEAD_BYTES = 1 << 20
LOCK = ".mpiddl-bench.lock"


class Signature(NamedTuple):
    """Texts that all stand near the start of a result.

    A picture that does not name its author is known by the result that is written `beside` it.
    """

    texts: tuple[str, ...]
    beside: str = ""


type Results = Mapping[str, Signature]


def json_keys(keys: str) -> Signature:
    """Return the signature of a JSON file with these keys, which spaces separate."""
    return Signature(tuple(f'"{key}":' for key in keys.split()))


def page_title(title: str) -> Signature:
    """Return the signature of a page that `markup.document` makes."""
    return Signature((f"<title>{title}</title>", '<meta name="color-scheme"'))


RUN_REPORT = page_title("mpiddl bench")
PANELS = Signature(("<rect width='100%' height='100%' style='fill:",))  # of `standalone_svg`
CELL_FILES = {"cells.json": json_keys("algorithm outcome setting curve"), "cells.svg": PANELS}
VARIANT_RATES = json_keys("variant noise unlike_data doubled_workers")


def _head(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(HEAD_BYTES)


def has_content(path: Path) -> bool:
    """Return whether replacing `path` could lose anything; of a link, the target would stay."""
    return path.is_file() and not path.is_symlink() and _head(path).strip() not in (b"", b"[]")


def is_result(path: Path, signature: Signature) -> bool:
    """Return whether `path` is a file with this signature."""
    if not path.is_file() or (signature.beside and not path.with_name(signature.beside).exists()):
        return False
    head = _head(path)
    return all(text.encode() in head for text in signature.texts)


def require_own(folder: Path, results: Results) -> None:
    """Raise ConfigurationError if `folder` has other files under the names of `results`."""
    try:
        others = [
            str(path.relative_to(folder))
            for pattern, signature in results.items()
            for path in sorted(folder.glob(pattern))
            if path.parent == folder or not path.parent.is_symlink()
            if has_content(path) and not is_result(path, signature)
        ]
    except PermissionError as error:
        others = [os.path.relpath(error.filename, folder)]
    if others:
        more = f" and {len(others) - 3} more" if len(others) > 3 else ""
        raise ConfigurationError(
            f"{folder} has {', '.join(others[:3])}{more}, which this command did not write, under "
            "the names of its results: move those files, or choose another folder"
        )


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Keep other runs out of `folder`; raise ConfigurationError if one is there."""
    path = folder / LOCK
    try:
        descriptor = acquire(path)
    except LockHeld:
        raise ConfigurationError(
            f"another run of the bench is writing into {folder}: wait for it, or choose "
            f"another folder. If its host has died, remove {path}"
        ) from None
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise  # a full disk is no mistake in the command
        raise ConfigurationError(
            f"{path if os.path.lexists(path) else folder} cannot be written: "
            f"{error.strerror or error}. Correct that, or choose another folder"
        ) from None

    try:
        yield
    finally:
        with suppress(OSError):
            if names_file(path, descriptor):
                path.unlink()
        os.close(descriptor)
