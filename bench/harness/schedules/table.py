"""The records of the table of schedules, and its text for the terminal and the report."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from bench.harness.timelines.bars import Timeline

if TYPE_CHECKING:
    from rich.console import Console

# How far a step may be from its prediction, on either side. Real links and timers vary more.
TOLERANCES = {"simulator": 0.05, "mpi": 0.10}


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


def explanation(records: Sequence[ScheduleRecord]) -> list[str]:
    """Return the lines that say how the table was measured."""
    first = records[0]
    alpha = f"{1e3 * first.alpha:.2g} ms a message"
    speed = f"{8e-9 / first.beta:,.0f} Gbit/s"
    if first.backend == "simulator":
        workers = f"simulated on {first.workers} workers (PS: and {first.workers} servers)"
        lines = [f"schedules: scale models, {workers}, {speed}, {alpha}"]
    else:
        lines = [
            f"schedules: scale models under MPI on {first.workers} workers, which also serve (PS)",
            f"Sized like the real models at {speed}, {first.stretch:g} times slower; {alpha}.",
        ]

    holds = f"HOLDS: within {TOLERANCES[first.backend]:.0%}"
    uneven = f"Uneven: a worker takes {max(record.slowdown for record in records):g}x"
    return [*lines, f"ms a step: measured (predicted, least possible). {holds}. {uneven}."]


def cells(records: Sequence[ScheduleRecord]) -> list[list[str]]:
    """Return the header, a row for each method, and the models' intensities."""
    models = {record.model: record for record in records}
    rows = [["method", *models, "verdict"]]
    for method in dict.fromkeys(record.method for record in records):
        row = [record for record in records if record.method == method]
        others = {record.verdict for record in row} - {"HOLDS"}
        worst = "FAILS" if "FAILS" in others else min(others, default="HOLDS")
        rows.append([method, *map(_times, row), worst])

    intensities = (f"{record.intensity:,.0f}" for record in models.values())
    return [*rows, ["intensity, FLOP/byte", *intensities, ""]]


def _times(record: ScheduleRecord) -> str:
    return f"{1e3 * record.measured:.0f} ({1e3 * record.predicted:.0f}, {1e3 * record.least:.0f})"


def failures(records: Sequence[ScheduleRecord]) -> list[str]:
    """Return a line for each record that does not hold."""
    failed = (record for record in records if record.reason)
    return [f"{record.method} on {record.model}: {record.reason}" for record in failed]


def print_schedules(console: Console, records: Sequence[ScheduleRecord]) -> None:
    """Print the table, and below it what does not hold."""
    from rich.text import Text  # rank 0 only

    from bench.output.tables import plain_table, print_table

    header, *rows = cells(records)
    table = plain_table(*map(Text, header), ruled=False)
    for row in rows:
        table.add_row(*map(Text, row))

    console.print(Text("\n".join(["", *explanation(records)])), soft_wrap=True)
    print_table(console, table)
    for line in failures(records):
        console.print(Text(f"  {line}"), soft_wrap=True)
