"""The `replay` command: simulate the asynchronous runs that were recorded under MPI.

With the recorded arrival order, the simulated curve must be bitwise identical, or equal up to
rounding if it may come from another CPU type. The simulation gives the time that this order takes
on a network. A second simulation lets that network determine the order.
"""

from argparse import ArgumentParser as Parser
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

lazy from rich.console import Console
lazy from rich.text import Text

from bench.commands.trace import simulate_curve
from bench.harness import arithmetic
from bench.harness.jobs import METRICS, TIME_COLUMNS, TRAFFIC_COLUMNS
from bench.harness.network import resolve_network
from bench.harness.recordings import Recording, load_all
from bench.harness.root import communicator
from bench.options import Options
from bench.options.flags import add_network, add_plugin, add_result_folder
from bench.output.console import open_console
from bench.output.numbers import significant
from bench.output.traces import write_trace
from bench.perfmodel.cluster import NamedNetwork
from mpiddl.comm.simulated import Span
from mpiddl.compression.draws import device_draws
from mpiddl.runtime.record import COLUMNS, Curve
lazy from bench.output.tables import plain_table, print_table

HEADERS = (
    *("\nrun", "\nrounds", "\npushes", "staleness\nmean, max", "\nequal"),
    *("seconds\nMPI's", "\nown", "f\nMPI's", "\nown"),
)


@dataclass(frozen=True)
class Replayed:
    """A recorded MPI run and its two simulations."""

    recording: Recording
    network: NamedNetwork
    replayed_curve: Curve  # with the recorded arrival order
    simulated_curve: Curve  # with the order that the network gives
    spans: list[Span]  # the transfers and computations with the recorded order

    @property
    def mismatches(self) -> list[str]:
        """Descriptions of the differences from the MPI run."""
        return differences(self.recording, self.replayed_curve)

    @property
    def verdict(self) -> str:
        """The entry of the table's column "equal"."""
        if self.mismatches:
            return "DIFFERS"
        local = replace(self.recording, rounding_ids=frozenset([arithmetic.fingerprint()]))
        return "up to rounding" if differences(local, self.replayed_curve) else "yes"


def replay_recording(recording: Recording, network: NamedNetwork | None = None) -> Replayed:
    """Replay `recording` on `network` (default: the recorded network)."""
    preset = network or recording.network
    spans = list[Any]()
    with device_draws(arithmetic.GPU_FINGERPRINT in recording.rounding_ids):
        replayed = simulate_curve(recording.run, preset.network, spans)
        simulated_curve = simulate_curve(recording.without_order, preset.network)
        return Replayed(recording, preset, replayed, simulated_curve, spans)


def differences(recording: Recording, curve: Curve) -> list[str]:
    """Describe the first bitwise difference from the recorded curve in each column.

    Times are not compared. Byte and message counts are compared only in the last snapshot, because
    a server may reply either before or after its own rank takes an earlier one. Rounding errors are
    allowed unless the recorded ranks are known to round as this process does.
    """
    mismatches = []
    columns = curve.as_dict()
    for name in COLUMNS:
        original = recording.curve[name]
        replayed = columns[name]
        if name in TIME_COLUMNS:
            continue
        if len(original) != len(replayed):
            return [f"{len(original)} rows were recorded, {len(replayed)} were replayed"]

        tolerant = name in METRICS and not recording.same_arithmetic
        if tolerant and arithmetic.columns_close(original, replayed):
            continue

        rows = range(len(original))
        if name in TRAFFIC_COLUMNS:
            rows = rows[-1:]
        for row in rows:
            if original[row] != replayed[row]:
                values = f"recorded {original[row]!r}, replayed {replayed[row]!r}"
                mismatches.append(f"{name}, row {row}: {values}")
                break
    return mismatches


def trace_path(path: Path, name: str, several: bool) -> Path:
    """Return the trace file of a run: `path`, with `name` appended if there are several runs."""
    return path.with_name(f"{path.stem}-{name}{path.suffix}") if several else path


@dataclass(frozen=True)
class ReplayOptions(Options):
    """The options of `replay`."""

    out: Path  # the result folder
    name: str | None = None  # the recording to replay
    replay_network: str | None = None
    trace: Path | None = None  # the trace file to write

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        add = parser.add_argument
        add_result_folder(parser)
        add_plugin(parser)
        add("--run", dest="name", metavar="NAME", help="a recording in DIR/replays; default: all")
        add_network(parser, default=None, dest="replay_network")
        add(
            "--trace",
            type=Path,
            metavar="FILE",
            help="write a trace of each run for ui.perfetto.dev",
        )


def replay(options: ReplayOptions) -> None:
    """Replay on rank 0, while the other ranks sleep; exit with code 1 if a replay differs."""
    with communicator() as comm:
        text = options.replay_network
        network = None if text is None else resolve_network(comm, text)
    if comm.rank == 0 and not _replay(options, network):
        raise SystemExit(1)


def _replay(options: ReplayOptions, network: NamedNetwork | None) -> bool:
    """Replay, print the results and write traces; return whether all replays match."""
    recordings = load_all(options.out, options.name)
    console = open_console()
    descriptions = (getattr(one.run.problem, "data_description", "") for one in recordings)
    for description in filter(None, dict.fromkeys(descriptions)):
        console.print(description, markup=False)

    replays = []
    for recording in recordings:
        replayed = replay_recording(recording, network)
        replays.append(replayed)
        if options.trace is not None:
            path = trace_path(options.trace, recording.name, len(recordings) > 1)
            write_trace(path, replayed.spans, recording.run)
            console.print(f"trace of {recording.name}: {path}", markup=False)

    _print_table(console, replays)
    networks = ", ".join(sorted({replayed.network.name for replayed in replays}))
    console.print(
        "\nequal: with the recorded arrival order, the simulated curve is bitwise identical\n"
        f"MPI's, own: simulated on {networks} with the recorded order and the simulator's own\n"
        "f: final loss",
        markup=False,
    )

    for replayed in replays:
        if mismatches := replayed.mismatches:
            console.print(f"{replayed.recording.name} differs: {mismatches[0]}", markup=False)
    cause = arithmetic.ROUNDING_CAUSE
    tolerance = arithmetic.TOLERANCE
    if any(replayed.verdict == "up to rounding" for replayed in replays):
        console.print(f"equal up to rounding: within {tolerance:g}, as expected of {cause}")
    if any(replayed.mismatches and not replayed.recording.same_arithmetic for replayed in replays):
        console.print(f"{cause} change the rounding: replay on the recording machine")
    return not any(replayed.mismatches for replayed in replays)


def _print_table(console: Console, replays: Sequence[Replayed]) -> None:
    table = plain_table(*HEADERS, narrow=True)
    table.columns[4].no_wrap = False  # else "up to rounding" leaves no room for the name
    for replayed in replays:
        recording = replayed.recording
        staleness = replayed.recording.column("staleness")
        staleness = staleness[staleness >= 0]  # -1 marks events without a read
        curves = replayed.replayed_curve, replayed.simulated_curve
        table.add_row(
            Text(recording.name),
            str(recording.run.rounds),
            f"{len(staleness):,}",
            f"{staleness.mean():.2f}, {staleness.max()}" if staleness.size else "-",
            Text(replayed.verdict, "bold red" if replayed.mismatches else "green"),
            *(significant(curve["seconds"][-1], 3, "diverged") for curve in curves),
            *(significant(curve["loss"][-1], 5, "diverged") for curve in curves),
        )
    print_table(console, table)
