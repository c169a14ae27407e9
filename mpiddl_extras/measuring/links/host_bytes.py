"""The bytes that a variant sends between hosts, by the formulas of host_formulas.py."""

from fractions import Fraction
from functools import partial

from bench.harness.predict import fixed_size
from mpiddl.architecture.allreduce import AllReduce, group_size
from mpiddl.architecture.gossip import Gossip
from mpiddl.architecture.parameter_server import ParameterServer
from mpiddl.architecture.scatter import reduce_mode, uses_scatter
from mpiddl.compression.channels import parse_channel
from mpiddl.variant import Variant
from mpiddl_extras.measuring.links.host_formulas import (
    bytes_leaving_host,
    gossip_bytes_leaving_host,
    server_bytes_leaving_host,
)
from theory.communication.shards import shards_of
from theory.communication.wire import PayloadSize


def bytes_between_hosts(
    variant: Variant, b: int, w: int, hosts: int, per_host: int
) -> Fraction | None:
    """Return the mean bytes that leave a host in one round on a flat vector.

    `hosts` counts those of the workers; dedicated servers are taken to have their own. There is a
    formula for synchronous `ps` and `gossip`, and for a full all-reduce whose payloads cannot be
    summed, or in which `auto` sums dense vectors or 16-bit numbers. Groups must lie within hosts.
    Otherwise the result is None.
    """
    architecture = variant.architecture
    compressor = variant.channel.compressor
    group = group_size(architecture)
    size_of = fixed_size(compressor, w, b, shapes=())
    if size_of is None or per_host % group or variant.timing_dependent:
        return None

    senders = hosts * per_host // group
    if isinstance(architecture, Gossip):
        return gossip_bytes_leaving_host(size_of(b), architecture.matrices(senders), hosts=hosts)
    if isinstance(architecture, ParameterServer):
        return _server_bytes_between_hosts(architecture, size_of, b, w, hosts, per_host)
    if not isinstance(architecture, AllReduce):
        return None

    formula = partial(
        bytes_leaving_host, hosts=hosts, per_host=per_host, group=group, gather=architecture.gather
    )
    if architecture.reduce == "sum":
        sums_within_hosts = architecture.collective == "auto" or group == per_host
        return formula("sum", 2 * b + 2) if sums_within_hosts else None
    if compressor.allreducible:
        sums_within_hosts = architecture.collective == "auto" and group == 1
        return (
            formula("sum", b * w) if sums_within_hosts and str(compressor) == "identity" else None
        )

    form = reduce_mode(architecture.reduce, architecture.collective)
    if uses_scatter(form, compressor, (), b, f"f{w}", senders):
        return formula("scatter", sum(size_of(shard.size) for shard in shards_of(b, senders)))
    return formula("gather", size_of(b))


def _server_bytes_between_hosts(
    architecture: ParameterServer, push_size: PayloadSize, b: int, w: int, hosts: int, per_host: int
) -> Fraction | None:
    """Return the mean bytes that leave a host of workers, or None if replies have no fixed size."""
    reply_size = fixed_size(parse_channel(architecture.down).compressor, w, b, shapes=())
    if reply_size is None:
        return None

    group = architecture.group
    shards = shards_of(b, architecture.servers or hosts * per_host // group)
    return server_bytes_leaving_host(
        push=sum(push_size(shard.size) for shard in shards),
        reply=sum(reply_size(shard.size) for shard in shards),
        hosts=hosts,
        per_host=per_host,
        group=group,
        dedicated=architecture.servers > 0,
    )
