"""`peers --only groups`: `launch --variant int8` beside DDP's fp16 hook, on hosts of several ranks.

`groups` times their steps on a slow link. `groups-loss` compares the held-out loss with that of
dense training; the link's speed cannot change it, and is not limited. Every run is a new job of
groups_script.py. This module runs again as a program in the hosts' namespaces, and prints JSON.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from typing import NamedTuple
from uuid import uuid4

import numpy as np

from bench.cluster.hosts import build, limit_bandwidth
from bench.cluster.launch import mpirun_command
from bench.commands.peers import groups_script
from bench.commands.peers.groups_script import HOOK
from bench.commands.peers.text import PYTHON_ON_HOSTS, output_in_namespaces
from bench.commands.speed.measure import Measurement, summarize

TIME_PART = "groups"
LOSS_PART = "groups-loss"
GROUP_PARTS = TIME_PART, LOSS_PART
HOSTS = 2
RANKS_PER_HOST = 4
LINK = "20mbit"  # so slow that the link decides, although the ranks share a few cores
WARM_UP_STEPS = 3  # DDP rebuilds its buckets, and TCP opens its window
TIMED_STEPS = 9
TRAINING_STEPS = 300
# Guards against regressions.
MAX_TIME_RATIO = 0.6
MAX_LOSS_DIFFERENCE = 0.01


class Result(NamedTuple):
    """The seconds of each step of a job, and its final held-out loss."""

    seconds: list[float]
    loss: float


def run_job(method: str, steps: int) -> Result:
    """Run the script with `HOOK` over Gloo, or through `launch` with the variant `method`."""
    launch = [] if method == HOOK else ["-m", "mpiddl", "launch", "--variant", method]
    script = ["-m", groups_script.__name__, method, str(steps), f"/run/store-{uuid4()}"]
    command = mpirun_command(HOSTS, RANKS_PER_HOST, [*PYTHON_ON_HOSTS, *launch, *script])
    return Result(*json.loads(subprocess.check_output(command).splitlines()[-1]))


def run_part(part: str) -> list[Result]:
    """Build the hosts, and return the results of the baseline and of `int8`."""
    build(HOSTS)
    if part == LOSS_PART:
        return [run_job(method, TRAINING_STEPS) for method in ("dense", "int8")]
    limit_bandwidth(HOSTS, LINK)
    return [run_job(method, WARM_UP_STEPS + TIMED_STEPS) for method in (HOOK, "int8")]


def rows(part: str, baseline: Result, grouped: Result) -> Iterator[Measurement]:
    """Yield the measurements of `part`."""
    if part == TIME_PART:
        theirs = np.array(baseline.seconds[WARM_UP_STEPS:])
        ours = np.array(grouped.seconds[WARM_UP_STEPS:])
        yield summarize(f"{HOOK}, step", "s", theirs.tolist())
        yield summarize("int8 in groups, step", "s", ours.tolist())
        yield summarize(f"int8 vs {HOOK}", "x the time", ours / theirs, MAX_TIME_RATIO)
    else:
        yield summarize("dense, held-out loss", "nats", [baseline.loss])
        yield summarize("int8 in groups, held-out loss", "nats", [grouped.loss])

    difference = abs(grouped.loss / baseline.loss - 1)
    name = f"loss difference after {len(grouped.seconds)} steps"
    yield summarize(name, "relative", [difference], MAX_LOSS_DIFFERENCE)


def measure_groups(part: str) -> list[Measurement]:
    """Run one of `GROUP_PARTS` on emulated hosts."""
    baseline, grouped = json.loads(output_in_namespaces(__name__, part))
    return list(rows(part, Result(*baseline), Result(*grouped)))


if __name__ == "__main__":
    print(json.dumps(run_part(sys.argv[1])))
