"""Average `.grad` during the backward pass, as DistributedDataParallel does.

Idea    A hook moves each finished gradient into the flat vector, and `.grad` becomes a view of it.
        Layers are handed to the training core from last to first on every rank, so a bucket starts
        as soon as it and the later ones are complete. At the end of the pass, unused parameters
        contribute zeros; those that no rank used keep their `.grad`, usually None.
Cost    one vector (d,); per pass, one uncounted all-reduce of an integer per parameter
"""

from __future__ import annotations

import warnings
import weakref
from typing import Any

import numpy as np
import torch

from mpiddl.arrays import finite
from mpiddl.comm.collectives import collective
from mpiddl.comm.engine import Task
from mpiddl.compression.direct import Direct
from mpiddl.core import Core
from mpiddl.errors import ConfigurationError
from mpiddl.pytorch.flat import FlatParameters, can_alias
from mpiddl.pytorch.internals import version

USED = 3  # tag on the uncounted communicator
DENSE, SPARSE = 1, 1 << 32  # what a rank adds to a parameter's entry of `used`


class Reducer:
    """Feeds the gradients of `flat` to `core`, whose outer optimizer writes the mean into g."""

    def __init__(self, flat: FlatParameters, core: Core) -> None:
        self.parameters, self.core, self.comm = flat.parameters, core, core.comm.uncounted()
        self.views = flat.views(core.replica.g)
        self.counts = np.zeros(len(self.views) + 1, np.int64)  # `used`, then the step
        self.used = self.counts[:-1]  # since the last reduction
        self.done: set[int] = set()  # the layers whose gradient this pass has finished
        self.next = len(self.views) - 1  # the next layer for the core
        auto = getattr(core.variant.architecture, "collective", "") == "auto"
        self.allreduce = collective("auto" if auto else "recursive_doubling")
        self.compresses = str(core.variant.channel) != "identity"
        self.means: dict[int, tuple[Any, int]] = {}  # by layer: the last `.grad`, and its version
        for bucket in core.buckets:
            bucket.checks_finite = self.compresses  # a plain sum propagates an overflow by itself

    def accumulated(self, layer: int) -> None:
        """Note that `layer` has a local gradient."""
        self.used[layer] = SPARSE if self.parameters[layer].grad.is_sparse else DENSE

    def check_accumulation(self, layer: int) -> None:
        """Warn or raise if autograd has added to a mean, which would pass the channel again."""
        gradient, (mean, before) = self.parameters[layer].grad, self.means.pop(layer, (None, 0))
        if mean is None or mean() is not gradient or version(gradient) != before + 1:
            return
        self.means.clear()
        channel = self.core.variant.channel
        cause = f"backward() added to an averaged gradient, which {channel} would process again"
        remedy = "run all but the last backward() of a step under no_sync(), and call zero_grad()"
        if not isinstance(channel, Direct) and not getattr(channel, "on_gradients", False):
            raise ConfigurationError(f"{cause}, corrupting its state: {remedy}")
        warnings.warn(f"{cause}, with more traffic and error: {remedy}", stacklevel=1)

    def ready(self, layer: int) -> None:
        """Take the gradient of `layer`, and start the buckets that are complete."""
        core = self.core
        if layer > self.next and any(
            one.pushed == core.clock for one in core.buckets.touching(layer)
        ):
            raise ConfigurationError(
                f"parameter {core.layout.names[layer]} got a second gradient in one backward pass, "
                "after its bucket was sent: use checkpoint(..., use_reentrant=False)"
            )
        self._take(layer)
        self.done.add(layer)
        while self.next in self.done:
            core.ready(self.next)
            self.next -= 1
        core.engine.poll()

    def _take(self, layer: int) -> None:
        parameter, view = self.parameters[layer], self.views[layer]
        gradient = parameter.grad
        if gradient is None:
            view.zero_()
        elif gradient.requires_grad:
            raise ConfigurationError(
                "backward(create_graph=True) cannot be averaged: use torch.autograd.grad for the "
                "inner derivative"
            )
        elif gradient.is_sparse:
            view.zero_().add_(gradient)
        elif gradient.data_ptr() != view.data_ptr():
            view.copy_(gradient)
            if can_alias(parameter, view):
                parameter.grad = view.detach()

    def finish(self, step: int) -> Task[None]:
        """Send the remaining buckets, wait for all means and assign them to `.grad`."""
        core = self.core
        for layer in range(self.next, -1, -1):
            if layer not in self.done:
                self._take(layer)
            core.ready(layer)
        self.counts[-1] = step
        counted = core.engine.start(self.allreduce(self.comm, self.counts, USED), "used parameters")
        yield from core.finish_step()
        yield counted
        if self.counts[-1] != step * self.comm.size:
            raise ConfigurationError(
                f"a backward pass in step {step} of rank {self.comm.rank} was averaged with one of "
                "another step: call backward() and step() equally often on all ranks, or use "
                "no_sync() or torch.autograd.grad for a pass on one rank"
            )
        for parameter, view, used in zip(
            self.parameters, self.views, self.used.tolist(), strict=True
        ):
            if used and not used % SPARSE:
                parameter.grad = view.to(parameter.dtype).to_sparse(1)
            elif used and not can_alias(parameter, view):
                parameter.grad = torch.empty_like(parameter).copy_(view)
            elif used and (parameter.grad is None or parameter.grad.is_sparse):
                parameter.grad = view.detach()
        for layer, parameter in enumerate(self.parameters if self.compresses else ()):
            if parameter.grad is not None:
                self.means[layer] = weakref.ref(parameter.grad), version(parameter.grad)
        self._recover_from_overflow()
        self.used[...], self.next = 0, len(self.views) - 1
        self.done.clear()

    def _recover_from_overflow(self) -> None:
        """Reset the compressor of each bucket with a non-finite mean, which a GradScaler skips."""
        core = self.core
        core.finite = True
        if self.compresses:
            for bucket in core.buckets:
                if not finite(bucket.g):
                    core.open(bucket)
