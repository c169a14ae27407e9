"""`peers --only groups`: `launch --variant int8` beside DDP's fp16 hook, on hosts of several ranks.

`groups` times their steps on a slow link. `groups-loss` compares the held-out loss with that of
dense training; the link's speed cannot change it, and is not limited. `fp16` and `fp16-loss` do the
same for `--variant fp16`. Every run is a new job of groups_script.py. This module runs again as a
program in the hosts' namespaces, and prints JSON.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from typing import NamedTuple
from uuid import uuid4

import numpy as np

from mpiddl_extras.measuring.cluster.hosts import build, limit_bandwidth
from mpiddl_extras.measuring.cluster.launch import mpirun_command
from mpiddl_extras.measuring.peers import groups_script
from mpiddl_extras.measuring.peers.groups_script import HOOK
from mpiddl_extras.measuring.peers.text import PYTHON_ON_HOSTS, output_in_namespaces
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

TIME_PART = "groups"
LOSS_PART = "groups-loss"
HOSTS = 2
LINK = "20mbit"  # so slow that the link decides, although the ranks share a few cores
WARM_UP_STEPS = 3  # DDP rebuilds its buckets, and TCP opens its window
TIMED_STEPS = 9
TRAINING_STEPS = 300


class Comparison(NamedTuple):
    """A variant on its hosts, with limits that guard against regressions."""

    variant: str
    ranks_per_host: int
    max_time_ratio: float
    max_loss_difference: float
    is_timed: bool = True


INT8 = Comparison("int8", ranks_per_host=4, max_time_ratio=0.6, max_loss_difference=0.01)
FP16 = Comparison("fp16", ranks_per_host=2, max_time_ratio=1.1, max_loss_difference=0.005)
GROUP_PARTS = {
    TIME_PART: INT8,
    LOSS_PART: INT8._replace(is_timed=False),
    "fp16": FP16,
    "fp16-loss": FP16._replace(is_timed=False),
}


class Result(NamedTuple):
    """The seconds of each step of a job, and its final held-out loss."""

    seconds: list[float]
    loss: float


def run_job(method: str, steps: int, ranks_per_host: int) -> Result:
    """Run the script with `HOOK` over Gloo, or through `launch` with the variant `method`."""
    launch = [] if method == HOOK else ["-m", "mpiddl", "launch", "--variant", method]
    script = ["-m", groups_script.__name__, method, str(steps), f"/run/store-{uuid4()}"]
    command = mpirun_command(HOSTS, ranks_per_host, [*PYTHON_ON_HOSTS, *launch, *script])
    return Result(*json.loads(subprocess.check_output(command).splitlines()[-1]))


def run_part(part: str) -> list[Result]:
    """Build the hosts, and return the results of the baseline and of the variant."""
    comparison = GROUP_PARTS[part]
    build(HOSTS)
    if comparison.is_timed:
        limit_bandwidth(HOSTS, LINK)

    methods = HOOK if comparison.is_timed else "dense", comparison.variant
    steps = WARM_UP_STEPS + TIMED_STEPS if comparison.is_timed else TRAINING_STEPS
    return [run_job(method, steps, comparison.ranks_per_host) for method in methods]


def rows(part: str, baseline: Result, grouped: Result) -> Iterator[Measurement]:
    """Yield the measurements of `part`."""
    comparison = GROUP_PARTS[part]
    variant = comparison.variant
    if comparison.is_timed:
        theirs = np.array(baseline.seconds[WARM_UP_STEPS:])
        ours = np.array(grouped.seconds[WARM_UP_STEPS:])
        yield summarize(f"{HOOK}, step", "s", theirs.tolist())
        yield summarize(f"{variant} in groups, step", "s", ours.tolist())
        ratios = (ours / theirs).tolist()
        yield summarize(f"{variant} vs {HOOK}", "x the time", ratios, comparison.max_time_ratio)
    else:
        yield summarize("dense, held-out loss", "nats", [baseline.loss])
        yield summarize(f"{variant} in groups, held-out loss", "nats", [grouped.loss])

    difference = abs(grouped.loss / baseline.loss - 1)
    name = f"loss difference after {len(grouped.seconds)} steps"
    yield summarize(name, "relative", [difference], comparison.max_loss_difference)


def measure_groups(part: str) -> list[Measurement]:
    """Run one of `GROUP_PARTS` on emulated hosts."""
    baseline, grouped = json.loads(output_in_namespaces(__name__, part))
    return list(rows(part, Result(*baseline), Result(*grouped)))


if __name__ == "__main__":
    print(json.dumps(run_part(sys.argv[1])))
