"""Users' text in messages and output, and errors with file, line, cause and remedy."""

import re
import shlex
import traceback
from collections.abc import Sequence
from pathlib import Path

from mpiddl.errors import ConfigurationError

UNDECODED = re.compile(r"\\x[89a-f][0-9a-f]")  # a byte that `tables.decode` could not read
SAVE_AS_UTF8 = "Some letters are in another encoding: save the file as UTF-8"


def escaped(text: str) -> str:
    """Return `text` with control characters written as escape sequences."""
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)


def csv_text(text: str) -> str:
    """Return a name for a CSV cell, with an apostrophe if a spreadsheet would evaluate it."""
    return "'" * text.lstrip().startswith(("=", "+", "-", "@")) + escaped(text)


def quoted(value: object) -> str:
    """Return a value from a file in quotes, escaped and cut to 40 characters."""
    text = str(value)
    return repr(text if len(text) <= 40 else text[:37] + "...")


def quoted_list(values: Sequence[object]) -> str:
    """Return the first few of `values`, quoted and separated by commas."""
    return ", ".join(map(quoted, values[:6])) + (", ..." if len(values) > 6 else "")


def option(flag: str, key: str, value: str) -> str:
    """Return an option such as --where split=train, as it is typed in a shell."""
    return f"{flag} {shlex.quote(f'{key}={value}')}"


def file_error(path: Path | str, line: int | None, cause: str, remedy: str) -> ConfigurationError:
    """Return the error for a line of a file, counted from 1, or for the whole file (None)."""
    place = f"{path}" if line is None else f"{path}, line {line}"
    if re.search(rf"\\{UNDECODED.pattern}", cause):  # as `quoted` writes it
        remedy = f"{remedy}. {SAVE_AS_UTF8}"
    return ConfigurationError(escaped(f"{place}: {cause}. {remedy}."))


def check_size(path: Path, count: int, limit: int, unit: str) -> None:
    """Raise ConfigurationError if a file has more than `limit` of `unit`, such as "rows"."""
    if count > limit:
        cause = f"the file exceeds the limit of {limit:,} {unit}"
        raise file_error(path, None, cause, "Use a subset")


def source_error(
    filename: str, error: BaseException, remedy: str, default_line: int | None = None
) -> ConfigurationError:
    """Describe `error` at the last line of the user's file that was running, if any."""
    if isinstance(error, SyntaxError) and error.filename == filename:
        return file_error(filename, error.lineno, f"{type(error).__name__}: {error.msg}", remedy)

    frames = list(traceback.walk_tb(error.__traceback__))
    lines = [line for frame, line in frames if frame.f_code.co_filename == filename]
    cause = f"{type(error).__name__}: {error}".rstrip(". :")

    if frames[-1][0].f_code.co_qualname.startswith("Registry.register"):
        cause = str(error).rstrip(".")
        remedy = "Register yours under another name"
    elif isinstance(error, ModuleNotFoundError):
        remedy = "Install the module or add its folder to PYTHONPATH, on every node"
    elif isinstance(error, SystemExit):
        remedy = 'Move script code under if __name__ == "__main__"'

    return file_error(filename, lines[-1] if lines else default_line, cause, remedy)
