"""The `speed` command: run the benchmarks, report the results and check their limits."""

from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

lazy from rich.text import Text

from bench.harness.header import print_header
from bench.harness.root import require_writable
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.errors import ConfigurationError
from mpiddl_extras.measuring.speed.auto import time_auto
from mpiddl_extras.measuring.speed.collectives import RANKS, time_fixed
from mpiddl_extras.measuring.speed.comparison import time_ef21
from mpiddl_extras.measuring.speed.compressors import time_compressors
from mpiddl_extras.measuring.speed.exchanges import time_exchanges
from mpiddl_extras.measuring.speed.measure import Measurement
from mpiddl_extras.measuring.speed.options import SpeedOptions
from mpiddl_extras.measuring.speed.rounds import time_rounds
from mpiddl_extras.measuring.speed.simulator import growth_with_workers, message_rate
lazy from bench.output.files import write
lazy from bench.output.numbers import number
lazy from bench.output.tables import plain_table


def speed(options: SpeedOptions) -> None:
    """Measure on all ranks; rank 0 prints, and exits with code 1 if a limit is exceeded."""
    with MPICommunicator() as comm:
        if comm.size == 1:
            raise ConfigurationError(
                f"speed needs several ranks (limits apply to all-reduces on {RANKS}): "
                f"mpirun -np {RANKS} python -m mpiddl bench speed"
            )
        require_writable(comm, options.out)
        console, machine = print_header(comm)
        measurements = _run_benchmarks(comm)
    if console is not None:
        report_measurements(console, machine, comm.size, measurements, 1, options.out)


def report_measurements(
    console: Any,
    machine: dict[str, Any],
    ranks: int,
    measurements: Sequence[Measurement],
    attempts: int,
    out: Path | None,
) -> None:
    """Print the results and save them to `out` with the `machine` details; exit if any fails."""
    console.print()
    console.print(table(measurements))
    limited = [measurement.holds for measurement in measurements if measurement.limit is not None]
    console.print(
        f"\n{ranks} ranks; median and quartiles of the repetitions; "
        f"{limited.count(False)} of {len(limited)} limits missed",
        markup=False,
    )
    if out is not None:
        rows = [asdict(measurement) | {"holds": measurement.holds} for measurement in measurements]
        rows = [{"what": row.pop("label"), **row} for row in rows]  # the released key
        write(out, machine | {"attempts": attempts, "measures": rows})
        console.print(f"written to {out}", markup=False)
    if not all(measurement.holds for measurement in measurements):
        raise SystemExit(1)


def _run_benchmarks(comm: MPICommunicator) -> list[Measurement]:
    rows = [*time_auto(comm), *time_rounds(comm), *time_fixed(comm), *time_exchanges(comm)]
    if comm.rank == 0:
        rows.append(message_rate())
        if comm.size == RANKS:  # once is enough for `make speed`
            rows += [*time_compressors(), time_ef21(), *growth_with_workers()]
    return rows


def table(measurements: Sequence[Measurement]) -> Any:
    """Return the rich table of `measurements`."""
    rows = plain_table("benchmark", "median", "quartiles", "unit", "limit", "verdict")
    for measurement in measurements:
        verdict = Text("HOLDS", "green") if measurement.holds else Text("FAILS", "bold red")
        limited = measurement.limit is not None
        quartiles = f"[{number(measurement.low)}, {number(measurement.high)}]"
        is_single_value = measurement.low == measurement.high
        rows.add_row(
            Text(measurement.label),
            number(measurement.median),
            Text("-" if is_single_value else quartiles),
            measurement.unit,
            f"{'>=' if measurement.at_least else '<='} {measurement.limit:,}" if limited else "-",
            verdict if limited else Text("-"),
        )
    return rows
