"""Fold any number of ranks to a power of two.

Idea    With n = 2^k + r ranks, the first 2 r form pairs. The odd rank sends its vector to the even
        one, which leaves 2^k active members, and receives the result at the end.
Cost    If r > 0: 2 r messages of m bytes; time 2 (alpha + beta m) + gamma m.
"""

from collections.abc import Callable

from mpiddl.comm.collectives.steps import ADD, SEND, Message, Step, mirrored


def folded(
    rank: int, size: int, entries: int, of_member: Callable[[int, list[int]], list[Step]]
) -> list[Step]:
    """Return the steps of `rank`, given those of a member.

    `of_member` gets a member's index, and the ranks of the members at distances 1, 2, 4 and so on.
    """
    levels = size.bit_length() - 1
    extra = size - (1 << levels)
    member = rank - extra
    fold = []
    if rank < 2 * extra:
        member, is_inactive = divmod(rank, 2)
        message = Message(SEND if is_inactive else ADD, rank ^ 1, slice(0, entries))
        fold = [Step([message], splits=True)]
        if is_inactive:
            return fold + mirrored(fold)

    others = (member ^ (1 << level) for level in range(levels))
    peers = [2 * other if other < extra else other + extra for other in others]
    return fold + of_member(member, peers) + mirrored(fold)
