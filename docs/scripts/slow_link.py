"""Draw a step at 1 Gbit/s on two emulated hosts, without and with overlap. Needs transformers."""

import argparse
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from time import perf_counter
from typing import Any, NamedTuple
from unittest.mock import patch

from mpiddl_extras.measuring.cluster.hosts import build, limit_bandwidth
from mpiddl_extras.measuring.cluster.launch import mpirun_command
from mpiddl_extras.measuring.cluster.namespaces import run_in_namespaces

IMAGES = Path(__file__).parents[1] / "images"
BANDWIDTH = {"timeline": "1gbit"}
SCHEDULES = {
    "whole": "Without overlap (whole)",
    "fused:25MB": "With overlap (fused:25MB, the default)",
    "fused:4MB": "With overlap (fused:4MB)",
}
PHASES = {"forward": "#0a6ebd", "backward": "#00875f", "waiting": "#c8321e", "AdamW": "#8a9099"}
REPETITIONS = 7


class StepTimes(NamedTuple):
    """Seconds since the start of a step."""

    ends: list[float]  # of each phase
    buckets: list[tuple[float, float]]  # from the start of each all-reduce to its end


def timed_step(loop: Any) -> StepTimes:
    """Take one step of `loop`."""
    from mpiddl.architecture.means import CollectiveRunner
    from mpiddl_extras.pytorch.gradients.reducer import Reducer

    step = StepTimes([], [])
    began = perf_counter()
    run = CollectiveRunner.__call__
    finish = Reducer.finish

    def mark() -> None:
        step.ends.append(perf_counter() - began)

    def timed_run(*arguments: Any) -> Any:
        start = perf_counter() - began
        result = yield from run(*arguments)
        step.buckets.append((start, perf_counter() - began))
        return result

    def timed_finish(*arguments: Any) -> Any:
        mark()
        return finish(*arguments)

    with patch.object(CollectiveRunner, "__call__", timed_run):
        with patch.object(Reducer, "finish", timed_finish):
            loop.optimizer.zero_grad()
            loss = loop.loss(loop.module, 0)
            mark()
            loss.backward()
    mark()
    loop.optimizer.step()
    mark()
    return step


def timeline(comm: Any) -> Any:
    """Return the picture of rank 0's median step under each schedule; collective."""
    from matplotlib.figure import Figure

    from bench.perfmodel.machine import barrier
    from mpiddl.system.malloc import retain_all_freed_memory
    from mpiddl_extras.measuring.peers.loops import Loop, mpiddl_strategy
    from mpiddl_extras.measuring.peers.slow_link import BSP, WARM_UP, workload

    retain_all_freed_memory()
    steps: dict[str, list[StepTimes]] = {schedule: [] for schedule in SCHEDULES}
    with ExitStack() as stack:
        strategies = [mpiddl_strategy(f"{BSP} / identity / {one}") for one in SCHEDULES]
        loops = [stack.enter_context(Loop(workload(comm.rank), one)) for one in strategies]
        for _ in range(WARM_UP + REPETITIONS):
            for schedule, loop in zip(SCHEDULES, loops, strict=True):
                barrier(comm)
                steps[schedule].append(timed_step(loop))

    figure = Figure(figsize=(9, 4.6), layout="constrained")
    for axes, schedule in zip(figure.subplots(len(SCHEDULES), sharex=True), SCHEDULES, strict=True):
        by_duration = sorted(steps[schedule][WARM_UP:], key=lambda one: one.ends[-1])
        ends, buckets = by_duration[REPETITIONS // 2]
        for (phase, colour), start, end in zip(PHASES.items(), [0, *ends], ends, strict=False):
            axes.barh("core", end - start, left=start, color=colour, label=phase)
        starts, lengths = zip(*((start, end - start) for start, end in buckets), strict=True)
        options = {"color": "#c06a00", "edgecolor": "white", "alpha": 0.6}
        axes.barh(["link"] * len(starts), lengths, left=starts, label="bucket in flight", **options)
        title = f"{SCHEDULES[schedule]}: {ends[-1]:.2f} s, {ends[2] - ends[1]:.2f} s of it waiting"
        axes.set_title(title, loc="left", fontsize=10)
        axes.invert_yaxis()
        axes.spines[["top", "right"]].set_visible(False)
    axes.set_xlabel("seconds")
    figure.legend(*axes.get_legend_handles_labels(), loc="outside lower center", ncols=5)
    return figure


def main() -> int:
    """Enter new namespaces, build the hosts there, and draw on their ranks."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("picture", choices=BANDWIDTH)
    parser.add_argument("--stage", choices=("hosts", "ranks"), help=argparse.SUPPRESS)
    options = parser.parse_args()
    again = [sys.executable, str(Path(__file__).resolve()), options.picture, "--stage"]
    if options.stage is None:
        return run_in_namespaces([*again, "hosts"])
    if options.stage == "hosts":
        build(2)
        limit_bandwidth(2, BANDWIDTH[options.picture])
        return subprocess.call(mpirun_command(2, 1, [*again, "ranks"]))

    from mpiddl.comm.mpi import MPICommunicator

    with MPICommunicator() as comm:
        figure = timeline(comm)
        if comm.rank == 0:
            figure.savefig(IMAGES / f"slow-link-{options.picture}.png", dpi=120)
    return 0


if __name__ == "__main__":
    sys.exit(main())
