"""All-reduce by recursive halving (reduce-scatter) and recursive doubling (all-gather).

Idea    In step i = 1..k, two members at distance 2^(i-1) split their common window of the vector:
        each sends one half and adds the received data to the other. After k steps each member has
        the sum of its window, and the same steps in reverse gather all windows.
        With n = 2^k + r ranks the first 2 r fold to r members (see blocks.py).
Cost    2 k 2^k + 2 r messages, 2 (n-1) m bytes in total. Time
            sum over i = 1..k of (2 alpha + 2 beta c_i w + gamma c_i w),   c_i = ceil(b / 2^i),
        and if r > 0: + 2 (alpha + beta m) + gamma m. Member 0 always keeps the larger half, so it
        determines the time.
Order   Nearest ranks first: half of all bytes go to the adjacent rank, usually on the same node,
        and only small windows cross the slower links between nodes.
Sums    In a binary tree over the ranks, nearest first, independent of the entry's position. The
        result is bitwise identical to recursive doubling and does not depend on bucketing.
Source  Rabenseifner, "Optimization of collective reduction operations", 2004; Thakur, Rabenseifner
        & Gropp, 2005.
"""

from functools import lru_cache

from mpiddl.arrays import Array
from mpiddl.comm import Communicator
from mpiddl.comm.buffers import require_target
from mpiddl.comm.collectives import allreduces
from mpiddl.comm.collectives.blocks import fold_in, fold_out, levels, rank_of, send_and_add
from mpiddl.comm.engine import Task


@allreduces.register("halving_doubling")
def allreduce(comm: Communicator, x: Array, tag: int = 0) -> Task[None]:
    """Sum x (b,) over all ranks, in place."""
    require_target(x)
    member = yield from fold_in(comm, x, None, tag)
    if member is not None:
        yield from _halve_and_double(comm, x, member, tag)
    yield from fold_out(comm, x, tag)


@lru_cache(maxsize=4096)
def transfers(rank: int, size: int, entries: int, itemsize: int) -> list[tuple[int, int, int]]:
    """Return the (peer, messages, bytes) that `rank` sends, and also receives, in an all-reduce."""
    extra, found = size - (1 << levels(size)), []
    member = rank - extra
    if rank < 2 * extra:
        found.append((rank ^ 1, 1, entries * itemsize))
        if rank % 2:
            return found
        member = rank // 2
    for level in range(levels(size)):
        found.append((rank_of(member ^ (1 << level), size), 2, entries * itemsize))
        entries = (entries + 1 - (member >> level & 1)) // 2
    return found


def _halve_and_double(comm: Communicator, x: Array, member: int, tag: int) -> Task[None]:
    window, history = x, []
    for level in range(levels(comm.size)):
        peer = rank_of(member ^ (1 << level), comm.size)
        middle = (window.size + 1) // 2
        kept, sent = window[:middle], window[middle:]
        if member >> level & 1:
            kept, sent = sent, kept
        yield from send_and_add(comm, sent, kept, peer, tag)
        history.append((peer, kept, sent))
        window = kept
    for peer, kept, sent in reversed(history):
        yield [comm.isend(kept, peer, tag), comm.irecv(sent, peer, tag)]
