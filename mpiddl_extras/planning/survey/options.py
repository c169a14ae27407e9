"""The options of `survey`."""

from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from pathlib import Path

from bench.options import Options


@dataclass(frozen=True)
class SurveyOptions(Options):
    """The options of `survey`."""

    table: Path | None = None  # measurements to score the predictions against
    out: Path | None = None

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        parser.epilog = "The survey is arXiv:2005.13247; no training is run."
        text = "results to score against, formatted like the bundled calibration.csv (the default)"
        parser.add_argument("--table", type=Path, metavar="FILE", help=text)
        text = "write predictions.csv and plots to DIR"
        parser.add_argument("--out", type=Path, metavar="DIR", help=text)
