"""How every command ends after Ctrl-C or an error of the operating system.

It prints one line, and exits with a code that no verdict uses: 130 after an interrupt, 141 if the
reader of its output has exited, and 74 after any other error of the operating system.
"""

import logging
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from mpiddl.errors import ConfigurationError, MpiddlError
from mpiddl.system import launcher
from mpiddl.system.launcher import OperatingSystemError

CLOSED_PIPE = 141  # the status of a process that SIGPIPE ends


def run_command(command: Callable[[], int]) -> int:
    """Return the exit code of `command`, or report what ended it and return the code for that."""
    if "MPLCONFIGDIR" not in os.environ:
        logging.getLogger("matplotlib").addFilter(_is_not_about_cache)
    try:
        with system_errors():
            return command()
    except (MpiddlError, KeyboardInterrupt) as error:
        if isinstance(error, MpiddlError) or launcher.rank() == 0:  # Ctrl-C reaches every rank
            with suppress(OSError):  # the messages may go to the same full disk
                print(launcher.error_message(error), file=sys.stderr, flush=True)
        return launcher.exit_code(error)


def _is_not_about_cache(record: logging.LogRecord) -> bool:
    """Drop Matplotlib's warning about a read-only home: its temporary folder serves as well."""
    return record.funcName != "_get_config_or_cache_dir"


@contextmanager
def system_errors() -> Iterator[None]:
    """Raise errors of the operating system as mpiddl's, which `guard` reports for all ranks."""
    try:
        try:
            yield
        finally:
            _flush_output()
    except MpiddlError:  # a Timeout is an OSError too
        raise
    except OSError as error:
        if isinstance(error, BrokenPipeError) and error.filename is None:  # as after `| head`
            raise SystemExit(CLOSED_PIPE) from None
        place = "" if error.filename is None else f"{str(error.filename)!r}: "
        cause = error.strerror or error
        raise OperatingSystemError(f"{place}{cause}. Correct that and repeat the command") from None
    except MemoryError as error:
        detail = f" ({error})" if str(error) else ""
        remedy = "use fewer workers or steps, or a smaller problem"
        raise ConfigurationError(f"out of memory{detail}: {remedy}") from error


def _flush_output() -> None:
    """Flush standard output. If that fails, discard it, or Python would fail again at exit."""
    try:
        with suppress(ValueError):  # a user's script has closed it
            print(end="", flush=True)
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        raise
