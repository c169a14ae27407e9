"""The options of `links` and `machine`."""

from __future__ import annotations

import argparse
from pathlib import Path

from bench.arguments import add_json, single_problem
from bench.links import PARTS
from bench.options import reader

__all__ = ["add_links", "add_machine"]


def _parts(text: str) -> tuple[str, ...]:
    names = tuple(name.strip() for name in text.split(","))
    if not set(names) <= set(PARTS):
        raise argparse.ArgumentTypeError(f"choose from {', '.join(PARTS)}; got {text!r}")
    return names


def add_links(parser: argparse.ArgumentParser) -> None:
    """Add the options of `links`."""
    parser.epilog = (
        "Requires several hosts: use mpirun -hosts a,b .., or emulate them with make cluster."
    )
    parts_help = f"checks to run, from {', '.join(PARTS)}; default: all"
    parser.add_argument("--only", type=_parts, default=(), metavar="NAME,..", help=parts_help)
    add_json(parser)


def add_machine(parser: argparse.ArgumentParser) -> None:
    """Add the options of `machine`."""
    parser.epilog = "Needs two ranks: mpirun -np 2 python -m mpiddl.bench machine"
    add = parser.add_argument
    add("--problem", dest="problems", type=reader(single_problem), default=("digits_mlp",),
        metavar="NAME", help="problem to profile; default: digits_mlp")  # fmt: skip
    add("--times", dest="out", type=Path, metavar="FILE",
        help="save per-layer backward times for merged:FILE and planned:FILE")  # fmt: skip
