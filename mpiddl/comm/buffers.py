"""Validation of message buffers, peers and tags, shared by all communicators."""

from math import inf

from mpiddl.arrays import Array
from mpiddl.comm import Communicator
from mpiddl.errors import BufferMismatch, ProtocolError


def require_flat(buf: Array) -> None:
    """Raise BufferMismatch unless `buf` is one-dimensional and C-contiguous."""
    if buf.ndim != 1 or not buf.flags.c_contiguous:
        raise BufferMismatch(
            "a message must be a one-dimensional C-contiguous array, got "
            f"shape {tuple(buf.shape)}, strides {tuple(buf.strides)}, dtype {buf.dtype}"
        )


def require_writable(buf: Array) -> None:
    """Raise BufferMismatch unless `buf` is writable, one-dimensional and C-contiguous."""
    flags = buf.flags
    if buf.ndim != 1 or not flags.c_contiguous:
        require_flat(buf)
    if not getattr(flags, "writeable", True):  # device arrays have no such flag
        raise BufferMismatch(f"expected a writable array, got a read-only {buf.dtype}")


def require_peer(comm: Communicator, peer: int, tag: int, tags: float = inf) -> None:
    """Raise ProtocolError unless `peer` is another rank of `comm` and `tag` is in [0, `tags`)."""
    if peer == comm.rank or not 0 <= peer < comm.size or not 0 <= tag < tags:
        raise ProtocolError(
            f"rank {comm.rank} of {comm.size} cannot exchange tag {tag} with rank {peer}"
        )
