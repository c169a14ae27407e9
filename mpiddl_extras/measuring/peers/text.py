"""`peers --only text`: the seconds to a loss of `launch --variant auto`, DDP and its hooks.

Every run is a new job of text_script.py on two emulated hosts, timed from the start of mpirun. A
seed's target is the first new low of dense training's held-out loss after `MIN_STEPS` steps. A
hook's run stops once it has taken longer than the best one of its seed and link. This module runs
again as a program in the hosts' namespaces, and prints all results as JSON.

`--only text-short` runs the first seed at 100 Mbit/s, with `MAIN_METHODS` alone.

Each rank takes 8 x 32 tokens per step, with AdamW at a constant learning rate of 0.001 after a
warm-up. The times include imports, the first broadcast and the probe of `auto`. They leave out the
evaluation after every eighth step.
"""

import json
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from math import inf
from os import environ  # unlike the process's own, it lacks what MPI has added
from pathlib import Path
from typing import NamedTuple

import numpy as np
lazy from matplotlib.figure import Figure

from bench.report.pictures import plot_style
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.system.saving import atomic_write, save_text
from mpiddl_extras.measuring.cluster.hosts import build, limit_bandwidth
from mpiddl_extras.measuring.cluster.launch import mpirun_command
from mpiddl_extras.measuring.cluster.namespaces import in_namespaces, unsupported_reason
from mpiddl_extras.measuring.peers import text_script
from mpiddl_extras.measuring.peers.text_script import CEILING, HOOKS, Job
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

SEEDS = (11, 12, 13)
MIN_STEPS = 300
SHORT = "text-short"
TEXT_PARTS = "text", SHORT
ONE_MACHINE = "one machine"
LAUNCHER_VARIABLE = re.compile("PMI|OMPI_|OPAL_|PRTE_|HYDRA_|MPI_LOCAL")  # of an enclosing mpirun
PYTHON_ON_HOSTS = "env", "OMP_NUM_THREADS=1", "GLOO_SOCKET_IFNAME=eth0", sys.executable
AUTO = "auto"
LOCAL_STEPS = "auto --local-steps"
LAUNCHED = {
    "default": "-m mpiddl launch".split(),
    AUTO: f"-m mpiddl launch --variant {AUTO}".split(),
    LOCAL_STEPS: f"-m mpiddl launch --variant {LOCAL_STEPS}".split(),
}
GROUPS = {"best hook": [*HOOKS], "best of all": [*HOOKS, "DDP"]}
LINKS = {"1gbit": [*HOOKS, "DDP"], "100mbit": [*HOOKS, "DDP"], "10mbit": [*HOOKS]}
MAIN_LINK = "100mbit"
MAIN_METHODS = "DDP", "PowerSGD", AUTO, LOCAL_STEPS  # on that link, they always run to the target
STYLES = dict(zip([*HOOKS, "DDP"], ["C0s-", "C1^-", "C2D-", "C4v-", "C3x-"], strict=True))
STYLES |= {AUTO: "k-", LOCAL_STEPS: "k--"}
LIMITS = (  # the link, a method, what it is compared with, and a guard against regressions
    (ONE_MACHINE, AUTO, "default", "x the time", 1.15),
    ("100mbit", AUTO, "DDP", "x as fast", 2.5),
    ("100mbit", AUTO, "PowerSGD", "x as fast", 1),
    ("1gbit", LOCAL_STEPS, "best of all", "x the time", 1.6),
    ("100mbit", LOCAL_STEPS, "DDP", "x as fast", 4),
    ("100mbit", LOCAL_STEPS, "best hook", "x as fast", 1.1),
    ("100mbit", LOCAL_STEPS, CEILING, "x as fast", 0.7),
    ("10mbit", LOCAL_STEPS, "best hook", "x as fast", 1.7),
)


class Result(NamedTuple):
    """A run; its `seconds` to the target may be inf."""

    link: str
    method: str
    seconds: float
    curve: list[tuple[int, float, float]]  # steps, seconds and loss
    weights: int  # a checksum


def run_job(link: str, job: Job) -> Result:
    """Run `job` on two hosts, or on two ranks of one."""
    python = [*PYTHON_ON_HOSTS, *LAUNCHED.get(job.method, ())]
    script = ["-m", text_script.__name__, json.dumps(job._replace(started=time.time()))]
    hosts = 1 if link == ONE_MACHINE else 2
    command = mpirun_command(hosts, 2 // hosts, [*python, *script])
    curve, weights = json.loads(subprocess.check_output(command).splitlines()[-1])
    steps, seconds, loss = curve[-1]
    print(f"{link}, {job.method}: {loss:.3f} after {steps} steps, {seconds:.1f} s", file=sys.stderr)
    return Result(link, job.method, seconds if loss <= job.target else inf, curve, weights)


def run_seed(seed: int) -> Iterator[Result]:
    """Yield the runs of one seed; the first two are the default variant and auto on one machine."""
    dense = run_job(ONE_MACHINE, Job("default", seed, min_steps=MIN_STEPS))
    yield dense
    steps, _, target = dense.curve[-1]
    yield run_job(ONE_MACHINE, Job(AUTO, seed, target))

    # The ceiling is the time of as many steps as dense training took, without communication.
    ceiling = run_job("100mbit", Job(CEILING, seed, min_steps=steps))
    _, seconds, _ = ceiling.curve[len(dense.curve) - 1]
    yield ceiling._replace(seconds=seconds)

    for link, methods in LINKS.items():
        limit_bandwidth(2, link)
        yield run_job(link, Job(AUTO, seed, target))
        yield run_job(link, Job(LOCAL_STEPS, seed, target))
        best = inf
        for method in methods:
            limit = inf if link == MAIN_LINK and method in MAIN_METHODS else best
            result = run_job(link, Job(method, seed, target, max_seconds=limit))
            yield result
            best = min(best, result.seconds)


def run_short(seed: int) -> Iterator[Result]:
    """Yield the runs of `MAIN_METHODS`; the first is dense training, and sets the target."""
    limit_bandwidth(2, MAIN_LINK)
    first, *others = MAIN_METHODS
    dense = run_job(MAIN_LINK, Job(first, seed, min_steps=MIN_STEPS))
    yield dense
    _, _, target = dense.curve[-1]
    for method in others:
        yield run_job(MAIN_LINK, Job(method, seed, target))


def rows(seeds: list[list[Result]]) -> Iterator[Measurement]:
    """Yield the times of `MAIN_METHODS`, and the ratios of `LIMITS` whose methods have all run."""
    by_seed = [{(run.link, run.method): run for run in runs} for runs in seeds]

    def seconds(link: str, method: str) -> Array:
        return np.array([runs[link, method].seconds for runs in by_seed])

    for method in MAIN_METHODS:
        steps = [runs[MAIN_LINK, method].curve[-1][0] for runs in by_seed]
        yield summarize(f"{MAIN_LINK}: {method}, time", "s", seconds(MAIN_LINK, method))
        yield summarize(f"{MAIN_LINK}: {method}, steps", "steps", steps)

    for link, method, baseline, unit, limit in LIMITS:
        rivals = GROUPS.get(baseline, [baseline])
        if any((link, rival) not in by_seed[0] for rival in rivals):
            continue
        best = np.min([seconds(link, rival) for rival in rivals], axis=0)
        speedups = best / seconds(link, method)
        at_least = unit == "x as fast"
        ratios = speedups if at_least else 1 / speedups
        yield summarize(f"{link}: {method} vs {baseline}", unit, ratios, limit, at_least=at_least)

    if (ONE_MACHINE, AUTO) in by_seed[0]:
        differing = sum(default.weights != auto.weights for default, auto, *_ in seeds)
        yield summarize(f"{ONE_MACHINE}: weights differ", "seeds", [differing], 0)


def draw(runs: list[Result], file: Path) -> None:
    """Draw one seed's loss against seconds, on each of its links."""
    links = [link for link in LINKS if any(run.link == link for run in runs)]
    figure = Figure(figsize=(5.5 + 1.5 * len(links), 3), layout="constrained")
    (panels,) = figure.subplots(1, len(links), sharey=True, squeeze=False)

    _, _, target = runs[0].curve[-1]
    for axes, link in zip(panels, links, strict=True):
        shown = [run for run in runs if run.link == link and run.method != CEILING]
        for run in shown:
            _, seconds, losses = np.transpose(run.curve)
            label = f"DDP, {run.method} hook" if run.method in HOOKS else run.method
            (line,) = axes.plot(seconds, losses, STYLES[run.method], label=label)
            if run.method in LAUNCHED:  # on top of the others
                line.set(linewidth=2, zorder=3)
            else:
                line.set(linewidth=1, markevery=4, markersize=4, fillstyle="none")
        axes.axhline(target, color="grey", linestyle=":", label="target")
        axes.set(title=link, xlabel="seconds", xlim=(0, None), ylim=(target - 0.03, target + 0.6))

    figure.supylabel("held-out loss", fontsize="medium")
    lines = {line.get_label(): line for axes in figure.axes for line in axes.lines}
    figure.legend(handles=lines.values(), loc="outside right center", frameon=False)
    with atomic_write(file, follow_link=True) as saved:
        figure.savefig(saved, format=file.suffix[1:] or "png")


def output_in_namespaces(module: str, part: str) -> bytes:
    """Run `module` with the argument `part` where it can emulate hosts; return what it prints."""
    if reason := unsupported_reason():
        raise ConfigurationError(f"this part emulates hosts, but {reason}")
    env = {name: value for name, value in environ.items() if not LAUNCHER_VARIABLE.match(name)}
    return subprocess.check_output(in_namespaces([sys.executable, "-m", module, part]), env=env)


def time_on_text(picture: Path, part: str = "text") -> list[Measurement]:
    """Run one of `TEXT_PARTS`; draw the first seed in `picture`, and save all curves beside it."""
    picture.parent.mkdir(parents=True, exist_ok=True)
    output = output_in_namespaces(__name__, part)
    save_text(picture.with_suffix(".runs.json"), output.decode(), follow_link=True)
    seeds = [[Result(*fields) for fields in runs] for runs in json.loads(output)]
    with plot_style({}):
        draw(seeds[0], picture)
    return [*rows(seeds)]


if __name__ == "__main__":
    build(2)
    results = [run_short(SEEDS[0])] if sys.argv[1:] == [SHORT] else map(run_seed, SEEDS)
    print(json.dumps([list(runs) for runs in results]))
