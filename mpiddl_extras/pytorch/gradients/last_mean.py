"""What the script has done with the last averaged gradient, by the time of the next one.

A compressor's memory assumes that each mean is stepped on once. But the script may drop a mean,
which includes copying it away, or let the next backward pass add to it. A write that leaves
the sum of each layer exactly as it was, such as clipping below its threshold, is no drop.

So a mean is *dropped* if the next backward pass finds it removed or changed, and no optimizer has
stepped in between.
"""

from collections.abc import Iterable
from enum import Enum, auto
from functools import partial
from weakref import ref

from torch import Tensor
from torch.utils.hooks import RemovableHandle, unserializable_hook

from mpiddl_extras.pytorch.internals import tensor_version


class Fate(Enum):
    """The state of a layer's mean when a new gradient arrives."""

    KEPT = auto()
    REWRITTEN = auto()  # written to, but with the same sum
    REPLACED = auto()  # removed or changed
    ZERO = auto()  # it was zero, or was zeroed in a way that leaves its version


class LastMean:
    """The last mean in the `.grad` of these `parameters`, by layer."""

    def __init__(self, parameters: list[Tensor]) -> None:
        self._parameters = parameters
        self._means: dict[int, tuple[ref[Tensor], int, Tensor]] = {}  # `.grad`, version and sum
        self._arriving: dict[int, Fate] = {}  # `torch.autograd.grad` adds nothing after all
        self._fates: set[Fate] = set()
        self._must_be_stepped = False
        self._missed_step = False

    def hooks(self) -> list[RemovableHandle]:
        """Register and return the hooks that see `.grad` before a gradient is added to it."""
        return [
            parameter.register_hook(unserializable_hook(partial(self._before_accumulation, layer)))
            for layer, parameter in enumerate(self._parameters)
        ]

    def record(self, layers: Iterable[int], must_be_stepped: bool) -> None:
        """Note a new mean; unless it `must_be_stepped`, it has left nothing in a memory."""
        self._must_be_stepped = must_be_stepped
        self._missed_step = False
        self._fates.clear()
        self._arriving.clear()
        self._means = {
            layer: (ref(gradient), tensor_version(gradient), gradient.sum())
            for layer in layers
            if (gradient := self._parameters[layer].grad) is not None
        }

    def end_step(self) -> None:
        """Note that an optimizer has taken the mean."""
        self._must_be_stepped = False

    def _before_accumulation(self, layer: int, incoming: Tensor) -> None:
        if layer not in self._means:
            return
        mean, version, total = self._means[layer]
        gradient = self._parameters[layer].grad
        self._arriving[layer] = Fate.REPLACED
        if gradient is None:
            return

        is_untouched = gradient is mean() and tensor_version(gradient) == version
        if is_untouched or (self._must_be_stepped and gradient.sum() == total):
            fate = Fate.KEPT if is_untouched else Fate.REWRITTEN
            self._arriving[layer] = fate if gradient.any() else Fate.ZERO

    def after_accumulation(self, layer: int, in_closure: bool) -> None:
        """Note a new gradient in `layer`. A closure's passes all belong to the running step."""
        if self._means.pop(layer, None) and layer in self._arriving:
            self._fates.add(self._arriving[layer])
            self._missed_step |= self._must_be_stepped and not in_closure

    @property
    def was_added_to(self) -> bool:
        """Whether a later pass has added to the mean of some layer."""
        return self.was_kept or Fate.REWRITTEN in self._fates

    @property
    def was_kept(self) -> bool:
        """Whether a later pass has added to a mean that the script has not written to."""
        return Fate.KEPT in self._fates

    @property
    def was_dropped(self) -> bool:
        """Whether the mean of some layer has gone without a step."""
        return self._missed_step and (Fate.REPLACED in self._fates or not self.was_added_to)
