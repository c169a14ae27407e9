"""The `edges` command: round-trip every compressor on edge-case inputs."""

from collections.abc import Callable, Iterable
from dataclasses import fields
from functools import partial
from typing import Any

import numpy as np

from bench.compare.compressors.builtin import builtin_names
from bench.compare.compressors.guarantees import round_trip
from bench.harness.root import communicator
from bench.options import Options
from mpiddl.compression import Compressor, compressors
from mpiddl.errors import ConfigurationError

LENGTH = 8
DRAWS = 50  # round trips per input
SPECIAL_INDEX = 5
ORDINARY_ENTRIES = np.array([1.0, -2.0, 0.5, 1.5, -1.0, 0.0, 2.0, -0.5])
IS_SPECIAL = np.arange(LENGTH) == SPECIAL_INDEX  # mask of the outlier, NaN or infinity
PARAMETER_VALUES = {-1: "-1", 0: "0", 1.5: "1.5", 10**9: "10^9"}  # with their labels
PAGE = """\
# Compressors on edge-case inputs

The table shows the result of encoding and decoding float64 vectors of {b} entries, without error
feedback.

For every compressor, with any kind of error feedback:

- zero vectors and empty vectors are preserved, without division by a zero scale; only `signs`
  cannot represent zero, and alternates between plus and minus;
- non-finite values reach all receivers, and are never kept in a residual or reference vector;
- float32 and float64 keep their dtype; any other dtype raises an error that names it;
- strided, reversed, Fortran-ordered and read-only arrays give the same message as a copy, and
  are not modified.

{table}

**itself**: exact; **nearly**: the squared error is below 1% of |v|^2; **partly**: below |v|^2;
**noise**: larger, as for an aggressive unbiased compressor, which is correct only in expectation.
**k of {b}**: k entries are exact and the others are zero; **zeros**: all entries are zero.

One entry: a vector of length 1. Ties: 3, -3, 3, .. Outlier: the other entries when one is 10^9.
Tiny: the smallest subnormal number. NaN, infinity: the number of non-finite outputs for one such
input. Refused: which of -1, 0, 1.5 and 10^9 are rejected as the positional parameter, if any.
"""


def classify_error(compressor: Compressor, x: Any) -> str:
    """Classify the mean round-trip error of `compressor` on `x` (b,)."""
    draws = np.array([round_trip(compressor, x, draw)[0] for draw in range(DRAWS)])
    if not np.isfinite(draws).all():
        return "not finite"
    if np.array_equal(draws, np.tile(x, (DRAWS, 1))):
        return "itself"
    if not draws.any():
        return "zeros"
    nonzeros = np.count_nonzero(draws, axis=1)
    if len(set(nonzeros)) == 1 and ((draws == x) | (draws == 0)).all():
        return f"{nonzeros[0]} of {x.size}"

    # E|C(x) - x|^2 / |x|^2
    unit = np.abs(x).max()  # rescale, since squares of subnormal numbers underflow
    with np.errstate(over="ignore"):  # 1 divided by a subnormal number overflows
        error = (((draws - x) / unit) ** 2).sum(axis=1).mean() / ((x / unit) ** 2).sum()
    return _grade(error)


def _grade(error: float) -> str:
    if error < 0.01:
        return "nearly"
    return "partly" if error < 1 else "noise"


def _outlier(compressor: Compressor) -> str:
    """Classify the error of the other entries when one entry is 10^9."""
    x = np.where(IS_SPECIAL, 1e9, ORDINARY_ENTRIES)
    draws = np.array([round_trip(compressor, x, draw)[0] for draw in range(DRAWS)])[:, ~IS_SPECIAL]
    error = ((draws - x[~IS_SPECIAL]) ** 2).sum(axis=1).mean() / (ORDINARY_ENTRIES**2).sum()
    if not draws.any():
        return "zeros"
    return "itself" if error == 0 else _grade(error)


def _non_finite(special: float, compressor: Compressor) -> str:
    with np.errstate(all="ignore"):
        out, _ = round_trip(compressor, np.where(IS_SPECIAL, special, ORDINARY_ENTRIES))
    return f"{np.count_nonzero(~np.isfinite(out))} of {LENGTH}"


def _rejected_values(compressor: Compressor) -> str:
    """Return the `PARAMETER_VALUES` that are rejected as the positional parameter, if any."""
    if all(field.kw_only or not field.init for field in fields(compressor)):  # type: ignore[arg-type]
        return ""

    def accepted(number: float) -> bool:
        try:
            compressors.parse(f"{compressor.name}:{number:g}")  # type: ignore[attr-defined]
        except ConfigurationError:
            return False
        return True

    return ", ".join(label for number, label in PARAMETER_VALUES.items() if not accepted(number))


COLUMNS: dict[str, Callable[[Compressor], str]] = {
    "one entry": partial(classify_error, x=np.array([-2.5])),
    "constant": partial(classify_error, x=np.full(LENGTH, 3.0)),
    "ties": partial(classify_error, x=np.resize([3.0, -3.0], LENGTH)),
    "outlier": _outlier,
    "tiny": partial(classify_error, x=np.full(LENGTH, np.finfo(np.float64).smallest_subnormal)),
    "NaN": partial(_non_finite, np.nan),
    "infinity": partial(_non_finite, np.inf),
    "refused": _rejected_values,
}


def page(names: Iterable[str]) -> str:
    """Return the Markdown page for the named compressors."""
    rows = [["", *COLUMNS], ["---"] * (len(COLUMNS) + 1)]
    for name in names:
        cells = (column(compressors.parse(name)) for column in COLUMNS.values())
        rows.append([f"`{name}`", *cells])
    table = "\n".join(f"| {' | '.join(row)} |" for row in rows)
    return PAGE.format(b=LENGTH, table=table)


def edges(options: Options) -> None:
    """Print the page on rank 0, without communication."""
    with communicator() as comm:
        if comm.rank == 0:
            print(page(builtin_names()), end="")
