"""The tested version of PyTorch. Another one is tried, and a failed set-up then names this one."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps

import torch

from mpiddl.errors import MpiddlError

TESTED = "2.16"  # the extra `torch` of setup.cfg admits exactly this minor release
VERSION_REMEDY = (
    f"mpiddl is tested with PyTorch {TESTED}. To install it, run: pip install 'torch=={TESTED}.*'"
)


def is_tested(version: str) -> bool:
    """Return whether PyTorch's `version` belongs to the tested minor release."""
    return version.split(".")[:2] == TESTED.split(".")


@contextmanager
def note_untested_version() -> Iterator[None]:
    """Add the tested version to an unexpected error, if the installed PyTorch is another one."""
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
