"""The options of `machine`."""

from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from pathlib import Path

from bench.options import Options
from bench.options.flags import add_problem


@dataclass(frozen=True)
class MachineOptions(Options):
    """The options of `machine`."""

    problems: tuple[str]
    out: Path | None = None  # for the times of the layers

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        parser.epilog = "Needs two ranks: mpirun -np 2 python -m mpiddl bench machine"
        add_problem(parser, ("digits_mlp",), "problem to profile; default: digits_mlp")
        parser.add_argument("--times", dest="out", type=Path, metavar="FILE",
            help="save per-layer backward times for merged:FILE and planned:FILE")  # fmt: skip
