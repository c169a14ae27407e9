"""Parsed command-line options, and validators for their values."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from math import isfinite, nan
from pathlib import Path
from typing import TypeVar

from bench.harness.variants import Entry
from bench.perfmodel.cluster import MEASURED, NETWORKS, is_file, preset, shipped
from mpiddl.errors import ConfigurationError
from mpiddl.registry import folded

MAX_STEPS = 1_000_000
MAX_SEEDS = 1_000
T = TypeVar("T")


@dataclass(frozen=True)
class Options:
    """The options of all commands; each command reads only its own.

    Parameters
    ----------
    command : str
        One of `bench.cli.COMMANDS`.
    problems : tuple of str
        Problem names or data files, one table each; empty: the defaults.
    entries : tuple of Entry
        The variants of every table; empty: the defaults for its problem.
    steps : int or None
        Gradient evaluations per worker (--clocks); None: the command's default.
    grid : tuple of float or None
        Step sizes to try; None: chosen for the problem.
    seed, seeds : int
        The first random seed, and the number of repetitions of each claim.
    network : str
        The simulated network: a name, ALPHA,BETA, a file or "measured".
    compute : float or None
        Simulated seconds per gradient; None: 1e-3, or measured if `full`.
    quick : bool
        Whether to use smaller defaults.
    target : float or None
        The f - f* to reach; None: chosen per table.
    claims : tuple of str or None
        The claims to test; None: all.
    out : Path or None
        The result folder or file; None: nothing is written unless `save` is set.
    theory : Path or None
        The output of `python -m theory verify --json`.
    only : tuple of str
        The theorems to verify; empty: all.
    name : str or None
        The recorded run to replay; None: all.
    on : str or None
        The network to replay on; None: the recorded one.
    trace : Path or None
        The trace file of a replayed run; None: no trace is written.
    workers : int
        The number of workers in `trace` and `cells`.
    stragglers : str
        The straggler model: time per gradient in `cells`, per iteration in `advise`.
    model : str
        The model name or file for `advise`.
    nodes : int or None
        The number of cluster nodes; None: taken from the cluster file.
    epsilon, noise : float or None, float
        The target error and gradient variance for `advise`; None: rank by time per step.
    table : Path or None
        Measurements to score the survey's predictions against; None: those used for the fit.
    full : bool
        Whether `run` compares tuned variants and the twelve cells instead of checking curves.
    save : bool
        Whether `run` writes to a new folder under out/ if `out` is None.
    label, loss : str or None
        The label column and the loss of a data file; None: the last column, logistic.
    sharding : str or None
        How data is divided among workers; None: sorted by label, where the problem has data.
    pace : str or None
        The straggler model of `run`; None: log-normal gradient times with mean `compute`.
    """

    command: str
    problems: tuple[str, ...] = ()
    entries: tuple[Entry, ...] = ()
    steps: int | None = None
    grid: tuple[float, ...] | None = None
    seed: int = 0
    seeds: int = 8
    network: str = "10gbe"
    compute: float | None = None
    quick: bool = False
    target: float | None = None
    claims: tuple[str, ...] | None = None
    out: Path | None = None
    theory: Path | None = None
    only: tuple[str, ...] = ()
    name: str | None = None
    on: str | None = None
    trace: Path | None = None
    workers: int = 4
    stragglers: str = "constant:1e-3"
    model: str = "resnet50"
    nodes: int | None = None
    epsilon: float | None = None
    noise: float = 1.0
    table: Path | None = None
    full: bool = False
    save: bool = False
    label: str | None = None
    loss: str | None = None
    sharding: str | None = None
    pace: str | None = None
    device: str = "cpu"

    @property
    def claimed(self) -> tuple[str, ...]:
        """The names of the claims to test."""
        from bench.claims import claims  # deferred: only `run` needs the claims

        return tuple(claims) if self.claims is None else self.claims


def reader(read: Callable[[str], T]) -> Callable[[str], T]:
    """Wrap `read` so that argparse reports its ConfigurationError as a usage error."""

    def reading(text: str) -> T:
        try:
            return read(text)
        except ConfigurationError as error:
            raise argparse.ArgumentTypeError(str(error)) from None

    return reading


def whole(least: int, text: str, limit: int | None = None) -> int:
    """Parse an integer from `least` to `limit`, written like 10000, 10_000 or 1e4."""
    written = re.fullmatch(r"\+?(\d+(_\d+)*(\.0)?|\d+(\.\d+)?[eE]\+?\d{1,3})", text.strip())
    value = Decimal(written[0]) if written else None
    if value is None or value != int(value) or value < least:
        raise argparse.ArgumentTypeError(f"expected an integer of at least {least}, got {text!r}")
    if limit is not None and value > limit:
        raise argparse.ArgumentTypeError(f"{text} exceeds the limit of {limit:,}: use fewer")
    return int(value)


def _finite(text: str) -> float:
    """Parse a finite number; anything else becomes NaN, which fails every range check."""
    try:
        value = float(text)
    except ValueError:
        return nan
    return value if isfinite(value) else nan


def number(what: str, text: str) -> float:
    """Parse a finite, nonnegative number; `what` names it in the error message."""
    value = _finite(text)
    if not value >= 0:
        raise argparse.ArgumentTypeError(f"expected {what} of at least 0, got {text!r}")
    return value


def above(what: str, text: str) -> float:
    """Parse a finite, positive number; `what` names it in the error message."""
    value = _finite(text)
    if not value > 0:
        raise argparse.ArgumentTypeError(f"expected {what} above 0, got {text!r}")
    return value


def steps(text: str) -> tuple[float, ...]:
    """Parse comma-separated step sizes and return them in increasing order."""
    found = {_finite(item) for item in text.split(",")}
    if not all(step > 0 for step in found):
        raise argparse.ArgumentTypeError(
            f"expected step sizes above 0, as in 0.1,0.3,1; got {text!r}"
        )
    return tuple(sorted(found))


def network(text: str) -> str:
    """Validate a network name or ALPHA,BETA; files and "measured" are resolved later."""
    if text not in NETWORKS:
        names = (*NETWORKS, MEASURED, *shipped())
        text = next((name for name in names if folded(name) == folded(text)), text)
    if text != MEASURED and not is_file(text):
        preset(text)
    return text
