"""The options of `links`."""

import argparse
from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.options import Options
from bench.options.values import arg_type, parse_int, parse_names
from bench.perfmodel.speeds import bits_per_second
from mpiddl.errors import ConfigurationError
from mpiddl_extras.measuring.flags import add_json
from mpiddl_extras.measuring.links import CHECKS, SCALING


@dataclass(frozen=True)
class LinksOptions(Options):
    """The options of `links`."""

    only: tuple[str, ...] = ()  # the checks to run
    like: float | None = None  # bits per second that the link of `scaling` stands for
    server_hosts: int = 0  # that the parameter servers of `scaling` have to themselves
    quick: bool = False
    out: Path | None = None

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        parser.epilog = (
            "The checks require several hosts: use mpirun -hosts a,b .., or emulate them with make "
            f"cluster. {SCALING} also runs on one."
        )
        parts_help = (
            f"checks to run, from {', '.join(CHECKS)}; default: all of these. Or {SCALING} alone, "
            "which times seven methods on 1, 2, 4, .. and all ranks"
        )
        parser.add_argument(
            "--only", type=_link_checks, default=(), metavar="NAME,..", help=parts_help
        )
        parser.add_argument(
            "--like",
            type=arg_type(_link_speed),
            metavar="SPEED",
            help=f"shrink the models of {SCALING} so that a slow link stands for SPEED, "
            "as in 10gbit",
        )
        parser.add_argument(
            "--server-hosts",
            type=partial(parse_int, 0),
            default=0,
            metavar="K",
            help=f"give the last K hosts to the parameter servers of {SCALING}; default: 0",
        )
        parser.add_argument(
            "--quick",
            action="store_true",
            help=f"run {SCALING} on 1 and on all ranks only, "
            "with models that take about two minutes",
        )
        add_json(parser)


def _link_checks(text: str) -> tuple[str, ...]:
    names = parse_names(text)
    if not set(names) <= set(CHECKS) and set(names) != {SCALING}:
        message = f"choose from {', '.join(CHECKS)}, or {SCALING} alone; got {text!r}"
        raise argparse.ArgumentTypeError(message)
    return names


def _link_speed(text: str) -> float:
    if (speed := bits_per_second(text)) is None:
        raise ConfigurationError(f"expected a speed with its unit, such as 10gbit; got {text!r}")
    return speed
