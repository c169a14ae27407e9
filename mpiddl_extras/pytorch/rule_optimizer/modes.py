"""Separate modes of PyTorch for a rule and for the loop.

PyTorch keeps `no_grad`, `inference_mode` and `autocast` for each thread. A rule runs in the loop's
thread, and either may be inside such a block when the other takes its turn.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import torch

from mpiddl_extras.pytorch.internals import InferenceMode
from mpiddl_extras.rules.runtime.execution import Header
from mpiddl_extras.rules.runtime.suspending import SuspendingWorker


class Mode(NamedTuple):
    """A setting of this thread, and its value outside all blocks."""

    get: Callable[[], object]
    set: Callable[[Any], object]
    default: object


def _autocast_depth() -> int:
    """Return the number of open autocast blocks. The last to close clears the cache of weights."""
    torch.autocast_increment_nesting()
    return int(torch.autocast_decrement_nesting())


def _set_autocast_depth(depth: int) -> None:
    while _autocast_depth() < depth:
        torch.autocast_increment_nesting()
    while _autocast_depth() > depth:
        torch.autocast_decrement_nesting()


MODES = [
    Mode(torch.is_grad_enabled, torch.set_grad_enabled, True),
    Mode(torch.is_autocast_cache_enabled, torch.set_autocast_cache_enabled, True),
    Mode(_autocast_depth, _set_autocast_depth, 0),
]
for _device, _dtype in ("cpu", torch.bfloat16), ("cuda", torch.float16):
    for _get, _set, _default in (
        (torch.is_autocast_enabled, torch.set_autocast_enabled, False),
        (torch.get_autocast_dtype, torch.set_autocast_dtype, _dtype),
    ):
        MODES.append(Mode(partial(_get, _device), partial(_set, _device), _default))


def _swap_modes(values: tuple[object, ...]) -> tuple[object, ...]:
    """Give MODES these values, and return their former ones."""
    former = tuple([mode.get() for mode in MODES])
    if former != values:
        for mode, value in zip(MODES, values, strict=True):
            mode.set(value)
    return former


class TorchWorker(SuspendingWorker):
    """A worker whose rule starts in PyTorch's default modes, and keeps its own from then on."""

    _modes = tuple(mode.default for mode in MODES)
    _is_inference = False

    def proceed(self) -> list[Header]:
        """Run up to the next gradient or the end of the round."""
        return self._in_own_modes(super().proceed)

    def close(self) -> None:
        """End the rule, which leaves its open blocks."""
        self._in_own_modes(super().close)

    def _in_own_modes[T](self, action: Callable[[], T]) -> T:
        # This mode has no setter. Its block also restores the loop's mode of autograd.
        with InferenceMode(self._is_inference):
            of_loop = _swap_modes(self._modes)
            try:
                return action()
            finally:
                self._is_inference = torch.is_inference_mode_enabled()
                self._modes = _swap_modes(of_loop)
