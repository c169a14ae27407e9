"""The flags that several commands declare alike."""

from argparse import ArgumentParser as Parser
from functools import partial
from pathlib import Path
from typing import Any

from bench.options.values import (
    MAX_STEPS,
    arg_type,
    parse_int,
    parse_network,
    parse_nonnegative,
    parse_step_sizes,
    single_problem,
)
from bench.perfmodel.cluster import MEASURED, NETWORKS

NETWORK_FORMS = "|".join((*NETWORKS, MEASURED, "SPEED", "FILE", "ALPHA,BETA"))
STRAGGLER_FORMS = (
    "constant:S; slow:S,worker=0,factor=4 (one slow worker); lognormal:S,sigma=0.5; or "
    "intermittent:S,chance=0.1,factor=10 (occasional slow steps), where S is in seconds"
)


def add_plugin(parser: Parser) -> None:
    """Add --plugin. Plugins are loaded before the other options, which may name their classes."""
    help_text = "a Python file that registers components, such as a compressor; repeatable"
    parser.add_argument("--plugin", type=Path, action="append", metavar="FILE.py", help=help_text)


def add_int(
    parser: Parser, flag: str, help_text: str, low: int, high: int | None, **kwargs: Any
) -> None:
    """Add an integer option from `low` to `high`; its help names the default."""
    if "default" in kwargs:
        help_text += "; default: %(default)s"
    parse = partial(parse_int, low, limit=high)
    parser.add_argument(flag, type=parse, metavar="N", help=help_text, **kwargs)


def add_steps(parser: Parser, flag: str, help_text: str, **kwargs: Any) -> None:
    """Add --steps or --rounds."""
    add_int(parser, flag, help_text, 1, MAX_STEPS, dest="steps", **kwargs)


def add_seed(parser: Parser, help_text: str = "the random seed") -> None:
    """Add --seed."""
    add_int(parser, "--seed", help_text, 0, None, default=0)


def add_problem(parser: Parser, default: tuple[str, ...], help_text: str) -> None:
    """Add --problem for the name of one registered problem."""
    parser.add_argument("--problem", dest="problems", type=arg_type(single_problem),
        default=default, metavar="NAME", help=help_text)  # fmt: skip


def add_grid(parser: Parser, help_text: str = "step sizes to try; default: by problem") -> None:
    """Add --grid."""
    parser.add_argument("--grid", type=parse_step_sizes, metavar="A,B,..", help=help_text)


def add_network(parser: Parser, default: str | None = "10gbe", dest: str = "network") -> None:
    """Add --network."""
    parser.add_argument("--network", type=arg_type(parse_network), default=default, dest=dest,
        metavar=NETWORK_FORMS, help="the simulated network; SPEED is such as 25Gbit/s, ALPHA is "
        "seconds per message, BETA seconds per byte; "
        f"default: {default or 'as recorded'}")  # fmt: skip


def add_stragglers(
    parser: Parser, default: str | None, default_text: str = "", dest: str = "stragglers"
) -> None:
    """Add --stragglers."""
    help_text = f"the time of a gradient: {STRAGGLER_FORMS}; default: {default_text or default}"
    parser.add_argument("--stragglers", default=default, dest=dest, metavar="TEXT", help=help_text)


def add_target(parser: Parser, default: str) -> None:
    """Add --target; `default` describes its default."""
    parser.add_argument("--target", type=partial(parse_nonnegative, "an f - f*"), metavar="F",
        help=f"the loss above its minimum to reach; default: {default}")  # fmt: skip


def add_out(parser: Parser, files: str) -> None:
    """Add --out, the folder for `files`."""
    parser.add_argument("--out", type=Path, metavar="DIR", help=f"folder for {files}")


def add_result_folder(parser: Parser) -> None:
    """Add the positional argument DIR, a folder that `run` has written."""
    parser.add_argument("out", type=Path, metavar="DIR", help="a result folder of run")
