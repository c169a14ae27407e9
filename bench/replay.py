"""The commands `replay` and `trace`, which run in the simulator.

`replay DIR` repeats asynchronous runs that were recorded under MPI. With the recorded arrival
order, the simulated curve must be bitwise identical, and the simulation gives the time that this
order takes on a network. A second simulation lets that network determine the order.

Both commands can write a trace for ui.perfetto.dev or chrome://tracing. Each rank is a process with
send, receive and compute tracks. Events on a track never overlap: a rank sends one message and
receives one at a time, and concurrent computations (a gradient and a server's additions) get
separate tracks.

Format  Google, "Trace Event Format": complete events, "ph": "X", with "ts" and "dur" in
        microseconds, and metadata events, "ph": "M", that name processes and threads.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bench.harness.arithmetic import CAUSE, GPU, TOLERANCE, close, fingerprint
from bench.harness.jobs import METRICS, SENT, TIMED
from bench.harness.root import communicator
from bench.options import Options
from bench.output.files import write_text
from bench.output.numbers import significant
from bench.perfmodel.cluster import Preset
from bench.replays import Recorded, load_all
from mpiddl.architecture.server import PUSH
from mpiddl.compression.draws import device_draws
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.record import COLUMNS, Curve
from mpiddl.train import Run, simulate

if TYPE_CHECKING:
    from mpiddl.comm.simulated import Network, Span

__all__ = [
    "Again",
    "differences",
    "events",
    "made_again",
    "outcome",
    "replay",
    "trace",
    "trace_path",
    "write_trace",
]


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


def outcome(run: Run, network: Network, spans: list[Span] | None = None) -> Curve:
    """Simulate `run` and return its curve, even if it diverges."""
    try:
        result = simulate(run, network, trace=spans)[0]
    except Diverged as error:
        result = error.result  # type: ignore[assignment]
    assert result.curve is not None
    return result.curve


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
    from bench.run import network_of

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


SEND, RECEIVE, COMPUTE = 0, 1, 2  # track ids; concurrent computations use 3, 4, ...


def write_trace(path: Path, spans: Sequence[Span], run: Run) -> None:
    """Write the simulator's `spans` of `run` to the trace file `path`.

    Raises
    ------
    ConfigurationError
        If the file cannot be written.
    """
    content = {
        "displayTimeUnit": "ns",
        "otherData": {"variant": str(run.variant), "problem": run.problem.name},
        "traceEvents": list(events(spans, run)),
    }
    try:
        write_text(path, json.dumps(content, separators=(",", ":")) + "\n")
    except OSError as error:
        message = f"the trace {path} cannot be written: {error.strerror or error}"
        raise ConfigurationError(message) from None


def events(spans: Sequence[Span], run: Run) -> Iterator[dict[str, Any]]:
    """Yield the trace events of `spans`: metadata first, then the rest in time order."""
    timed_events, tracks = [], set()
    busy_until: dict[tuple[int, int], int] = {}  # end of the last event on each compute track
    for span in sorted(spans, key=lambda span: (span.start, span.end)):
        begin, end = round(span.start * 1e9), round(span.end * 1e9)
        if span.kind == "transfer":
            outward, inward = _messages(span, run)
            rows = [(span.rank, SEND, outward), (span.peer, RECEIVE, inward)]
        else:
            tid = COMPUTE
            while busy_until.get((span.rank, tid), 0) > begin:
                tid += 1
            busy_until[span.rank, tid] = end
            rows = [(span.rank, tid, span.label)]
        for rank, tid, name in rows:
            tracks.add((rank, tid))
            timed_events.append(_complete(rank, tid, name, begin, end, span))
    for rank in sorted({rank for rank, _ in tracks}):
        yield _metadata("process_name", rank, 0, name=_rank_name(rank, run))
        yield _metadata("process_sort_index", rank, 0, sort_index=rank)
    for rank, tid in sorted(tracks):
        yield _metadata("thread_name", rank, tid, name=_track_name(tid))
        yield _metadata("thread_sort_index", rank, tid, sort_index=tid)
    yield from timed_events


def _complete(rank: int, tid: int, name: str, begin: int, end: int, span: Span) -> dict[str, Any]:
    """Return a complete event; times are whole nanoseconds so that adjacent events abut."""
    event = {
        "ph": "X",
        "cat": span.kind,
        "name": name,
        "pid": rank,
        "tid": tid,
        "ts": begin / 1000,
        "dur": (end - begin) / 1000,
    }
    if span.kind == "transfer":
        event["args"] = {
            "from": span.rank,
            "to": span.peer,
            "bytes": span.bytes,
            "where": span.label,
        }
    return event


def _metadata(what: str, rank: int, tid: int, **args: Any) -> dict[str, Any]:
    return {"ph": "M", "name": what, "pid": rank, "tid": tid, "args": args}


def _messages(span: Span, run: Run) -> tuple[str, str]:
    """Return the labels of a transfer on the sender's and the receiver's track."""
    source, dest = span.rank, span.peer
    if not run.variant.architecture.served:  # served: servers hold the global model
        return f"message to {dest}", f"message from {source}"
    first = run.ranks - (run.variant.architecture.servers or run.ranks)  # rank of server 0
    if span.label.partition(",")[0] == f"tag {PUSH}":
        return f"push to server {dest - first}", f"push from worker {source}"
    return f"reply to worker {dest}", f"pull from server {source - first}"


def _rank_name(rank: int, run: Run) -> str:
    workers, architecture = run.problem.workers, run.variant.architecture
    if rank >= workers:
        return f"server {rank - workers}"
    both = architecture.served and not architecture.servers
    return f"worker and server {rank}" if both else f"worker {rank}"


def _track_name(tid: int) -> str:
    if tid in (SEND, RECEIVE):
        return ("send", "receive")[tid]
    return "compute" if tid == COMPUTE else f"concurrent compute ({tid - COMPUTE + 1})"


def trace(options: Options) -> None:
    """Simulate a variant and write its trace, on rank 0.

    Raises
    ------
    ConfigurationError
        If the variant cannot run, the network is unknown, or the file cannot be written.
    """
    from bench.run import network_of

    with communicator() as comm:
        first, network = comm.rank == 0, network_of(comm, options.network)
    if first:
        _trace(options, network)


def _trace(options: Options, network: Preset) -> None:
    from bench.harness.variants import freed
    from mpiddl.problems import problem

    assert options.out is not None
    (name,), compute = options.problems, options.compute or 0.0
    instance = problem(name, options.workers, options.seed)
    # freed: give `topk:free` the largest ratio that computation hides
    (entry,) = freed(options.entries, instance, compute, network.network)
    variant = entry.variant(None if entry.fixed else 0.1)
    run = Run(variant, instance, options.steps or 1, compute=compute)
    spans: list[Span] = []
    curve = outcome(run, network.network, spans)
    write_trace(options.out, spans, run)
    seconds = f"{curve['seconds'][-1]:.3e} s on {network.name}"
    print(f"{variant} on {name}: {len(spans)} transfers and computations, {seconds}")
    print(f"written: {options.out}; open it at ui.perfetto.dev or chrome://tracing")
