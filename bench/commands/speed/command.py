"""The `speed` command: run the benchmarks, report the results and check their limits."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from bench.commands.speed.auto import automatic
from bench.commands.speed.collectives import RANKS, allreduces
from bench.commands.speed.compressors import codes
from bench.commands.speed.exchanges import WORKERS, exchanges
from bench.commands.speed.measure import Measure
from bench.commands.speed.rounds import rounds
from bench.commands.speed.simulator import messages
from bench.harness.header import opening
from bench.harness.root import refuse_together
from bench.options import Options
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.errors import ConfigurationError


def speed(options: Options) -> None:
    """Measure on all ranks; rank 0 prints.

    Raises
    ------
    ConfigurationError
        If there is only one rank.
    SystemExit
        With code 1, if a limit is exceeded.
    """
    with MPICommunicator() as comm:
        if comm.size == 1:
            raise ConfigurationError(
                f"speed needs several ranks (limits apply to all-reduces on {RANKS}, to exchanges "
                f"on {WORKERS}): mpirun -np {RANKS} python -m mpiddl.bench speed"
            )
        refuse_together(comm, options.out, file=True)
        console, machine = opening(comm)  # prints the header; console is None except on rank 0
        measures = _measured(comm)
    if console is not None:
        conclude(console, machine, comm.size, measures, 1, options.out)


def conclude(
    console: Any,
    machine: dict[str, Any],
    ranks: int,
    measures: Sequence[Measure],
    attempts: int,
    out: Path | None,
) -> None:
    """Print `measures` and save them to `out` with the `machine` details; exit if any fails."""
    console.print()
    console.print(table(measures))
    limited = [one.holds for one in measures if one.limit is not None]
    console.print(
        f"\n{ranks} ranks; median and quartiles of the repetitions; "
        f"{limited.count(False)} of {len(limited)} targets missed",
        markup=False,
    )
    if out is not None:
        from bench.output.files import write

        rows = [asdict(one) | {"holds": one.holds} for one in measures]
        write(out, machine | {"attempts": attempts, "measures": rows})
        console.print(f"written to {out}", markup=False)
    if not all(one.holds for one in measures):
        raise SystemExit(1)


def _measured(comm: MPICommunicator) -> list[Measure]:
    rows = [*automatic(comm), *rounds(comm), *allreduces(comm), *exchanges(comm)]
    if comm.rank == 0:
        rows.append(messages())
        rows += codes() if comm.size == RANKS else []  # once is enough for `make speed`
    return rows


def attempted(
    comm: MPICommunicator, measure: Callable[[], list[Measure]]
) -> tuple[list[Measure], int]:
    """Return the results of `measure` and the number of runs, 1; kept for compatibility."""
    return measure(), 1


def table(measures: Sequence[Measure]) -> Any:
    """Return the rich table of `measures`."""
    from rich.text import Text

    from bench.output.numbers import number
    from bench.output.tables import plain_table

    rows = plain_table("benchmark", "median", "quartiles", "unit", "limit", "verdict")
    for one in measures:
        verdict = Text("HOLDS", "green") if one.holds else Text("FAILS", "bold red")
        limited = one.limit is not None
        rows.add_row(
            Text(one.what),
            number(one.median),
            Text(f"[{number(one.low)}, {number(one.high)}]"),
            one.unit,
            f"{'>=' if one.at_least else '<='} {one.limit:,}" if limited else "-",
            verdict if limited else Text("-"),
        )
    return rows
