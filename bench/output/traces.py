"""Trace files for ui.perfetto.dev or chrome://tracing.

Each rank is a process with send, receive and compute tracks. Events on a track never overlap: a
rank sends one message and receives one at a time, and concurrent computations (a gradient and a
server's additions) get separate tracks.

Format  Google, "Trace Event Format": complete events, "ph": "X", with "ts" and "dur" in
        microseconds, and metadata events, "ph": "M", that name processes and threads.
"""

import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from bench.output.files import write_text
from mpiddl.architecture.server_messages import PUSH_TAG
from mpiddl.errors import ConfigurationError
from mpiddl.train import Run
lazy from mpiddl.comm.simulated import Span

# the ids of tracks
SEND = 0
RECEIVE = 1
COMPUTE = 2  # concurrent computations use 3, 4, ...


def write_trace(path: Path, spans: Sequence[Span], run: Run) -> None:
    """Write the simulator's `spans` of `run` to the trace file `path`."""
    content = {
        "displayTimeUnit": "ns",
        "otherData": {"variant": str(run.variant), "problem": run.problem.name},
        "traceEvents": list(events(spans, run)),
    }
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_text(path, json.dumps(content, separators=(",", ":")) + "\n")
    except OSError as error:
        message = f"the trace {path} cannot be written: {error.strerror or error}"
        raise ConfigurationError(message) from None


def events(spans: Sequence[Span], run: Run) -> Iterator[dict[str, Any]]:
    """Yield the trace events of `spans`: metadata first, then the rest in time order."""
    timed_events = []
    tracks = set()
    busy_until: dict[tuple[int, int], int] = {}  # end of the last event on each compute track
    for span in sorted(spans, key=lambda span: (span.start, span.end)):
        begin = round(span.start * 1e9)
        end = round(span.end * 1e9)
        if span.kind == "transfer":
            send_label, receive_label = _send_and_receive_labels(span, run)
            placements = [(span.rank, SEND, send_label), (span.peer, RECEIVE, receive_label)]
        else:
            # Take the first compute track that is free.
            track = COMPUTE
            while busy_until.get((span.rank, track), 0) > begin:
                track += 1
            busy_until[span.rank, track] = end
            placements = [(span.rank, track, span.label)]
        for rank, track, name in placements:
            tracks.add((rank, track))
            times = (span.start, span.end)
            if track == SEND:  # a message may leave long before its receiver takes it
                times = getattr(span, "at_sender", times)
            begin, end = (round(time * 1e9) for time in times)
            timed_events.append(_event(rank, track, name, begin, end, span))

    for rank in sorted({rank for rank, _ in tracks}):
        yield _metadata("process_name", rank, 0, name=_rank_name(rank, run))
        yield _metadata("process_sort_index", rank, 0, sort_index=rank)
    for rank, track in sorted(tracks):
        yield _metadata("thread_name", rank, track, name=_track_name(track))
        yield _metadata("thread_sort_index", rank, track, sort_index=track)
    yield from sorted(timed_events, key=lambda event: event["ts"])


def _event(rank: int, tid: int, name: str, begin: int, end: int, span: Span) -> dict[str, Any]:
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
    if span.kind != "transfer":
        return event
    args = {"from": span.rank, "to": span.peer, "bytes": span.bytes, "where": span.label}
    return event | {"args": args}


def _metadata(what: str, rank: int, tid: int, **args: Any) -> dict[str, Any]:
    return {"ph": "M", "name": what, "pid": rank, "tid": tid, "args": args}


def _send_and_receive_labels(span: Span, run: Run) -> tuple[str, str]:
    source = span.rank
    dest = span.peer
    if not run.variant.architecture.has_servers:
        return f"message to {dest}", f"message from {source}"
    first = run.ranks - (run.variant.architecture.servers or run.ranks)  # rank of server 0
    if span.label.partition(",")[0] == f"tag {PUSH_TAG}":
        return f"push to server {dest - first}", f"push from worker {source}"
    return f"reply to worker {dest}", f"pull from server {source - first}"


def _rank_name(rank: int, run: Run) -> str:
    workers = run.problem.workers
    architecture = run.variant.architecture
    if rank >= workers:
        return f"server {rank - workers}"
    colocated = architecture.has_servers and not architecture.servers
    return f"worker and server {rank}" if colocated else f"worker {rank}"


def _track_name(tid: int) -> str:
    if tid in (SEND, RECEIVE):
        return "send" if tid == SEND else "receive"
    return "compute" if tid == COMPUTE else f"concurrent compute ({tid - COMPUTE + 1})"
