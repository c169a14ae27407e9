"""The records of the table of schedules, and its text for the terminal and the report."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

lazy from rich.console import Console
lazy from rich.text import Text

from bench.harness.timelines.bars import Timeline
lazy from bench.output.tables import plain_table, print_table

# How far a step may be from its prediction, on either side. Real links and timers vary more.
TOLERANCES = {"simulator": 0.05, "mpi": 0.10}
HEADERS = ("method", "measured", "predicted", "least possible", "verdict")


@dataclass(frozen=True)
class ScheduleRecord:
    """An entry of schedules.json: one method on one model. Times are in seconds per step."""

    model: str
    method: str
    measured: float
    predicted: float
    verdict: str
    reason: str
    least: float  # of any schedule on the method's architecture
    compute: float
    intensity: float  # operations of a step per byte of the gradient
    backend: str  # "simulator" or "mpi"
    workers: int
    dedicated_servers: bool
    slowdown: float  # of the last worker
    stretch: float  # these times over those of the real model
    alpha: float  # seconds per message
    beta: float  # seconds per byte of the real model
    timeline: Timeline | None = None


class OverlapGain(NamedTuple):
    """The steps of one model on one architecture, without overlap and with the best schedule."""

    architecture: str
    without_overlap: ScheduleRecord
    best: ScheduleRecord

    @property
    def hidden_share(self) -> float:
        """The share of the time for communication that the best schedule saves."""
        plain = self.without_overlap
        return (plain.measured - self.best.measured) / (plain.measured - plain.compute)


def overlap_gains(records: Sequence[ScheduleRecord]) -> list[OverlapGain]:
    """Compare schedules on equal workers, within each architecture: servers add hosts."""
    groups: dict[tuple[str, str], list[ScheduleRecord]] = {}
    for record in records:
        if record.slowdown == 1:
            architecture = "parameter servers" if record.method.endswith("-PS") else "all-reduce"
            groups.setdefault((record.model, architecture), []).append(record)

    gains = []
    for (_, architecture), group in groups.items():
        # Of times that differ only by rounding, the first has the simpler schedule.
        best = min(group, key=lambda record: round(record.measured, 9))
        for record in group:
            if record.method.startswith("BSP") and record.measured > record.compute:
                gains.append(OverlapGain(architecture, record, best))
    return gains


def describe_link(record: ScheduleRecord) -> str:
    """Return the bandwidth and the latency that the real model would have."""
    return f"{8e-9 / record.beta:,.0f} Gbit/s and {1e3 * record.alpha:.2g} ms a message"


def explanation(records: Sequence[ScheduleRecord]) -> list[str]:
    """Return the lines that say how the table was measured."""
    first = records[0]
    link = describe_link(first)
    if first.backend == "simulator":
        lines = [
            f"schedules: scale models, simulated on {first.workers} workers at {link}",
            f"Methods named PS use {first.workers} parameter servers, and the others all-reduce.",
        ]
    else:
        lines = [
            f"schedules: scale models under MPI on {first.workers} workers, which also serve (PS)",
            f"Sized like the real models, but {first.stretch:g} times slower, at {link}.",
        ]
    tolerance = f"{TOLERANCES[first.backend]:.0%}"
    return [*lines, f"Times are in ms per step. HOLDS: within {tolerance} of the predicted time."]


def tables_by_model(records: Sequence[ScheduleRecord]) -> dict[str, list[list[str]]]:
    """Return the title of each model's table, and its rows under `HEADERS`."""
    tables: dict[str, list[list[str]]] = {}
    for record in records:
        if record.slowdown == 1:
            remark = f"{record.intensity:,.0f} operations per byte of the gradient"
        else:
            remark = f"one worker computes {record.slowdown:g} times as long"
        times = map(milliseconds, (record.measured, record.predicted, record.least))
        row = [record.method, *times, record.verdict]
        tables.setdefault(f"{record.model}: {remark}", []).append(row)
    return tables


def milliseconds(seconds: float) -> str:
    """Format a time in whole milliseconds, without the unit."""
    return f"{1e3 * seconds:.0f}"


def failures(records: Sequence[ScheduleRecord]) -> list[str]:
    """Return a line for each record that does not hold."""
    failed = (record for record in records if record.reason)
    return [f"{record.method} on {record.model}: {record.reason}" for record in failed]


def print_schedules(console: Console, records: Sequence[ScheduleRecord]) -> None:
    """Print the table, and below it what does not hold."""
    console.print(Text("\n".join(["", *explanation(records)])), soft_wrap=True)
    for title, rows in tables_by_model(records).items():
        table = plain_table(*HEADERS, ruled=False)
        for row in rows:
            table.add_row(*map(Text, row))
        console.print(Text(f"\n{title}"), soft_wrap=True)
        print_table(console, table)
    for line in failures(records):
        console.print(Text(f"  {line}"), soft_wrap=True)
