"""The options of `verify`."""

from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from pathlib import Path

from bench.options import Options
from bench.options.flags import add_out, add_seed
from bench.options.values import parse_names


@dataclass(frozen=True)
class VerifyOptions(Options):
    """The options of `verify`."""

    theory: Path  # the output of `python -m mpiddl theory verify --json`
    only: tuple[str, ...] = ()  # the theorems to test
    seed: int = 0
    quick: bool = False
    verbose: bool = True  # whether to print the table
    out: Path | None = None

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        add = parser.add_argument
        help_text = "the output of python -m mpiddl theory verify --json FILE"
        add("--theory", type=Path, required=True, metavar="FILE", help=help_text)
        add(
            "--only",
            type=parse_names,
            default=(),
            metavar="NAME,..",
            help="which theorems; default: all",
        )
        add_seed(parser)
        add(
            "--quick",
            action="store_true",
            help="for each theorem, one correct run and one with a bug",
        )
        add(
            "--no-table",
            dest="verbose",
            action="store_false",
            help="print only progress and failures",
        )
        add_out(parser, "theory-report.json")
