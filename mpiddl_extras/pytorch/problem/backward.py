"""Overlap communication with the backward pass, using autograd hooks.

Parameters are views of a worker's flat vector x, and gradients are views of its g. The backward
pass runs in a separate thread, where a hook queues each layer whose gradient is final. PyTorch
releases the GIL, so the training loop can send these layers meanwhile. Only the thread of the
training loop calls MPI.

Layers are yielded last to first regardless of the autograd graph, so all ranks communicate in the
same order. A shared parameter is one layer, final once all its uses have been accumulated. An
unused parameter has gradient 0.

The training loop may overwrite a layer and its gradient as soon as it is yielded. So the backward
pass finishes first if it could still use them: under reentrant checkpointing, which accumulates a
gradient several times, with the user's gradient hooks, or if it reads a detached parameter.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Executor, Future, wait
from contextlib import nullcontext
from functools import partial
from queue import SimpleQueue
from typing import Any
from weakref import proxy
from zlib import crc32

import numpy as np
import torch

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl_extras.pytorch import internals
from mpiddl_extras.pytorch.problem.cloning import FrozenTensors, clone, combine
from mpiddl_extras.pytorch.problem.graph import is_reentrant, nodes_of, reads_detached

# A write through `.data` leaves no trace but the values. Checksums detect it: in every step for
# models up to CHECKSUM_ALWAYS_BYTES, and otherwise in the first steps and then at intervals.
CHECKSUM_ALWAYS_BYTES = 2**18
CHECKSUM_INTERVAL = 64


def trainable_parameters(module: Any) -> dict[str, Any]:
    """Return the trainable parameters of `module` by name; shared parameters appear once."""
    return {name: one for name, one in module.named_parameters() if one.requires_grad}


def all_trainable(module: Any, loss: Any) -> dict[str, Any]:
    """Return the trainable parameters of `module`, followed by those of `loss`, by name."""
    named: dict[str, Any] = {}
    for path, parameter in trainable_parameters(combine(module, loss)).items():
        name = path.removeprefix("module.")
        while name in named:  # the module has a submodule named loss
            name = f"loss.{name}"
        named[name] = parameter
    return named


def differentiate(loss: Any) -> None:
    """Run the backward pass outside of autocast, as PyTorch recommends."""
    with torch.autocast("cpu", enabled=False) if internals.autocast_enabled() else nullcontext():
        loss.backward()


class ModuleCopy:
    """A copy of `module` that is backed by flat vectors and reports when gradients are ready.

    `loss` is copied with it. Call `bind` before using either.
    """

    def __init__(self, module: Any, loss: Any = None, frozen: FrozenTensors | None = None) -> None:
        self.module, self.loss = clone(module, loss, frozen)
        self.combined = combine(self.module, self.loss)
        named = all_trainable(self.module, self.loss)
        self.names = [*named]
        self.layers = [*named.values()]
        self.steps = 0

        self._original = combine(module, loss)
        self._layer_ids = {*map(id, self.layers)}
        self._other_leaves: dict[int, Any] = {}  # of the previous graph
        self._graph_sizes: set[int] = set()
        hook_owners = (*self.layers, *self.combined.modules())
        self._can_overlap = not internals.has_backward_hooks(hook_owners)

        self._x: Array = None
        self._g: Array = None
        self._checksums: list[object] | None = None
        self._saw_write = False  # whether an in-place operation on a parameter was seen

        self._has_hooks = False
        self._ready_layers: SimpleQueue[int | Future[None]] = SimpleQueue()
        self._running_passes: list[Future[None]] = []

    def bind(self, x: Array, g: Array) -> None:
        """Make the parameters views of `x` (d,) and the gradients views of `g` (d,); zero `g`."""
        g[...] = 0  # autograd accumulates into existing gradients
        if x is not self._x or g is not self._g:
            self._x = x
            self._g = g
            self._values = self.views(x)
            self._gradients = self.views(g)
            views = zip(self.layers, self._values, self._gradients, strict=True)
            for parameter, value, gradient in views:
                parameter.data = value
                parameter.grad = gradient
            self._bytes = [one.numpy().reshape(-1).view(np.uint8).data for one in self._values]
            self._versions = self._current_versions()

        checksum_due = (
            self._saw_write
            or x.nbytes <= CHECKSUM_ALWAYS_BYTES
            or self.steps < 3
            or self.steps % CHECKSUM_INTERVAL == 0
        )
        self._checksums = self._current_checksums() if checksum_due else None
        self.steps += 1

    def views(self, vector: Array) -> list[Any]:
        """Return the layers of `vector` (d,) as tensors that share its memory."""
        parts = torch.from_numpy(vector).split([one.numel() for one in self.layers])
        return [part.view_as(one) for part, one in zip(parts, self.layers, strict=True)]

    def release(self) -> None:
        """Free the parameters and gradients now, even if the module has reference cycles."""
        for parameter in self.layers:
            parameter.grad, parameter.data = None, parameter.new_empty(0)

    def _current_versions(self) -> list[tuple[int, int]]:
        return [(internals.tensor_version(one), one.data_ptr()) for one in self.layers]

    def _current_checksums(self) -> list[object]:
        # for a small model, a copy is faster than a CRC
        return [*map(bytes if self._x.nbytes <= CHECKSUM_ALWAYS_BYTES else crc32, self._bytes)]

    def _check_unchanged(self) -> None:
        changed = []
        if self._current_versions() != self._versions:
            for name, one, value in zip(self.names, self.layers, self._values, strict=True):
                if one.data_ptr() != value.data_ptr() and not torch.equal(one, value):
                    changed.append(name)
                one.data = value
            self._saw_write = True
            self._versions = self._current_versions()

        if self._checksums is not None:
            sums = zip(self.names, self._checksums, self._current_checksums(), strict=True)
            changed += [name for name, before, after in sums if before != after]

        if changed:
            raise ConfigurationError(
                f"the module or a hook modifies the parameter {changed[0]} in place, which other "
                "workers would not see: compute the constrained value from the parameter, as "
                "torch.nn.utils.parametrize does, and run any data-dependent initialization first"
            )

    def check_graph(self, loss: Any, inputs: Iterable[Any]) -> None:
        """Check that `loss` depends on no other trainable tensor; decide whether to overlap."""
        nodes = nodes_of(loss, inputs)
        leaves = (one.variable for one in nodes if type(one) is internals.AccumulateGrad)
        others = {id(leaf): leaf for leaf in leaves if id(leaf) not in self._layer_ids}
        for key, leaf in others.items():
            if isinstance(leaf, torch.nn.Parameter) or key in self._other_leaves:
                raise self._untrained_error(leaf)
        self._other_leaves = others
        if self._can_overlap:
            new_graph = len(nodes) not in self._graph_sizes
            self._graph_sizes.add(len(nodes))
            reentrant = any(map(is_reentrant, {*map(type, nodes)}))
            self._can_overlap = not (reentrant or (new_graph and reads_detached(nodes, self._x)))

    def _untrained_error(self, leaf: Any) -> ConfigurationError:
        for name, parameter in self._original.named_parameters():
            if parameter is leaf:
                return ConfigurationError(
                    f"the loss depends on the original parameter {name}, but workers train copies: "
                    "refer to the module through an attribute of self, not a global variable"
                )
        return ConfigurationError(
            f"the loss depends on a tensor of shape {tuple(leaf.shape)} that requires a gradient "
            "but was not a trainable parameter of the module or the loss at the start: register it "
            "as an nn.Parameter of either to train it, or call requires_grad_(False) on it"
        )

    def _mark_ready(self, layer: int, _: Any) -> None:
        self._ready_layers.put(layer)

    def collect_gradients(self) -> None:
        """Move any gradient that a hook or `zero_grad` replaced back into g."""
        for parameter, gradient in zip(self.layers, self._gradients, strict=True):
            if (current := parameter.grad) is not gradient:
                gradient[...] = 0 if current is None else current.detach().to_dense()
                parameter.grad = gradient

    def wait(self) -> None:
        """Block until no backward pass of this copy is running."""
        if self._running_passes:
            wait([self._running_passes.pop()])

    def backward(
        self, loss: Any, thread: Executor | None, done: Callable[[], object] = lambda: None
    ) -> Generator[int]:
        """Differentiate `loss`, in `thread` if any; yield each layer when its gradient is final.

        `done` is called as soon as the backward pass ends.
        """

        def run() -> None:
            try:
                differentiate(loss)
            finally:
                done()

        if thread is None or not self._can_overlap:
            self._ready_layers = SimpleQueue()
            run()
            self.collect_gradients()
            self._check_unchanged()
            yield from reversed(range(len(self.layers)))
            return
        self.collect_gradients()
        self._check_unchanged()
        if not self._has_hooks:
            self._has_hooks = True
            for layer, one in enumerate(self.layers):
                hook = partial(ModuleCopy._mark_ready, proxy(self), layer)
                one.register_post_accumulate_grad_hook(hook)
        self._ready_layers = SimpleQueue()
        self._running_passes = [thread.submit(run)]
        self._running_passes[0].add_done_callback(self._ready_layers.put)
        try:
            yield from self._final_layers()
        finally:
            self.wait()

    def _final_layers(self) -> Iterator[int]:
        """Yield the layers, last to first, as hooks report them; layer 0 once the pass is over."""
        layer = len(self.layers) - 1
        final = set[int]()
        while isinstance(event := self._ready_layers.get(), int):
            if event in final:
                raise ConfigurationError(
                    f"the gradient of {self.names[event]} was accumulated twice in one backward "
                    "pass, as under reentrant checkpointing: pass overlap=False to TorchProblem"
                )

            final.add(event)
            while layer and layer in final:
                yield layer
                layer -= 1

        event.result()  # raises the error of the backward pass, if any
        yield from range(layer, -1, -1)
