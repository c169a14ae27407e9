"""The plain program of schedules, and the notice where priority cannot gain."""

import re

import pytest

from tests.launch.demo_driver import run_demos
from tests.launcher import ROOT, launch

pytestmark = pytest.mark.slow

NO_SLEEP = "import perf_counter, sleep", "import perf_counter\nsleep = float"
STALE_READ = "activations[layer] = x[layer]", "activations[layer] = 10"
TWO_TRAINERS = """
import sys
import numpy as np
import mpiddl

for schedule in ["fused:1KB,split=yes", *2 * ["partitioned:1KB,credit=4KB"]]:
    with mpiddl.Trainer(np.zeros(500), f"bsp / {schedule} / sgd:0.1") as trainer:
        trainer.step(np.ones(500))
    if trainer.rank == 0:
        print("trained", file=sys.stderr)
"""


def test_all_four_schedules_give_the_model_of_sgd_and_the_lessons_predictions():
    runs = {"right": ["schedules", NO_SLEEP], "stale": ["schedules", NO_SLEEP, STALE_READ]}
    demos = run_demos(3, runs)
    assert demos["right"].numbers("difference") == [0]
    assert demos["stale"].numbers("difference")[0] > 1

    def unmeasured(text):
        return re.sub(r" +\d+ ms", "", text)

    lesson = (ROOT / "docs/course/9-overlap.md").read_text("utf-8")
    assert unmeasured(demos["right"].output) in unmeasured(lesson)


def test_a_loop_that_waits_for_all_chunks_says_so_once():
    job = launch(2, ["-c", TWO_TRAINERS])
    assert job.code == 0, job.all
    lines = [line for line in job.err.splitlines() if line == "trained" or "forward" in line]
    assert ["forward" in line for line in lines] == [False, True, False, False]
