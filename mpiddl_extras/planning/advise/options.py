"""The options of `advise`."""

import argparse
import re
from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from functools import partial
from math import nan
from pathlib import Path

from bench.options import Options
from bench.options.flags import NETWORK_FORMS, add_int, add_out, add_stragglers
from bench.options.values import arg_type, finite_or_nan, parse_network, parse_positive
from bench.perfmodel.models import MODELS
from mpiddl.system.inputs.fields import TIME_UNITS
from mpiddl.system.validation import MAX_WORKERS

# The presets that `advise` takes for a kind of interconnect; its answer names them.
INTERCONNECTS = {"infiniband": "ib100", "nvlink": "a100-roce"}


@dataclass(frozen=True)
class AdviseOptions(Options):
    """The options of `advise`."""

    model: str = "resnet50"
    compute: float | None = None  # seconds per step
    worker_device: str | None = None  # where the workers compress
    network: str = "v100-10gbe"
    nodes: int | None = None
    gpus: int | None = None  # the workers of a node
    epsilon: float | None = None  # the target error
    noise: float = 1.0  # the gradient variance
    stragglers: str = ""
    verbose: bool = False
    out: Path | None = None

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        parser.epilog = (
            "A model FILE is a CSV or JSON list of layers with name, shape and flop or seconds. A "
            'cluster FILE is TOML, at least protocol = "tcp" and gbit = 10; '
            "see docs/files.md. Only --network measured needs more than one rank."
        )
        add = parser.add_argument
        add(
            "--model",
            default="resnet50",
            metavar="|".join((*MODELS, "SIZE", "FILE")),
            help="the model to train; SIZE is a number of parameters, such as 350M or 7B, and "
            "needs --compute; default: %(default)s",
        )
        add("--compute", type=parse_duration, metavar="TIME",
            help="the measured time of a step on one worker, in seconds or as in 250ms; "
            "default: the file's, or that of a V100")  # fmt: skip
        add("--device", dest="worker_device", type=str.lower, choices=("cpu", "gpu", "cuda"),
            help="where gradients are compressed; default: gpu, unless the network gives "
            "gamma")  # fmt: skip
        add("--network", type=arg_type(_cluster_or_network), default="v100-10gbe",
            metavar=f"NAME|{NETWORK_FORMS}",
            help="a cluster from list, or the network between nodes; SPEED is such as 25gbe, "
            "100mbit or 10Gb/s; infiniband is ib100, and nvlink one node of a100-roce; "
            "default: %(default)s")  # fmt: skip
        help_text = "number of nodes; default: the cluster's, or 8 for a network"
        add_int(parser, "--nodes", help_text, 1, MAX_WORKERS)
        help_text = "workers on each node; default: the cluster's, or 1 for a network"
        add_int(parser, "--gpus", help_text, 1, MAX_WORKERS)
        add(
            "--epsilon",
            type=partial(parse_positive, "an epsilon"),
            metavar="E",
            help="rank methods by the time until their bound on the mean of |grad f|^2 reaches "
            "E L (f(x0) - f*), such as E = 0.01; default: by the measured steps to a loss",
        )
        add(
            "--noise",
            type=partial(parse_positive, "a variance"),
            default=1.0,
            metavar="S",
            help="variance of a worker's gradient, in the units of --epsilon; default: 1",
        )
        add_stragglers(parser, "", "constant; without S, the time is the model's")
        add("--verbose", action="store_true",
            help="also print the best method of each kind, the reasons, and upgrades")  # fmt: skip
        add_out(parser, "advice.json, which lists every method")


def parse_duration(text: str) -> float:
    """Parse a time such as 250ms or 1.5s into seconds; a bare number is in seconds."""
    number, unit, *_ = re.split(r"([^\W\d]*)$", text.strip().casefold())
    seconds = finite_or_nan(number) * TIME_UNITS.get(unit or "s", nan)
    if not 1e-9 <= seconds <= 1e9:
        message = f"expected a time from 1e-9 to 1e9 seconds, such as 0.25 or 250ms, got {text!r}"
        raise argparse.ArgumentTypeError(message)
    return seconds


def _cluster_or_network(text: str) -> str:
    return text.lower() if text.lower() in INTERCONNECTS else parse_network(text)
