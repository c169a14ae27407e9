"""The options of `speed`."""

from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from pathlib import Path

from bench.options import Options
from mpiddl_extras.measuring.flags import add_json


@dataclass(frozen=True)
class SpeedOptions(Options):
    """The options of `speed`."""

    out: Path | None = None

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        add_json(parser)
