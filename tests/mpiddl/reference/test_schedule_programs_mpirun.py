"""The plain program of schedules, and the notice where priority cannot gain."""

import re

import pytest

from tests.launcher import ROOT, launch
from tests.mpiddl.reference.demo_driver import run_demos

pytestmark = pytest.mark.slow

IN_VIRTUAL_TIME = [
    "schedules",
    ("from time import", "from tests.mpiddl.reference.virtual_time import SleepingThread,"),
    ("ThreadPoolExecutor(max_workers=1)", "SleepingThread()"),
]
WAIT_FOR_LINK = "in_flight[first] =", "delay.result(); in_flight[first] ="
BLOCKING_SUM = (
    "comm.Iallreduce(g[first:stop], total[first:stop])",
    "comm.Allreduce(g[first:stop], total[first:stop]) or MPI.Request()",
)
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


@pytest.fixture(scope="module")
def demos():
    bugs = {"stale": STALE_READ, "waiting": WAIT_FOR_LINK, "blocking": BLOCKING_SUM}
    runs = {name: [*IN_VIRTUAL_TIME, bug] for name, bug in bugs.items()}
    return run_demos(3, {"right": IN_VIRTUAL_TIME, **runs})


@pytest.mark.parametrize("schedule", ["wait-free", "merged", "priority"])
def test_a_step_takes_the_predicted_time_only_if_its_sends_overlap(demos, schedule):
    measured, predicted = demos["right"].numbers(schedule)
    assert measured == predicted
    assert demos["waiting"].numbers(schedule)[0] > 1.2 * predicted


def test_no_byte_is_sent_by_a_blocking_call(demos):
    assert not any(demos["right"].sent)
    assert all(demos["blocking"].sent)


def test_all_four_schedules_give_the_model_of_sgd_and_the_lessons_predictions(demos):
    assert demos["right"].numbers("difference") == [0]
    assert demos["stale"].numbers("difference")[0] > 1

    def unmeasured(text):
        return re.sub(r" +\d+ ms", "", text)

    lesson = (ROOT / "docs/course/8-overlap.md").read_text("utf-8")
    assert unmeasured(demos["right"].output) in unmeasured(lesson)


def test_a_loop_that_waits_for_all_chunks_says_so_once():
    job = launch(2, ["-c", TWO_TRAINERS])
    assert job.code == 0, job.all
    lines = [line for line in job.err.splitlines() if line == "trained" or "forward" in line]
    assert ["forward" in line for line in lines] == [False, True, False, False]
