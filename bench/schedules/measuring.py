"""Time the steps of a method, in the simulator, and judge those or the steps under MPI."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from tempfile import NamedTemporaryFile
from typing import NamedTuple

import numpy as np

from bench.harness.timelines.bars import timeline
from bench.perfmodel.models import workload
from bench.schedules.methods import MODELS, Setting, variant_of
from bench.schedules.prediction import least_seconds, predicted_seconds
from bench.schedules.scale_model import TimedQuadratic
from bench.schedules.table import TOLERANCES, ScheduleRecord
from mpiddl.comm.simulated import Simulator, Span
from mpiddl.schedule.partitioned import Partitioned
from mpiddl.train import Run, rank_program
from mpiddl.variant import Variant

ROUNDS = 4  # give three steps, each from the end of a backward pass to that of the next
WARM_UP_STEPS = 2  # in which priority finds its order


class TimedRun(NamedTuple):
    """What a run has shown."""

    steps: Sequence[float]  # seconds, on the slowest worker
    ends_at_sgd_model: bool  # on all workers
    exposed_seconds: float = 0.0  # of a mean step, in which that worker waited


def simulate_method(method: str, setting: Setting) -> ScheduleRecord:
    """Run `method` in the simulator; on equal workers, the record has the first one's timeline."""
    is_drawn = setting.slowdown == 1
    spans: list[Span] = []
    with backward_times_file(setting) as backward_times:
        variant = variant_of(method, setting, backward_times)
        ranks = setting.workers + variant.architecture.servers
        simulator = Simulator(ranks, setting.network, trace=spans if is_drawn else None)
        rounds = ROUNDS if is_drawn else _rounds_on_uneven_workers(variant)
        problem = TimedQuadratic(setting.workers, setting.workload.layout, lambda: simulator.now)
        job = timed_job(variant, setting, problem, rounds)
        results = simulator.run(partial(rank_program, job))[: setting.workers]

        is_right = all(problem.is_sgd_model(result.x, job.rounds) for result in results)
        timed = TimedRun(step_seconds(problem)[warm_up_steps(variant) :], is_right)
        record = judge(method, setting, timed, "simulator")
        if not is_drawn:
            return record

        waiting = 1 - record.compute / record.measured
        drawn = timeline(method, job, "simulator", spans, waiting, workers=1)
        return replace(record, timeline=replace(drawn, schedule_text=method))


def _rounds_on_uneven_workers(variant: Variant) -> int:
    """Return the fewest rounds that give a step of each kind.

    Priority has two kinds: its third step follows a renewal of the order, and its fourth does not.
    """
    kinds = 2 if isinstance(variant.schedule, Partitioned) else 1
    return warm_up_steps(variant) + kinds + 1


def warm_up_steps(variant: Variant) -> int:
    """Return the first steps of `variant` that are not timed."""
    return WARM_UP_STEPS if isinstance(variant.schedule, Partitioned) else 0


def judge(method: str, setting: Setting, timed: TimedRun, backend: str) -> ScheduleRecord:
    """Compare a step with its prediction: the worst in the simulator, and the median under MPI."""
    predicted = predicted_seconds(method, setting)
    if backend == "simulator":
        deviations = np.abs(np.subtract(timed.steps, predicted))
        measured = timed.steps[int(deviations.argmax())]
    else:
        measured = float(np.median(timed.steps))

    verdict, reason = _judge_time(measured, predicted, setting, TOLERANCES[backend])
    if not timed.ends_at_sgd_model:
        verdict = "FAILS"
        reason = "the final model is not that of synchronous SGD"

    name = MODELS.get(setting.model, setting.model)
    return ScheduleRecord(
        model=name if setting.slowdown == 1 else f"{name}, uneven",
        method=method,
        measured=measured,
        predicted=predicted,
        verdict=verdict,
        reason=reason,
        least=least_seconds(method, setting),
        compute=setting.workload.seconds,
        intensity=workload(setting.model).intensity,
        backend=backend,
        workers=setting.workers,
        dedicated_servers=setting.dedicated_servers,
        slowdown=setting.slowdown,
        stretch=setting.stretch,
        alpha=setting.network.alpha,
        beta=setting.network.beta * setting.scale / setting.stretch,
    )


def _judge_time(
    measured: float, predicted: float, setting: Setting, tolerance: float
) -> tuple[str, str]:
    """Return the verdict and its reason."""
    excess = measured / predicted - 1
    if abs(excess) <= tolerance:
        return "HOLDS", ""

    # Where the link is nearly as fast as the memory, MPI's own copies and sums can explain a miss.
    reason = f"a step takes {1 + excess:.2f} times the predicted time"
    host_share = setting.host_byte_seconds * setting.workload.bytes / predicted
    if host_share > tolerance and 0 < excess <= tolerance + host_share:
        return "UNDECIDED", f"{reason}, but {host_share:.0%} of that is the host's work on vectors"
    return "FAILS", reason


@contextmanager
def backward_times_file(setting: Setting) -> Iterator[str]:
    """Yield the path of a temporary file with each layer's backward time, as `merged` reads it."""
    with NamedTemporaryFile(suffix=".txt") as file:
        np.savetxt(file.name, setting.workload.backward)
        yield file.name


def timed_job(variant: Variant, setting: Setting, problem: TimedQuadratic, rounds: int) -> Run:
    """Return the run of `variant` whose layers take as long as those of the setting's model."""
    return Run(
        variant,
        problem,
        rounds,
        curve=False,  # a snapshot would wait for all layers
        compute_seconds=setting.compute_seconds,
        layer_costs=tuple(setting.workload.time_fractions.tolist()),
    )


def step_seconds(problem: TimedQuadratic) -> list[float]:
    """Return the times between the last worker's backward passes."""
    return list(np.diff(problem.backward_ends[-1]).tolist())
