"""Small runs with parameter servers, fitted to the number of ranks."""

import pytest

from mpiddl.problems import problem
from mpiddl.train import Run
from mpiddl.variant import Variant

NOT_MODEL = ("seconds", "bytes", "messages")


def job(line, ranks, rounds=12, d=31, **options):
    """Return a run on all ranks; skip if no rank is left for a worker."""
    variant = Variant.parse(f"{line} / sgd:0.25")
    workers = ranks - variant.architecture.servers
    if workers < 1:
        pytest.skip("no rank is left to work")
    made = problem("nc", workers, seed=11, d=d, layers=4, zeta2=0.5)
    return Run(variant, made, rounds, eval_every=4, **options)
