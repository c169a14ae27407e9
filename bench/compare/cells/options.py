"""The options of `cells`."""

from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from pathlib import Path

from bench.options import Options
from bench.options.flags import (
    add_grid,
    add_int,
    add_network,
    add_out,
    add_problem,
    add_seed,
    add_steps,
    add_stragglers,
    add_target,
)
from bench.options.values import MAX_SEEDS
from mpiddl.system.validation import MAX_SIMULATED_RANKS


@dataclass(frozen=True)
class CellsOptions(Options):
    """The options of `cells`."""

    problems: tuple[str, ...] = ()  # at most one
    workers: int = 8
    steps: int | None = None  # gradients per worker
    grid: tuple[float, ...] | None = None  # step sizes to try
    seed: int = 0
    seeds: int = 3
    network: str = "10gbe"
    stragglers: str = "slow:1e-3,factor=4"
    target: float | None = None  # the f - f* to reach
    out: Path | None = None

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        add_problem(parser, (), "a problem from list; default: breast_cancer")
        add_int(parser, "--workers", "number of workers", 2, MAX_SIMULATED_RANKS, default=8)
        add_steps(parser, "--steps", "gradients per worker; default: 96")
        add_grid(parser)
        add_seed(parser)
        add_int(parser, "--seeds", "repetitions", 1, MAX_SEEDS, default=3)
        add_network(parser)
        add_stragglers(parser, "slow:1e-3,factor=4")
        add_target(parser, "set by synchronous SGD")
        add_out(parser, "cells.json and cells.svg")
