"""Parsers of the values that the options of several commands take."""

import argparse
import re
from collections.abc import Callable
from decimal import Decimal
from math import isfinite, nan

from bench.harness.variants import VariantSpec, parse_spec
from bench.perfmodel.cluster import MEASURED, NETWORKS, bundled_clusters, is_file, named_network
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.registry import fold_name

MAX_STEPS = 1_000_000
MAX_SEEDS = 1_000
MAX_BATCH = 4_096  # rows of a gradient; hundreds of runs hold theirs at once
FULL_BATCH = "full"  # every gradient takes the worker's whole shard


def arg_type[T](read: Callable[[str], T]) -> Callable[[str], T]:
    """Wrap `read` so that argparse reports its ConfigurationError as a usage error."""

    def parse_argument(text: str) -> T:
        try:
            return read(text)
        except ConfigurationError as error:
            raise argparse.ArgumentTypeError(str(error)) from None

    return parse_argument


def parse_int(least: int, text: str, limit: int | None = None) -> int:
    """Parse an integer from `least` to `limit`, written like 10000, 10_000 or 1e4."""
    match = re.fullmatch(r"\+?(\d+(_\d+)*(\.0)?|\d+(\.\d+)?[eE]\+?\d{1,3})", text.strip())
    value = Decimal(match[0]) if match else None
    if value is None or value != int(value) or value < least:
        raise argparse.ArgumentTypeError(f"expected an integer of at least {least}, got {text!r}")
    if limit is not None and value > limit:
        raise argparse.ArgumentTypeError(f"{text} exceeds the limit of {limit:,}: use fewer")
    return int(value)


def finite_or_nan(text: str) -> float:
    """Parse a finite number; anything else becomes NaN, which fails every range check."""
    try:
        value = float(text)
    except ValueError:
        return nan
    return value if isfinite(value) else nan


def parse_nonnegative(what: str, text: str) -> float:
    """Parse a finite, nonnegative number; `what` names it in the error message."""
    value = finite_or_nan(text)
    if not value >= 0:
        raise argparse.ArgumentTypeError(f"expected {what} of at least 0, got {text!r}")
    return value


def parse_finite(text: str) -> float:
    """Parse a finite number of any sign."""
    if not isfinite(value := finite_or_nan(text)):
        raise argparse.ArgumentTypeError(f"expected a finite number, got {text!r}")
    return value


def parse_positive(what: str, text: str) -> float:
    """Parse a finite, positive number; `what` names it in the error message."""
    value = finite_or_nan(text)
    if not value > 0:
        raise argparse.ArgumentTypeError(f"expected {what} above 0, got {text!r}")
    return value


def parse_step_sizes(text: str) -> tuple[float, ...]:
    """Parse comma-separated step sizes and return them in increasing order."""
    step_sizes = {finite_or_nan(item) for item in text.split(",")}
    if not all(step > 0 for step in step_sizes):
        message = f"expected step sizes above 0, as in 0.1,0.3,1; got {text!r}"
        raise argparse.ArgumentTypeError(message)
    return tuple(sorted(step_sizes))


def parse_network(text: str) -> str:
    """Validate a network's name, speed or ALPHA,BETA; files and "measured" are resolved later."""
    if text not in NETWORKS:
        names = (*NETWORKS, MEASURED, *bundled_clusters())
        text = next((name for name in names if fold_name(name) == fold_name(text)), text)
    if text != MEASURED and not is_file(text):
        named_network(text)
    return text


def variant_or_plugin(text: str) -> VariantSpec:
    """Parse --variant for a command that also takes --plugin."""
    try:
        return parse_spec(text)
    except ConfigurationError as error:
        if not str(error).startswith("unknown compressor"):
            raise
        raise ConfigurationError(f"{error}; load your own with --plugin FILE.py") from error


def single_problem(text: str) -> tuple[str, ...]:
    """Parse the name of a registered problem."""
    text = problems.resolve(text) or text
    problems[text]  # raises for an unknown name
    return (text,)


def parse_names(text: str) -> tuple[str, ...]:
    """Split comma-separated names."""
    return tuple(item.strip() for item in text.split(","))
