"""Read a callable's parameters without evaluating its annotations."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def signature(function: Callable[..., Any]) -> inspect.Signature:
    """Return the signature of `function`, with its annotations as text.

    Evaluating them would fail on a name that only type checkers import, and would carry out
    lazy imports.
    """
    return inspect.signature(function, annotation_format=Format.STRING)  # noqa: TID251
