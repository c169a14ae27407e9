"""Average `.grad` during the backward pass, as DistributedDataParallel does.

Idea    A hook moves each finished gradient into the flat vector, and `.grad` becomes a view of it
        or, without `gradient_as_bucket_view`, gets a copy of the mean.
        Layers are handed to the training core from last to first on every rank, so a bucket starts
        as soon as it and the later ones are complete. At the end of the pass, unused parameters
        contribute zeros; those that no rank used keep their `.grad`, usually None.
        PowerSGD's second all-reduce follows its first at once, and so overlaps the pass too.
        A compressor sees gradients without their loss scale, so its state outlasts a change of it.
        Exceptional gradients bypass it (compression_guard.py), as do those of sparse_tables.py.
Cost    one vector (d,); per pass, one uncounted all-reduce of an integer per parameter
"""

from collections.abc import Sequence

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils.hooks import RemovableHandle

from mpiddl.architecture.excess import note_omitted
from mpiddl.arrays import Array
from mpiddl.comm.collectives import parse_allreduce
from mpiddl.comm.engine import Handle, Task
from mpiddl.compression.after import without_delay
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.core import Core
from mpiddl.errors import ConfigurationError
from mpiddl.system.traits import ArchitectureTraits, CompressorTraits
from mpiddl_extras.pytorch.bypass import Bypass
from mpiddl_extras.pytorch.flat import FlatParameters, can_alias
from mpiddl_extras.pytorch.gradients.compression_guard import CompressionGuard, Votes
from mpiddl_extras.pytorch.gradients.last_mean import LastMean
from mpiddl_extras.pytorch.gradients.sparse_tables import SparseTables, nonzero_rows
from mpiddl_extras.pytorch.gradients.undelivered import UndeliveredShare
from mpiddl_extras.pytorch.loss_scale import loss_scale, watch_scalers
from mpiddl_extras.pytorch.tensors import as_array, as_tensor
from mpiddl_extras.pytorch.unchanged import UnusedRows

TAG = 3  # on the uncounted communicator
# what a rank adds to a parameter's entry of `usage`
DENSE = 1
SPARSE = 1 << 32
NO_VOTES = Votes(exceptional=0, restart=0, dropped=0)


class Reducer:
    """Feeds the gradients of `flat` to `core`, whose outer optimizer writes the mean into g.

    The layers `tables` have only a placeholder in the core. If it `warns`, so does its `guard`.
    """

    def __init__(
        self,
        flat: FlatParameters,
        core: Core,
        model: nn.Module,
        tables: Sequence[int],
        gradient_as_bucket_view: bool,
        compresses: bool,
        warns: bool,
    ) -> None:
        self._flat = flat
        self._model = model
        self.parameters = flat.parameters
        self.core = core
        self.comm = core.comm.uncounted()
        self.gradient_as_bucket_view = gradient_as_bucket_view
        self.bypass = Bypass(self.comm)
        self.tables = SparseTables(flat, self.bypass)
        self.usage = np.zeros(len(self.parameters), np.int64)  # since the last reduction
        self.mixed_timing = False  # some ranks averaged in backward() and others in step()
        self.ready_layers: set[int] = set()  # in this pass
        self.next_layer = len(self.parameters) - 1  # to hand to the core
        self.decodings: list[Handle[None]] = []  # of the buckets that this pass has sent
        self.scale = 1.0
        self._in_step = False
        self._own_gradients: dict[int, Tensor | None] = {}  # of this pass, under compression

        channel = core.variant.channel
        auto = ArchitectureTraits(core.variant.architecture).collective == "auto"
        self.allreduce = parse_allreduce("auto" if auto else "recursive_doubling")
        self.guard: CompressionGuard | None = None
        averages_gradients = core.variant.optimizers.inner is None
        if averages_gradients and compresses:
            self.guard = CompressionGuard(core, LastMean(self.parameters), self.bypass, warns)
        # a plain cast to half precision needs the loss scale, as the backward pass does
        needs_scale = isinstance(channel, MemorylessChannel) and "fp16" in str(channel)
        self.unscales = self.guard is not None and not needs_scale
        # The ranks may start PowerSGD's all-reduces in different orders, which `auto` allows.
        is_powersgd = CompressorTraits(without_delay(channel.compressor)).name == "powersgd"
        self.decodes_early = is_powersgd and auto and not core.buckets.credit
        # The guard checks gradients. Sums and matrix products propagate an overflow by themselves.
        self._checks_finite = compresses and not (self.guard or is_powersgd)
        self.use_buckets(list(tables))

    def use_buckets(self, tables: list[int]) -> None:
        """Connect to the core's new buckets, in which the layers `tables` have a placeholder."""
        core = self.core
        self.tables.layers = tables
        self.views = {  # of the core's gradient, by layer
            layer: as_tensor(part)
            for layer, part in enumerate(core.layout.views(core.replica.g))
            if layer not in tables
        }
        self.unused_rows = UnusedRows(self._model, self._flat, core, self.bypass, skipped=tables)
        for bucket in core.buckets:
            bucket.checks_finite = self._checks_finite
        if self.guard:
            self.guard.undelivered = UndeliveredShare(core)

        note_omitted(core.engine, sum(self.parameters[layer].nbytes for layer in tables))
        if self.guard and tables and self.comm.rank == 0 and self.comm.size > 1:
            self.tables.compare_with(core.variant.channel.compressor, core.replica.g.dtype)

    def hooks(self) -> list[RemovableHandle]:
        """Register and return the hooks that compression needs."""
        if self.unscales:
            watch_scalers()
        return self.guard.last_mean.hooks() if self.guard else []

    def sum_over_workers(self, vector: Array) -> Task[None]:
        """Replace `vector` (b,) by its sum, in messages that are not counted; collective."""
        return self.allreduce(self.comm, vector, TAG)

    def end_step(self) -> None:
        """Note that an optimizer has taken the mean."""
        if self.guard:
            self.guard.end_step()

    def release(self) -> None:
        """Drop the views of the core's gradient."""
        self.views = {}

    def begin(self, in_step: bool) -> None:
        """Start a reduction, in a backward pass or else `in_step`."""
        self._in_step = in_step
        self.scale = loss_scale() if self.unscales and not in_step else 1.0
        if self.guard:
            self.guard.begin_pass()

    def mark_used(self, layer: int) -> None:
        """Note that `layer` has a local gradient."""
        gradient = self.parameters[layer].grad
        self.usage[layer] = SPARSE if gradient is not None and gradient.is_sparse else DENSE

    def check_accumulation(self, layer: int, in_closure: bool = False) -> None:
        """Under compression, check what the gradient of `layer` has done to the last mean."""
        if self.guard:
            self.guard.check_accumulation(layer, in_closure)

    def mark_ready(self, layer: int) -> None:
        """Take the gradient of `layer`, and start the buckets that are complete."""
        core = self.core
        was_handed_over = layer > self.next_layer and layer in self.views
        revisited = core.buckets.overlapping(layer) if was_handed_over else ()
        if any(bucket.last_pushed == core.clock for bucket in revisited):
            raise ConfigurationError(
                f"parameter {core.layout.names[layer]} got a second gradient in one backward pass, "
                "after its bucket was sent: use checkpoint(..., use_reentrant=False)"
            )

        self._move_gradient(layer)
        self.ready_layers.add(layer)
        while self.next_layer in self.ready_layers:
            self._send(self.next_layer)
            self.next_layer -= 1
        core.engine.poll()

    def _send(self, layer: int) -> None:
        core = self.core
        for bucket in core.buckets.overlapping(layer):
            if self.guard and bucket.bucket.layers.start == layer:  # the last one to arrive
                if self.scale != 1:
                    bucket.g /= self.scale
                self.guard.screen(bucket)
        core.mark_ready(layer)
        for bucket in core.buckets.overlapping(layer) if self.decodes_early else ():
            if bucket.last_pushed == core.clock:
                decoding = bucket.pull(core.clock, core.clock)
                self.decodings.append(core.engine.start(decoding, "the mean of a bucket"))

    def _move_gradient(self, layer: int) -> None:
        parameter = self.parameters[layer]
        gradient = parameter.grad
        if gradient is not None and gradient.requires_grad:
            raise ConfigurationError(
                "backward(create_graph=True) cannot be averaged: use torch.autograd.grad for the "
                "inner derivative"
            )

        if layer not in self.views:
            self.core.replica.g[self.core.layout.span(layer)] = 0
            return

        view = self.views[layer]
        if gradient is not None and not gradient.is_sparse:
            is_in_place = gradient.data_ptr() == view.data_ptr()
            if is_in_place and self.guard:
                gradient = gradient.clone()
            elif not is_in_place:
                view.copy_(gradient)
                if self.gradient_as_bucket_view and can_alias(parameter, view):
                    parameter.grad = view.detach()
        else:
            _write(gradient, view)

        if self.guard:
            self._own_gradients[layer] = gradient
        self.unused_rows.note(layer, view)

    def finish(self, step: int) -> Task[None]:
        """Send the remaining buckets, wait for all means and assign them to `.grad`."""
        core = self.core
        for layer in range(self.next_layer, -1, -1):
            if layer not in self.ready_layers:
                self._move_gradient(layer)
            self._send(layer)

        table_gradients = self.tables.own_gradients()
        own_votes = self._vote(table_gradients)
        agreement = core.engine.start(self._agree(step, own_votes), "used parameters")
        rows = core.engine.start(self.unused_rows.agree(), "used rows")
        tables = core.engine.start(self.tables.average(table_gradients), "sparse gradients")

        core.end_step()
        for bucket in reversed(core.buckets.all):  # decode while the last one is in flight
            yield from bucket.pull(core.clock - 1, core.clock - 1)
        yield [agreement, rows, tables, *self.decodings]
        self.decodings.clear()

        steps, votes = agreement.value
        if steps != step * self.comm.size:
            raise ConfigurationError(
                f"a backward pass in step {step} of rank {self.comm.rank} was averaged with one of "
                "another step: call backward(), step() and load_state_dict() equally often on all "
                "ranks, or use no_sync() or torch.autograd.grad for a pass on one rank"
            )

        is_compressed = False
        if self.guard:
            is_compressed = yield from self._settle_mean(self.guard, votes)
        self._own_gradients.clear()
        self._assign_means(tables.value)

        self.usage[...] = 0
        self.next_layer = len(self.parameters) - 1
        self.ready_layers.clear()
        if self.guard:
            self.guard.end_pass(votes, is_compressed, layers=self.views)

    def _vote(self, table_gradients: list[Tensor]) -> Votes:
        if not self.guard:
            return NO_VOTES
        entries = [table.values() if table.is_sparse else table for table in table_gradients]
        self.tables.warn_if_large(sum(part.nbytes for part in entries))
        return self.guard.vote([as_array(part.flatten() / self.scale) for part in entries])

    def _agree(self, step: int, own_votes: Votes) -> Task[tuple[int, Votes]]:
        """Sum `usage` over the ranks; return the sums of their steps and of their votes."""
        counts = np.concatenate([self.usage, [step, self._in_step, *own_votes]], dtype=np.int64)
        yield from self.allreduce(self.comm, counts, TAG)
        self.usage[...] = counts[: len(self.usage)]
        steps, ranks_in_step, *votes = counts[len(self.usage) :].tolist()
        self.mixed_timing = 0 < ranks_in_step < self.comm.size
        return steps, Votes(*votes)

    def _settle_mean(self, guard: CompressionGuard, votes: Votes) -> Task[bool]:
        """Finish or replace the compressed mean; return whether it stays and is finite."""
        if votes.exceptional:
            yield from guard.replace_mean(votes, self.scale, self._write_own_gradients)
            return False
        self.unused_rows.clear(self.views)
        is_finite = yield from guard.accept_mean()
        if self.scale != 1:
            self.core.replica.g *= self.scale
        return is_finite

    def _write_own_gradients(self) -> None:
        for layer, gradient in self._own_gradients.items():
            _write(gradient, self.views[layer])

    def _assign_means(self, table_means: list[Tensor]) -> None:
        """Set the `.grad` of each parameter that some rank has used."""
        use_counts = self.usage.tolist()
        for layer, mean in zip(self.tables.layers, table_means, strict=True):
            if use_counts[layer]:
                self.parameters[layer].grad = mean.to(self.parameters[layer].dtype)

        for layer, view in self.views.items():
            parameter = self.parameters[layer]
            if not use_counts[layer]:
                continue
            if use_counts[layer] % SPARSE == 0:  # on every rank that has used it
                parameter.grad = nonzero_rows(view).to(parameter.dtype)
            elif not self.gradient_as_bucket_view:
                if parameter.grad is None or parameter.grad.is_sparse:
                    parameter.grad = torch.empty_like(parameter)
                parameter.grad.copy_(view)
            elif not can_alias(parameter, view):
                parameter.grad = torch.empty_like(parameter).copy_(view)
            elif parameter.grad is None or parameter.grad.is_sparse:
                parameter.grad = view.detach()


def _write(gradient: Tensor | None, view: Tensor) -> None:
    """Overwrite `view` with a dense, sparse or missing `gradient`."""
    if gradient is None:
        view.zero_()
    elif gradient.is_sparse:
        view.zero_().add_(gradient)
    else:
        view.copy_(gradient)
