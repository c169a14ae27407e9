"""Keep the entries that no worker has changed, under a compressor that does not keep zeros.

Idea    Signs and `int8` have no zero, and a low-rank factor spreads over its matrix. So before a
        synchronous all-reduce of updates, the workers agree on the entries for which none has an
        update, a residual or an outer moment, and restore them afterwards. Other architectures have
        no point at which all workers agree, and warn. Gradients are averaged in every step, so
        there the workers agree only on the rows of embeddings.
Cost    nothing under other compressors. For updates, an all-reduce of a flag per layer; a layer in
        which all workers have such entries adds a checksum and, if that differs, log2(n) deflated
        bitmaps. For gradients, an all-reduce of a flag per row.
"""

import warnings
import zlib

import numpy as np
import torch
from torch import Tensor, nn

from mpiddl.arrays import Array, namespace, on_host
from mpiddl.checkpoint.collective import run_on_all_ranks
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import recursive_doubling
from mpiddl.comm.engine import Task
from mpiddl.compression import Channel, is_uncompressed
from mpiddl.compression.base import keeps_zeros
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.core import Core
from mpiddl.system.traits import ArchitectureTraits
from mpiddl.variant import parse_channel
from mpiddl_extras.pytorch import residuals
from mpiddl_extras.pytorch.algorithm import Algorithm
from mpiddl_extras.pytorch.bypass import Bypass
from mpiddl_extras.pytorch.flat import FlatParameters, differing
from mpiddl_extras.pytorch.tensors import as_array

TAG = 5  # on the uncounted communicator


def _keeps_entries(channel: Channel, carries_models: bool) -> bool:
    if carries_models and not channel.has_reference:
        return is_uncompressed(channel)
    return keeps_zeros(channel.compressor)


def intersect_bitmaps(comm: Communicator, bitmap: Array) -> Task[int]:
    """Keep the bits of `bitmap` (b,) that all ranks have set; return the bytes sent. Collective.

    As in a dissemination barrier, each message doubles the number of ranks that a bitmap covers.
    """
    buffer = np.empty_like(bitmap)
    nbytes = 0
    distance = 1
    while distance < comm.size:
        deflated = np.frombuffer(zlib.compress(bitmap), np.uint8)
        message = deflated if deflated.size < bitmap.size else bitmap
        receive = comm.irecv(buffer, (comm.rank - distance) % comm.size, TAG)
        yield [comm.isend(message, (comm.rank + distance) % comm.size, TAG), receive]

        if receive.nbytes < bitmap.size:
            bitmap &= np.frombuffer(zlib.decompress(buffer[: receive.nbytes]), np.uint8)
        else:
            bitmap &= buffer
        nbytes += message.size
        distance *= 2
    return nbytes


class UnusedRows:
    """The rows of the embeddings of `model` for which no worker has a gradient.

    Adam would scale their rounding error up to a full step. A channel with a memory is left alone,
    since it may still owe them a gradient.
    """

    def __init__(
        self, model: nn.Module, flat: FlatParameters, core: Core, bypass: Bypass, skipped: list[int]
    ) -> None:
        self._bypass = bypass
        channel = core.variant.channel
        is_needed = isinstance(channel, MemorylessChannel) and not keeps_zeros(channel.compressor)

        tables = set[int]()
        for module in model.modules() if is_needed else ():
            if isinstance(module, nn.Embedding | nn.EmbeddingBag):
                parameters = module.parameters(recurse=False)
                tables.update(id(table) for table in parameters if table.dim() == 2)

        layers = [layer for key, layer in flat.layer_by_id.items() if key in tables]
        layers = [layer for layer in layers if layer not in skipped]
        rows = [len(flat.parameters[layer]) for layer in layers]
        dtype = torch.uint8 if core.workers <= torch.iinfo(torch.uint8).max else torch.int32
        self._users = torch.zeros(sum(rows), dtype=dtype, device=flat.device)  # of each row
        self._users_by_layer = dict(zip(layers, self._users.split(rows), strict=True))

    def note(self, layer: int, gradient: Tensor) -> None:
        """Note this worker's `gradient` of `layer`, before it is compressed."""
        if layer in self._users_by_layer:
            self._users_by_layer[layer].copy_(gradient.any(1))

    def agree(self) -> Task[None]:
        """Count the workers that have used each row; collective."""
        if self._users_by_layer:
            yield from self._bypass.allreduce(as_array(self._users), TAG)

    def clear(self, means: dict[int, Tensor]) -> None:
        """Zero the unused rows in the `means` of the layers."""
        for layer, users in self._users_by_layer.items():
            means[layer].masked_fill_(users[:, None] == 0, 0)


class UnchangedEntries:
    """The entries of `flat` that a round of `core` must not move."""

    def __init__(self, flat: FlatParameters, core: Core, algorithm: Algorithm) -> None:
        self.flat = flat
        self.core = core
        self.algorithm = algorithm
        variant = algorithm.variant_to_check
        replies = parse_channel(ArchitectureTraits(variant.architecture).down)
        self._are_safe = _keeps_entries(variant.channel, not variant.architecture.sends_gradients)
        self._are_safe &= _keeps_entries(replies, carries_models=True)
        self._has_warned = False
        self._pinned: dict[int, tuple[Array, Array]] = {}  # a flat mask and its values, by layer

    def before_round(self) -> Task[int]:
        """Remember the entries, or warn of them; return the bytes of the bitmaps that were sent."""
        if self._are_safe or self._has_warned:
            return 0
        if not self.algorithm.blocking_allreduce:
            self._warn_of_rows()
            return 0

        # Only a layer with unchanged entries on every worker needs a bitmap.
        comm = self.core.comm.uncounted()
        flags = [self._own_mask(layer).any() for layer in range(len(self.flat.parameters))]
        holders = on_host(namespace(self.core.replica.x).stack(flags)).astype(np.float64)
        yield from recursive_doubling.allreduce(comm, holders, TAG)
        layers = np.flatnonzero(holders == self.core.workers).tolist()
        if not layers:
            return 0

        bitmaps = {layer: np.packbits(on_host(self._own_mask(layer))) for layer in layers}
        nbytes = yield from self._intersect(list(bitmaps.values()))
        for layer, bitmap in bitmaps.items():
            start = self.core.replica.synced_x[self.flat.layout.span(layer)]
            mask = namespace(start).asarray(np.unpackbits(bitmap, count=start.size).view(bool))
            self._pinned[layer] = mask, start[mask]
        return nbytes

    def after_round(self) -> None:
        """Restore the entries, and clear what the round has stored for them."""
        replica = self.core.replica
        while self._pinned:
            layer, (mask, values) = self._pinned.popitem()
            span = self.flat.layout.span(layer)
            replica.x[span][mask] = values
            replica.synced_x[span][mask] = values
            residuals.clear_entries(self.core, layer, mask, with_moments=True)

    def _own_mask(self, layer: int) -> Array:
        span = self.flat.layout.span(layer)
        mask = self.core.replica.x[span] == self.core.replica.synced_x[span]
        for part, owed in residuals.of_layer(self.core, layer, with_moments=True):
            mask[part] &= owed == 0
        return mask

    def _intersect(self, bitmaps: list[Array]) -> Task[int]:
        """Keep the bits that all workers have set, and return the bytes sent; collective."""
        comm = self.core.comm.uncounted()
        checksums = yield from run_on_all_ranks(comm, lambda: list(map(zlib.crc32, bitmaps)))
        columns = zip(bitmaps, *checksums, strict=True)
        unequal = [bitmap for bitmap, *found in columns if len(set(found)) > 1]
        if not unequal:
            return 0

        joined = np.concatenate(unequal)
        nbytes = yield from intersect_bitmaps(comm, joined)
        ends = np.cumsum([bitmap.size for bitmap in unequal])
        for bitmap, common in zip(unequal, np.split(joined, ends[:-1]), strict=True):
            bitmap[...] = common
        return nbytes

    def _warn_of_rows(self) -> None:
        """Warn of an unchanged row or layer; a single entry may just have had a small update."""
        replica = self.core.replica
        own_layers = self.flat.views(replica.x)
        start_layers = self.flat.views(replica.synced_x)
        pairs = zip(own_layers, start_layers, strict=True)
        rows = (torch.atleast_2d(own == start).flatten(1) for own, start in pairs)
        flags = torch.stack([is_equal.all(1).any() for is_equal in rows]).tolist()

        if any(flags) and differing(own_layers, start_layers):  # unless all steps were skipped
            self._has_warned = True
            warnings.warn(
                f"the optimizer leaves rows of {self.flat.layout.names[flags.index(True)]} "
                f"unchanged, but the compression of {self.algorithm.text} can move them. If they "
                "must stay, use bsp or local:H with allreduce, or freeze the layer before wrapping",
                stacklevel=1,
            )
