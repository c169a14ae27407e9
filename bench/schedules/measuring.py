"""Time the steps of a method, in the simulator or under MPI, and judge them."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from tempfile import NamedTemporaryFile
from time import perf_counter, process_time
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from bench.harness.timelines.bars import timeline
from bench.perfmodel.models import workload
from bench.schedules.methods import MODELS, Setting, variant_of
from bench.schedules.prediction import least_seconds, predicted_seconds
from bench.schedules.scale_model import STEP_SIZE, SampledQuadratic, TimedQuadratic
from bench.schedules.table import TOLERANCES, ScheduleRecord
from mpiddl.comm.simulated import Simulator, Span
from mpiddl.layout import Layout
from mpiddl.schedule.partitioned import Partitioned
from mpiddl.train import Run, rank_program, run
from mpiddl.variant import Variant

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

ROUNDS = 4  # give three steps, each from the end of a backward pass to that of the next
MESSAGE_ROUNDS = 16  # of a model without bytes, whose steps are short and vary more
WARM_UP_STEPS = 2  # in which priority finds its order
SAMPLED_STEPS = 4  # timed; of two equal methods, one wins all comparisons in 3 % of the runs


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
        job, problem = _job(variant, setting, rounds, clock=lambda: simulator.now)
        results = simulator.run(partial(rank_program, job))[: setting.workers]

        is_right = all(problem.is_sgd_model(result.x, job.rounds) for result in results)
        timed = TimedRun(_steps(problem)[_warm_up_steps(variant) :], is_right)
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
    return _warm_up_steps(variant) + kinds + 1


def _warm_up_steps(variant: Variant) -> int:
    return WARM_UP_STEPS if isinstance(variant.schedule, Partitioned) else 0


def sampled_rounds(has_priority: bool) -> int:
    """Return the rounds of a run with a `SampledQuadratic`.

    Its first step touches new memory and its last writes the whole gradient, so neither is timed.
    """
    untimed_steps = (WARM_UP_STEPS if has_priority else 1) + 1
    return untimed_steps + SAMPLED_STEPS + 1  # a step lies between two rounds


def time_under_mpi(
    comm: MPICommunicator, variant: Variant, setting: Setting, sampled: bool = False
) -> TimedRun:
    """Run `variant` on all ranks; collective. `sampled`: see `SampledQuadratic`."""
    if sampled:
        rounds = sampled_rounds(isinstance(variant.schedule, Partitioned))
        timed_steps = slice(-1 - SAMPLED_STEPS, -1)
    else:
        rounds = _warm_up_steps(variant) + ROUNDS
        timed_steps = slice(_warm_up_steps(variant), None)

    job, problem = _job(variant, setting, rounds, clock=perf_counter, sampled=sampled)
    result = run(job, comm)
    is_server = comm.rank >= setting.workers
    is_right = all(comm.allgather(is_server or problem.is_sgd_model(result.x, job.rounds)))
    timed = TimedRun(_steps(problem)[timed_steps], is_right, result.exposed_seconds / job.rounds)
    slowest: TimedRun = comm.allgather(timed)[setting.workers - 1]
    return slowest


def with_host_costs(comm: MPICommunicator, setting: Setting) -> Setting:
    """Add the host's time for a byte and for a bucket, from steps that do not sleep; collective."""
    # The bytes without messages: each worker trains the model alone.
    with comm.split(comm.rank) as alone:
        vector_seconds = _median_step(alone, "bsp", setting.workload.layout, ROUNDS, perf_counter)

    # The messages without bytes: each has a single entry. Only CPU time counts, since ranks that
    # share a core wait for it here, but seldom in a timed step, in which they mostly sleep.
    layers = setting.workload.layout.names
    tiny = Layout(layers, ((comm.size,),) * len(layers))
    layerwise = "bsp / allreduce:ring / identity / layerwise"
    message_seconds = _median_step(comm, layerwise, tiny, MESSAGE_ROUNDS, process_time)

    return replace(
        setting,
        host_byte_seconds=max(comm.allgather(vector_seconds)) / setting.workload.bytes,
        host_bucket_seconds=comm.allgather(message_seconds)[-1] / len(layers),
    )


def _median_step(
    comm: MPICommunicator, variant: str, layout: Layout, rounds: int, clock: Callable[[], float]
) -> float:
    """Return this rank's median step under `variant`, without emulated computation; collective."""
    problem = TimedQuadratic(comm.size, layout, clock)
    run(Run(Variant.parse(f"{variant} / sgd:{STEP_SIZE}"), problem, rounds, curve=False), comm)
    return float(np.median(np.diff(problem.backward_ends[comm.rank])))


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


def _job(
    variant: Variant,
    setting: Setting,
    rounds: int,
    clock: Callable[[], float],
    sampled: bool = False,
) -> tuple[Run, TimedQuadratic]:
    arguments = setting.workers, setting.workload.layout, clock
    problem = SampledQuadratic(*arguments, steps=rounds) if sampled else TimedQuadratic(*arguments)
    job = Run(
        variant,
        problem,
        rounds,
        curve=False,  # a snapshot would wait for all layers
        compute_seconds=setting.compute_seconds,
        layer_costs=tuple(setting.workload.time_fractions.tolist()),
    )
    return job, problem


def _steps(problem: TimedQuadratic) -> list[float]:
    """Return the times between the last worker's backward passes."""
    return list(np.diff(problem.backward_ends[-1]).tolist())
