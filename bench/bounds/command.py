"""The table of proved bounds on all ranks. Its experiment is one of the extras."""

from functools import partial

from bench.question import Experiment, Request
from mpiddl.system import extras


def prepare(request: Request) -> Experiment:
    """Return the experiment; ConfigurationError without the extras."""
    check_bounds = extras.load("bench --only bounds")
    return Experiment(partial(check_bounds, seed=request.options.seed))
