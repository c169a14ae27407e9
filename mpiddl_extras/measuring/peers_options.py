"""The options of `peers`, outside its package so that --help needs no PyTorch."""

from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from pathlib import Path

from bench.options import Options
from bench.options.values import parse_names
from mpiddl_extras.measuring.flags import add_json


@dataclass(frozen=True)
class PeersOptions(Options):
    """The options of `peers`."""

    only: tuple[str, ...] = ()  # the parts to run
    out: Path | None = None

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        parser.epilog = "`make peers` takes about half an hour, and the part text about two hours."
        add_json(parser)
        parser.add_argument("--only", type=parse_names, default=(), metavar="NAME,..",
            help="parts to run, from numpy, step, setup, memory, rules, gpt2, target, text, "
            "text-short, groups, groups-loss, fp16, fp16-loss, link, diloco, experiments, peaks; "
            "default: the first four, or target on several hosts; the parts on text, groups, fp16, "
            "experiments and peaks need no mpirun",
        )  # fmt: skip
