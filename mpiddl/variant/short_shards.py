"""Warn at the start of a run that short shards take away most of a compressor's saving.

Servers and ``reduce=scatter`` compress each shard by itself. So each has its own scale, or keeps at
least one entry. Sizes are summed over all buckets, and are those after any warm-up. Where they
depend on the data, their upper bounds are compared.

``reduce=auto`` gets no warning, since it cuts shards only where whole messages would send more.
"""

from collections import Counter
from typing import Any

import numpy as np

from mpiddl.architecture.allreduce import group_size
from mpiddl.architecture.excess import TrafficWarning
from mpiddl.architecture.scatter import payload_bytes, scattered_bytes, uses_scatter
from mpiddl.architecture.shards import shards
from mpiddl.compression import Compressor, Shapes, is_uncompressed
from mpiddl.compression.channels import parse_channel
from mpiddl.layout import BucketPlan
from mpiddl.system.traits import ArchitectureTraits
from mpiddl.system.validation import warn_at_users_line
from mpiddl.variant import Variant

MAX_INFLATION = 2  # the bytes of all shards, over those of whole buckets

type BucketSizes = list[tuple[Shapes, int]]  # the layers and the entries of each bucket


def warn_of_short_shards(variant: Variant, plan: BucketPlan, model: Any) -> None:
    """Warn if shards more than double the bytes of a compressor; see `core.warn_of_risks`."""
    architecture = variant.architecture
    buckets = [(model.layout.layer_shapes(one.span), one.size) for one in plan.buckets if one.size]
    senders = model.workers // group_size(architecture)

    message = ""
    if architecture.has_servers:
        channels = variant.channel, parse_channel(ArchitectureTraits(architecture).down)
        for channel in channels:
            if not (message or is_uncompressed(channel)):
                servers = architecture.servers or senders
                message = _on_servers(channel.compressor, buckets, model.dtype, servers)
    elif ArchitectureTraits(architecture).reduce == "scatter":
        message = _in_scatter(variant.channel.compressor, buckets, model.dtype, senders)

    if message:
        warn_at_users_line(TrafficWarning(message))


def _on_servers(compressor: Compressor, buckets: BucketSizes, dtype: Any, servers: int) -> str:
    """Return the warning for shards on `servers` servers, or ""."""
    sharded = 0
    for shapes, b in buckets:
        parts = (shard.part for shard in shards(slice(0, b), servers, servers))
        for length, count in Counter(part.stop - part.start for part in parts).items():
            known_shapes = shapes if length == b else ()  # see `ExchangeContext.open_channel`
            sharded += count * payload_bytes(compressor, known_shapes, length, dtype)

    remedy = "give the architecture or the recipe the option servers=1, for one rank that serves"
    return _warning(compressor, buckets, dtype, servers, sharded, remedy)


def _in_scatter(compressor: Compressor, buckets: BucketSizes, dtype: Any, n: int) -> str:
    """Return the warning for a reduce-scatter among `n` ranks, or ""."""
    if compressor.allreducible:  # its payloads are summed whole
        return ""

    sharded = sum(scattered_bytes(compressor, shapes, b, dtype, n) for shapes, b in buckets)
    if all(uses_scatter("auto", compressor, shapes, b, dtype, n) for shapes, b in buckets):
        remedy = (
            "cut fewer, by joining buckets or with group=G for the G ranks of a host. Gathering "
            "would send more still, so reduce=auto keeps this form without a warning"
        )
    else:
        remedy = "use reduce=auto, which gathers whole messages where that sends less"
    return _warning(compressor, buckets, dtype, n, sharded, remedy)


def _warning(
    compressor: Compressor, buckets: BucketSizes, dtype: Any, count: int, sharded: int, remedy: str
) -> str:
    """Return the warning if `count` shards a bucket, of `sharded` bytes in all, are too short."""
    try:
        whole = sum(payload_bytes(compressor, shapes, b, dtype) for shapes, b in buckets)
    except Exception:  # a user's compressor may refuse a length that training never gives it
        return ""
    if sharded <= MAX_INFLATION * whole:
        return ""

    dense = np.dtype(dtype).itemsize * sum(b for _, b in buckets)
    return (
        f"{compressor} sends up to {sharded / dense:.2%} of the dense bytes instead of "
        f"{whole / dense:.2%}, because it compresses {count} short shards one by one: {remedy}"
    )
