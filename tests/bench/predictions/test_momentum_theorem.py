"""Momentum with a pipeline or error feedback gets composition-G only if it is that recursion."""

import numpy as np
import pytest

from bench.harness.jobs import Job
from bench.harness.runner import simulate_job
from mpiddl import theory_of
from mpiddl.problems import problem
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial

pytestmark = pytest.mark.slow

WORKERS = 4
STEPS = 24
OPTIONS = {"sigma2": 0.0, "zeta2": 1.0, "spectrum": tuple(np.geomspace(0.1, 1, 10))}
MOMENTUM = "momentum:0.05,beta=0.5"
TOP_3 = {"compressor": "topk", "k": 3}


@pytest.mark.parametrize(
    ("text", "fields", "covered"),
    [
        (f"local:4 / allreduce / ef+topk:0.3 / whole / {MOMENTUM}", {"H": 4, **TOP_3}, True),
        (f"bsp / allreduce / ef+topk:0.3 / whole / {MOMENTUM}>sgd:1", TOP_3, True),
        (f"ssp:2 / allreduce / identity / whole / {MOMENTUM}", {"delay": 2}, True),
        (
            f"ssp:2 / allreduce / ef+topk:0.3 / whole / {MOMENTUM}>sgd:1",
            {"delay": 2, **TOP_3},
            True,
        ),
        (f"bsp / allreduce / efg+topk:0.3 / whole / none>{MOMENTUM}", TOP_3, False),
        (f"local:4 / allreduce / topk:0.3 / whole / {MOMENTUM}", {"H": 4, **TOP_3}, False),
        (f"ssp:2 / allreduce / identity / whole / {MOMENTUM},nesterov=yes", {"delay": 2}, False),
    ],
)
def test_the_theorem_is_given_if_the_library_runs_its_recursion(text, fields, covered):
    trial = Trial("", "het", WORKERS, STEPS, 0.05, OPTIONS, momentum=0.5, seeds=1, **fields)
    run = Run(Variant.parse(text), problem("het", WORKERS, 0, **OPTIONS), STEPS // trial.H)
    traces = simulate_job(Job(0, run, traced=True)).traces
    points = np.stack([trace.query_points for trace in traces], axis=1)

    assert np.allclose(points, simulate(trial).query_points[0], atol=1e-12) == covered
    theorem = theory_of(text).theorem
    assert (theorem and theorem.name) == ("composition-G" if covered else None)
