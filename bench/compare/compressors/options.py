"""The options of `compressors`."""

from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from pathlib import Path

from bench.options import Options
from bench.options.flags import add_out


@dataclass(frozen=True)
class CompressorsOptions(Options):
    """The options of `compressors`."""

    quick: bool = False
    out: Path | None = None

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        add = parser.add_argument
        add("--quick", action="store_true", help="fewer gradients, seeds and repetitions")
        add_out(parser, "compressors.json and compressors.svg")
