"""Time the steps of a method under MPI, for the checks `overlap` and `scaling`."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from time import perf_counter, process_time
from typing import TYPE_CHECKING

import numpy as np

from bench.schedules.measuring import (
    ROUNDS,
    WARM_UP_STEPS,
    TimedRun,
    step_seconds,
    timed_job,
    warm_up_steps,
)
from bench.schedules.methods import Setting
from bench.schedules.scale_model import STEP_SIZE, TimedQuadratic
from mpiddl.arrays import Array
from mpiddl.layout import Layout
from mpiddl.schedule.partitioned import Partitioned
from mpiddl.train import Run, run
from mpiddl.variant import Variant

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

MESSAGE_ROUNDS = 16  # of a model without bytes, whose steps are short and vary more
SAMPLED_STEPS = 4  # timed; of two equal methods, one wins all comparisons in 3 % of the runs
SAMPLE_STRIDE = 4096  # entries; a pass over so few takes no time beside a step


class SampledQuadratic(TimedQuadratic):
    """A `TimedQuadratic` that leaves the passes over the gradient to the GPU that it emulates.

    Only the last of its `steps`, which must not be timed, writes the whole gradient. The others
    write a sample of each layer, and leave zeros between. So the final model shows a wrong sum in
    any entry, and a lost or late update in any step.
    """

    def __init__(
        self, workers: int, layout: Layout, clock: Callable[[], float], steps: int
    ) -> None:
        super().__init__(workers, layout, clock)
        self._steps = steps
        self._samples = [slice(span.start, span.stop, SAMPLE_STRIDE) for span in self._spans]

    def _written_spans(self, worker: int) -> Sequence[slice]:
        is_last = len(self.backward_ends[worker]) == self._steps - 1
        return self._spans if is_last else self._samples

    def _sgd_model(self, steps: int, entries: slice = slice(None)) -> Array:
        model = super()._sgd_model(1)
        for sample in self._samples:
            model[sample] = super()._sgd_model(steps, sample)
        return model[entries]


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
        rounds = warm_up_steps(variant) + ROUNDS
        timed_steps = slice(warm_up_steps(variant), None)

    arguments = setting.workers, setting.workload.layout, perf_counter
    problem = SampledQuadratic(*arguments, steps=rounds) if sampled else TimedQuadratic(*arguments)
    job = timed_job(variant, setting, problem, rounds)
    result = run(job, comm)
    is_server = comm.rank >= setting.workers
    is_right = all(comm.allgather(is_server or problem.is_sgd_model(result.x, job.rounds)))
    steps = step_seconds(problem)[timed_steps]
    timed = TimedRun(steps, is_right, result.exposed_seconds / job.rounds)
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
