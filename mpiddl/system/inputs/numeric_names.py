"""Whether the numbers in a table's first row name the columns, as years and wavelengths do."""

import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

YEARS = range(1800, 2101)
MIN_ROWS = 5  # below the first, which show the range of a column
SPACING_TOLERANCE = 0.05  # since wavelengths are rounded


class Signs(NamedTuple):
    """What speaks for names."""

    are_years: bool  # in order, unlike any row below
    are_evenly_spaced: bool  # three or more, unlike most rows below
    stand_apart: bool  # each is farther from its column's range than that is wide


def signs_of_names(columns: Sequence[Sequence[str]]) -> Signs:
    """Compare the first cell of each column, which is a number, with the cells below it."""
    rows = np.array([[*map(_number, row)] for row in zip(*columns, strict=False)], ndmin=2)
    first, below = rows[0], rows[1:][np.isfinite(rows[1:]).any(axis=1)]
    if not len(below) or not np.isfinite(first).all():
        return Signs(False, False, False)

    changes = np.diff(first)
    is_ordered = (changes > 0).all() or (changes < 0).all()
    has_years = np.isin(first, YEARS).all() and not np.isin(below, YEARS).all(axis=1).any()
    is_even = _is_evenly_spaced(first) and np.mean([*map(_is_evenly_spaced, below)]) < 0.5
    low, high = np.fmin.reduce(below), np.fmax.reduce(below)
    is_apart = (
        len(below) >= MIN_ROWS and ((first < 2 * low - high) | (first > 2 * high - low)).all()
    )
    return Signs(bool(is_ordered and has_years), bool(is_even), bool(is_ordered and is_apart))


def _number(cell: str) -> float:
    """Return a plain number with either decimal mark; NaN for any other cell."""
    try:
        value = float(cell.replace(",", "."))
    except ValueError:
        return math.nan
    return value if abs(value) < 1e150 else math.nan


def _is_evenly_spaced(row: np.ndarray) -> bool:
    changes = np.diff(row)
    return len(row) > 2 and bool(
        (abs(changes - changes[0]) < SPACING_TOLERANCE * abs(changes[0])).all()
    )
