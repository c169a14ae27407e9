"""Bruck's all-gather: in step j, rank i forwards all payloads it has to rank i - 2^j.

Idea    Before step j, rank i has the payloads of ranks i, .., i + 2^j - 1 (mod n). It receives the
        next 2^j from rank i + 2^j, or in the last step only the missing ones. Sizes are not known
        in advance, so each payload is a record with a 4-byte length prefix. Records are stored in
        arrival order, which keeps each send contiguous, and are copied to their rows at the end.
Example With 5 ranks, rank 0 holds the records of ranks [0], [0 1], [0 1 2 3] and [0 1 2 3 4].
Cost    n ceil(log2 n) messages. Each record is sent n-1 times, as in the ring, so payloads of M
        bytes in total cost (n-1)(M + 4 n) bytes. With m bytes per rank the time is
            ceil(log2 n) alpha + (n-1) beta (m + 4),
        an upper bound if m is the largest payload. This excludes the final local copy.
Memory  Under MPI, long payloads are not copied. A step's message then travels in segments, from row
        to row: first the lengths, then each payload. It still counts as one message.
Devices Where messages are staged, the records stay on the host, so the device is waited for once.
Source  Bruck, Ho, Kipnis, Upfal & Weathersby, "Efficient algorithms for all-to-all communications
        in multiport message-passing systems", 1997.
Differs from the paper: payload sizes may differ, hence the length prefixes.
"""

from typing import Any, cast

import numpy as np

from mpiddl.arrays import Array, namespace, on_host
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import allgathers
from mpiddl.comm.collectives.blocks import require_rows
from mpiddl.comm.engine import Task
from mpiddl.comm.transfers import send_buffer, upload
from mpiddl.devices import Device, device_of
from mpiddl.errors import BufferMismatch

HEADER_BYTES = 4  # of the little-endian length prefix
MAX_PAYLOAD_BYTES = 256**HEADER_BYTES - 1
HEADER_DTYPE = f"<u{HEADER_BYTES}"
LONG_ROW_BYTES = 1 << 17  # from here, copying a payload costs more than a segment of its own


@allgathers.register("bruck")
def allgather(comm: Communicator, payload: Array, /, out: Array, tag: int = 0) -> Task[list[int]]:
    """Gather each rank's `payload` (used,) into a row of `out` (n, capacity); return the sizes."""
    require_rows(comm.size, payload, out)
    if payload.size > MAX_PAYLOAD_BYTES:
        raise BufferMismatch(f"a payload of {payload.size} bytes is too large: use gather=ring")

    out[comm.rank, : payload.size] = payload
    staging = getattr(comm, "staging", "")  # the simulator has none
    staged_from = device_of(out) if staging == "staged" else None

    # The form must not depend on the device, which may differ between ranks.
    sends_segments = staging and hasattr(comm, "uncount_segments")
    if not (sends_segments and out.shape[1] >= LONG_ROW_BYTES and out.flags.c_contiguous):
        return (yield from _gather_records(comm, payload, out, tag, staged_from))
    if staged_from:
        return (yield from _gather_staged_rows(comm, payload, out, tag, staged_from))
    return (yield from _gather_rows(comm, payload.size, out, tag))


def _gather_rows(comm: Communicator, own_size: int, out: Array, tag: int) -> Task[list[int]]:
    """Forward the payloads from their rows of `out`, which holds this rank's."""
    n = comm.size
    rank = comm.rank
    rows = [out[(rank + k) % n] for k in range(n)]
    sizes = np.full(n, own_size, HEADER_DTYPE)  # in the order of `rows`

    distance = 1
    while distance < n:
        count = min(distance, n - distance)
        dest = (rank - distance) % n
        source = (rank + distance) % n
        new = slice(distance, distance + count)
        outgoing = [sizes[:count].view(np.uint8), *(rows[k][: int(sizes[k])] for k in range(count))]
        incoming = [sizes[new].view(np.uint8), *rows[new]]

        sends = [comm.isend(segment, dest, tag) for segment in outgoing]
        receives = [comm.irecv(segment, source, tag) for segment in incoming]
        yield sends + receives
        cast(Any, comm).uncount_segments(dest, sent=count, received=0)
        cast(Any, comm).uncount_segments(source, sent=0, received=count)
        distance *= 2
    return [int(size) for size in np.roll(sizes, rank)]


def _gather_staged_rows(
    comm: Communicator, payload: Array, out: Array, tag: int, device: Device
) -> Task[list[int]]:
    """Gather the rows on the host, and then copy them to `out` on `device`."""
    rows = device.host_buffer(out.reshape(-1)).reshape(out.shape)
    rows[comm.rank, : payload.size] = send_buffer(payload, device, "staged", comm.traffic)
    sizes = yield from _gather_rows(comm, payload.size, rows, tag)

    for source, size in enumerate(sizes):
        if source != comm.rank:
            upload(out[source, :size], rows[source, :size], device, comm.traffic)
    return sizes


def _gather_records(
    comm: Communicator, payload: Array, out: Array, tag: int, staged_from: Device | None
) -> Task[list[int]]:
    """Forward packed records. `staged_from` is the GPU, if messages go through host memory."""
    n = comm.size
    rank = comm.rank

    # Start with this rank's record.
    max_record = HEADER_BYTES + out.shape[1]
    xp = np if staged_from else namespace(out)
    records = xp.empty(n * max_record, xp.uint8)
    if staged_from:
        records = staged_from.host_buffer(records)
        payload = send_buffer(payload, staged_from, "staged", comm.traffic)
    records[:HEADER_BYTES] = xp.array(list(payload.size.to_bytes(HEADER_BYTES, "little")), xp.uint8)
    records[HEADER_BYTES : HEADER_BYTES + payload.size] = payload
    ends = [0, HEADER_BYTES + payload.size]  # the record of rank + k spans ends[k] to ends[k + 1]

    # Double the number of records in each step.
    distance = 1
    while distance < n:
        count = min(distance, n - distance)
        buffer = records[ends[-1] : ends[-1] + count * max_record]
        send = comm.isend(records[: ends[count]], (rank - distance) % n, tag)
        receive = comm.irecv(buffer, (rank + distance) % n, tag)
        yield [send, receive]
        for _ in range(count):
            header = on_host(records[ends[-1] : ends[-1] + HEADER_BYTES]).tobytes()
            ends.append(ends[-1] + HEADER_BYTES + int.from_bytes(header, "little"))
        distance *= 2

    # Copy each record's payload to the row of its sender.
    sizes = [payload.size] * n
    for k in range(1, n):
        row = (rank + k) % n
        start = ends[k] + HEADER_BYTES
        sizes[row] = ends[k + 1] - start
        if staged_from:
            upload(out[row, : sizes[row]], records[start : ends[k + 1]], staged_from, comm.traffic)
        else:
            out[row, : sizes[row]] = records[start : ends[k + 1]]
    return sizes
