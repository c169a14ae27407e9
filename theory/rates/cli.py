"""The commands rates, table and page. Each imports its slow modules when it runs."""

import argparse
import sys
from functools import partial
from pathlib import Path
from typing import Any

lazy from theory.rates import formats, rates
lazy from theory.rates.page import page
lazy from theory.rates.table import rows


def add_commands(commands: Any) -> None:
    """Add the parsers to the result of `ArgumentParser.add_subparsers`."""
    rates = commands.add_parser(
        "rates", help="the table of rates: 17 methods on three kinds of loss"
    )
    table = commands.add_parser("table", help="rates by architecture, synchronization, compression")
    formats = ("terminal", "markdown", "latex", "json")
    for parser in (rates, table):
        parser.add_argument("--format", type=str.lower, choices=formats, default="terminal")
    table.add_argument(
        "--report", type=Path, metavar="FILE", help="add the exponents from verify --json FILE"
    )

    commands.add_parser("page", help="print every theorem as Markdown with LaTeX formulas")


def _rates(options: argparse.Namespace) -> int:
    print(rates.FORMATS[options.format]())
    return 0


def _table(options: argparse.Namespace) -> int:
    exponents = formats.read_exponents(options.report) if options.report else None
    print(formats.FORMATS[options.format](rows(), exponents))
    return 0


def _page(options: argparse.Namespace) -> int:
    print(page(partial(print, file=sys.stderr) if sys.stderr.isatty() else None))
    return 0


COMMANDS = {"rates": _rates, "table": _table, "page": _page}
