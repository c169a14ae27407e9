"""The tested versions of PyTorch. A newer one is tried, and a failed set-up then names them."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps

import torch

from mpiddl.errors import MpiddlError

# The extra `torch` of setup.cfg admits exactly this range.
OLDEST_TESTED = "2.3"
NEWEST_TESTED = "2.16"
VERSION_REMEDY = (
    f"mpiddl is tested with PyTorch from {OLDEST_TESTED} to {NEWEST_TESTED}. To install a tested "
    f"version, run: pip install 'torch=={NEWEST_TESTED}.*'"
)


def _major_and_minor(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in version.split(".")[:2])


def is_tested(version: str) -> bool:
    """Return whether the minor release of PyTorch's `version` is in the tested range."""
    oldest = _major_and_minor(OLDEST_TESTED)
    newest = _major_and_minor(NEWEST_TESTED)
    return oldest <= _major_and_minor(version) <= newest


@contextmanager
def note_untested_version() -> Iterator[None]:
    """Add the tested versions to an unexpected error, if the installed PyTorch is none of them."""
    try:
        yield
    except MpiddlError:  # it has its own cause and remedy
        raise
    except Exception as error:
        note = f"The cause may be PyTorch {torch.__version__}: {VERSION_REMEDY}"
        if not is_tested(torch.__version__) and note not in getattr(error, "__notes__", ()):
            error.add_note(note)
        raise


def with_version_note[**P, T](set_up: Callable[P, T]) -> Callable[P, T]:
    """Decorate `set_up` so that it runs inside `note_untested_version`."""

    # With contextlib's own decorator, warnings would point to contextlib, not to the user's line.
    @wraps(set_up)
    def decorated(*arguments: P.args, **options: P.kwargs) -> T:
        with note_untested_version():
            return set_up(*arguments, **options)

    return decorated
