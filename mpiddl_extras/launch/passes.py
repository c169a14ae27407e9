"""Count a model's forward and backward passes, and tell whether one is still open.

A training pass is *open* from the start of its forward pass to the end of its backward pass, or
until its autograd graph is freed. An exchange must not change the weights during that time.
"""

from collections.abc import Callable
from weakref import WeakSet

from mpiddl_extras.launch.places import call_site
from mpiddl_extras.launch.skipped_steps import SkippedSteps
from mpiddl_extras.pytorch import internals

ANY_SITE = 0  # stands for the place of a pass where no step can be skipped alone


class _Graph:
    """A hook on the outputs of one forward pass, which lives as long as their autograd graph."""

    def __init__(self, on_backward: Callable[[_Graph], None]) -> None:
        self.on_backward = on_backward

    def __call__(self, gradients: object) -> None:
        self.on_backward(self)


class Passes:
    """The passes through one model. It reports their gradients and steps to `skipped`."""

    def __init__(self, skipped: SkippedSteps) -> None:
        self.expected = 0  # forward passes whose gradient DDP would average
        self.synced = 0  # those that have had a backward pass
        self.trained_layers: set[int] = set()  # those that have had a gradient
        self.is_reached = False  # by the current backward pass

        self._skipped = skipped
        self._in_forward = False  # or after one whose outputs are hidden in another object
        self._open_graphs: WeakSet[_Graph] = WeakSet()
        self._expected_site: int | None = None  # where the script began the expected pass

    @property
    def is_open(self) -> bool:
        """Whether a forward pass awaits its backward pass, so that the weights must stay."""
        return self._in_forward or bool(self._open_graphs) or internals.in_backward()

    def before_forward(self) -> None:
        """Note the beginning of a training pass."""
        self._in_forward = True

    def after_forward(self, output: object) -> None:
        """Follow the graph of a training pass until its backward pass, or until it is freed."""
        if not self._in_forward:
            return

        graph = _Graph(self._before_backward)
        self._open_graphs.add(graph)
        for tensor in internals.tensors_in(output):
            self._in_forward = False
            if tensor.grad_fn is not None:
                tensor.grad_fn.register_prehook(graph)

    def expect_backward(self, needs_site: bool) -> None:
        """Note a pass whose gradient DDP would average."""
        self.expected += 1
        self._expected_site = call_site() if needs_site else ANY_SITE

    def _before_backward(self, graph: _Graph) -> None:
        self._open_graphs.discard(graph)
        self._skipped.note_discard()

    def on_gradient(self, layer: int) -> None:
        """Note that a backward pass has reached `layer`."""
        self.trained_layers.add(layer)
        self.is_reached = True
        self._in_forward = False

        if self._expected_site is not None:  # this is the first gradient of the expected pass
            self.synced += 1
            self._skipped.await_step(self._expected_site, layer)
            self._expected_site = None

    def on_step(self) -> None:
        """Note that an optimizer takes the gradient, which closes all passes."""
        self._skipped.on_step()
        self._in_forward = False
        self._open_graphs.clear()
