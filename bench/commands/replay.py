"""The `replay` command: simulate the asynchronous runs that were recorded under MPI.

With the recorded arrival order, the simulated curve must be bitwise identical, and the simulation
gives the time that this order takes on a network. A second simulation lets that network determine
the order.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bench.commands.trace import outcome
from bench.harness.arithmetic import CAUSE, GPU, TOLERANCE, close, fingerprint
from bench.harness.jobs import METRICS, SENT, TIMED
from bench.harness.network import network_of
from bench.harness.recordings import Recorded, load_all
from bench.harness.root import communicator
from bench.options import Options
from bench.output.numbers import significant
from bench.output.traces import (
    write_trace,
)
from bench.perfmodel.cluster import Preset
from mpiddl.compression.draws import device_draws
from mpiddl.record import COLUMNS, Curve

if TYPE_CHECKING:
    from mpiddl.comm.simulated import Span


@dataclass(frozen=True)
class Again:
    """The result of replaying a recorded run.

    Parameters
    ----------
    recorded : Recorded
        The original MPI run.
    network : Preset
        The simulated network.
    same, free : Curve
        The curves with the recorded arrival order and with the simulator's own order.
    spans : list of Span
        The transfers and computations of the simulation with the recorded order.
    """

    recorded: Recorded
    network: Preset
    same: Curve
    free: Curve
    spans: list[Span]

    @property
    def wrong(self) -> list[str]:
        """Descriptions of the differences from the MPI run."""
        return differences(self.recorded, self.same)


def made_again(recorded: Recorded, network: Preset | None = None) -> Again:
    """Replay `recorded` on `network` (default: the recorded network)."""
    preset, spans = network or recorded.network, list[Any]()
    with device_draws(GPU in recorded.arithmetic):
        replayed = outcome(recorded.run, preset.network, spans)
        return Again(recorded, preset, replayed, outcome(recorded.free, preset.network), spans)


def differences(recorded: Recorded, curve: Curve) -> list[str]:
    """Describe the first bitwise difference from the recorded curve in each column.

    Times are not compared. Byte and message counts are compared only in the last snapshot, because
    a server may reply either before or after its own rank takes an earlier one. Rounding errors are
    allowed if the recorded ranks round differently from this process.
    """
    wrong, columns = [], curve.as_dict()
    for name in COLUMNS:
        original, replayed = recorded.curve[name], columns[name]
        if name in TIMED:
            continue
        if len(original) != len(replayed):
            return [f"{len(original)} rows were recorded, {len(replayed)} were replayed"]
        if name in METRICS and not recorded.bitwise and close(original, replayed):
            continue
        rows = range(len(original) - 1, len(original)) if name in SENT else range(len(original))
        for row in rows:
            if original[row] != replayed[row]:
                wrong.append(
                    f"{name}, row {row}: recorded {original[row]!r}, replayed {replayed[row]!r}"
                )
                break
    return wrong


def trace_path(path: Path, name: str, many: bool) -> Path:
    """Return the trace file of a run: `path`, with `name` appended if there are several runs."""
    return path.with_name(f"{path.stem}-{name}{path.suffix}") if many else path


def replay(options: Options) -> None:
    """Replay the recorded runs of a result folder on rank 0, while the other ranks sleep.

    Raises
    ------
    ConfigurationError
        If the folder, a recording or the network cannot be read.
    SystemExit
        With code 1 if a replay differs from its recording.
    """
    with communicator() as comm:
        network = None if options.on is None else network_of(comm, options.on)
        first = comm.rank == 0
    if first and not _replay(options, network):
        raise SystemExit(1)


def _replay(options: Options, network: Preset | None) -> bool:
    """Replay, print the results and write traces; return whether all replays match."""
    from bench.output.console import open_console

    assert options.out is not None
    recorded = load_all(options.out, options.name)
    console, replays = open_console(), []
    for one in recorded:
        again = made_again(one, network)
        replays.append(again)
        if options.trace is not None:
            path = trace_path(options.trace, one.name, len(recorded) > 1)
            write_trace(path, again.spans, one.run)
            console.print(f"trace of {one.name}: {path}", markup=False)
    console.print(_table(replays))
    networks = ", ".join(sorted({again.network.name for again in replays}))
    console.print(
        "\nequal: with the recorded arrival order, the simulated curve is bitwise identical\n"
        f"MPI's, own: simulated on {networks} with the recorded order and the simulator's own\n"
        "f: final loss",
        markup=False,
    )
    for again in replays:
        if again.wrong:
            console.print(f"{again.recorded.name} differs: {again.wrong[0]}", markup=False)
    if not all(one.bitwise for one in recorded):
        console.print(f"recorded with {CAUSE}: equal means within {TOLERANCE:g}")
    if any(again.wrong and again.recorded.arithmetic != {fingerprint()} for again in replays):
        console.print(f"{CAUSE} change the rounding: replay on the recording machine")
    return not any(again.wrong for again in replays)


def _table(replays: Sequence[Again]) -> Any:
    from rich.text import Text

    from bench.output.tables import plain_table

    table = plain_table(
        "\nrun",
        "\nrounds",
        "\npushes",
        "staleness\nmean, max",
        "\nequal",
        "seconds\nMPI's",
        "\nown",
        "f\nMPI's",
        "\nown",
    )
    for again in replays:
        # service: a column of the event log
        recorded, staleness = again.recorded, again.recorded.service("staleness")
        staleness = staleness[staleness >= 0]  # -1 marks events without a read
        table.add_row(
            Text(recorded.name),
            str(recorded.run.clocks),
            f"{len(staleness):,}",
            f"{staleness.mean():.2f}, {staleness.max()}" if staleness.size else "-",
            Text("DIFFERS", "bold red") if again.wrong else Text("yes", "green"),
            *(
                significant(curve["seconds"][-1], 3, "diverged")
                for curve in (again.same, again.free)
            ),
            *(significant(curve["loss"][-1], 5, "diverged") for curve in (again.same, again.free)),
        )
    return table
