"""The table of schedules under MPI, with one worker on each host and the measured link.

The scale models are sized for that link. Their servers share the workers' hosts, so
that two hosts suffice.

Two further checks use ResNet-50 under all-reduce. The achievable overlap is the fraction of the
exposed communication of `whole` that the best other schedule hides by the prediction. In addition,
`planned` must not be slower than `whole`.

The models are sized so that the link stands for one of 10 Gbit/s. They have at most a quarter of
the real entries, so a link above 0.8 Gbit/s stands for a faster one. The predictions use two costs
of a host that are measured with the library itself, so the table does not judge how large they are.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from bench.perfmodel.machine import MachineCosts
from bench.perfmodel.workload import ITEMSIZE
from bench.schedules.measuring import TimedRun, backward_times_file, judge
from bench.schedules.methods import METHODS, Setting, columns, variant_of
from bench.schedules.prediction import predicted_seconds
from bench.schedules.table import ScheduleRecord
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.comm.simulated import Network
from mpiddl.schedule.planned import Planned
from mpiddl_extras.measuring.links.hosts import Placement
from mpiddl_extras.measuring.links.scaling.plan import is_same_speed, speed_text
from mpiddl_extras.measuring.links.timed_steps import time_under_mpi, with_host_costs
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

STRETCH = 3.0  # of all times, so that Python's work for each message is a small part of a step
BASELINE = "whole"
BASELINE_METHOD = "BSP-A2A"
OVERLAPPING = {"layerwise": "WFBP-A2A", "partitioned": "ByteScheduler-A2A", "merged": "MG-WFBP"}
UNIT = "x achievable"
MIN_OVERLAP = 0.9  # fraction of the achievable overlap that the best schedule must reach
MAX_PLANNED_RATIO = 1.05  # limit on the step time of `planned`, relative to `whole`


@dataclass(frozen=True)
class TableMeasurement(Measurement):
    """The number of the table's step times that fail, with its records."""

    schedules: Sequence[ScheduleRecord] = ()


def time_overlap(
    group: MPICommunicator, placement: Placement, machine: MachineCosts
) -> Iterator[Measurement]:
    """Yield, on rank 0, the two checks of overlap and the table; collective."""
    link = Network(machine.alpha.value, machine.beta.value)
    settings = columns(group.size, link, dedicated_servers=False, stretch=STRETCH)
    settings = [with_host_costs(group, setting) for setting in settings]
    runs = [_time_methods(group, setting, setting is settings[0]) for setting in settings]
    if group.rank != 0:
        return

    yield from check_overlap(settings[0], runs[0])

    records = []
    for setting, timed in zip(settings, runs, strict=True):
        records += [judge(method, setting, timed[method], "mpi") for method in METHODS]
    failed = sum(record.verdict == "FAILS" for record in records)
    summary = summarize("seven methods", "failed", [failed], limit=0)
    yield TableMeasurement(**vars(summary), schedules=records)


def _time_methods(
    group: MPICommunicator, setting: Setting, with_planned: bool
) -> dict[str, TimedRun]:
    with backward_times_file(setting) as own_path:
        path = group.allgather(own_path)[0]  # rank 0 reads the file for all
        variants = {method: variant_of(method, setting, path) for method in METHODS}
        if with_planned:
            schedule = Planned(path, *setting.ring_costs)
            variants["planned"] = replace(variants[BASELINE_METHOD], schedule=schedule)
        return {name: time_under_mpi(group, variant, setting) for name, variant in variants.items()}


def other_link_notice(record: ScheduleRecord, machine: MachineCosts) -> list[str]:
    """Return the lines that say so, if the table of `record` is not that of the measured link."""
    own_speed = 8 / machine.beta.value
    stands_for = 8 / record.beta
    if is_same_speed(own_speed, stands_for):
        return []
    return [
        f"\nThese tables are not for your link of {speed_text(own_speed)}: with their scale "
        f"models, it stands for one of {speed_text(stands_for)}.",
        "--only scaling measures the real models on your own link.",
    ]


def check_overlap(setting: Setting, runs: Mapping[str, TimedRun]) -> Iterator[Measurement]:
    """Compare `planned` with `whole`, and each schedule's overlap with the achievable one."""
    whole = runs[BASELINE_METHOD]
    ratios = np.divide(runs["planned"].steps, whole.steps).tolist()
    yield summarize("planned, step time", f"x {BASELINE}", ratios, MAX_PLANNED_RATIO)

    # The library's time for each bucket must not lower what it is asked to achieve.
    setting = replace(setting, host_bucket_seconds=0.0)
    compute = setting.workload.seconds + setting.host_byte_seconds * setting.workload.bytes
    shortest = min(predicted_seconds(method, setting) for method in OVERLAPPING.values())
    achievable = 1 - (shortest - compute) / (predicted_seconds(BASELINE_METHOD, setting) - compute)
    if achievable <= 0:
        yield summarize("nothing to hide: one message is best", UNIT, [0.0])
        return

    overlaps = []
    for schedule, name in (OVERLAPPING | {"planned": "planned"}).items():
        overlaps.append((1 - runs[name].exposed_seconds / whole.exposed_seconds) / achievable)
        yield summarize(f"{schedule}, overlap", UNIT, overlaps[-1:])
    yield summarize("best schedule, overlap", UNIT, [max(overlaps)], MIN_OVERLAP, at_least=True)


# A model of equal layers, for advised.py.
PHASE_SECONDS = 0.12
LAYERS = 8
MAX_MODEL_BYTES = 100e6  # limits the memory; two hosts reach it at about 7 Gbit/s


def _ring_byte_seconds(ranks: int, machine: MachineCosts) -> float:
    return 2 * (ranks - 1) / ranks * machine.beta.value  # it sends so many times the vector


def phase_share(ranks: int, machine: MachineCosts) -> float:
    """Return the share of `PHASE_SECONDS` that the all-reduce takes, which is 1 on a slow link."""
    return min(1.0, MAX_MODEL_BYTES * _ring_byte_seconds(ranks, machine) / PHASE_SECONDS)


def layer_width(ranks: int, machine: MachineCosts) -> int:
    """Return the side of square layers whose all-reduce takes that share in total."""
    seconds = phase_share(ranks, machine) * PHASE_SECONDS
    entries = seconds / _ring_byte_seconds(ranks, machine) / ITEMSIZE
    return max(1, int((entries / LAYERS) ** 0.5))
