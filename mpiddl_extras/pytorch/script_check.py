"""Warn once if a script's settings do not act as in the algorithm that it has named.

The optimizer's options are known at the start (recipe.py). Two more settings show only in training:

    a schedule   is lost on an outer optimizer that normalizes the updates
    clipping     acts on the decompressed mean, which a residual or noise makes too long
"""

from collections.abc import Sequence
from math import inf, isclose

import torch
from torch import Tensor

from mpiddl.system.traits import ChannelTraits
from mpiddl_extras.pytorch.algorithm import Algorithm
from mpiddl_extras.pytorch.recipe import EXCHANGE_UPDATES, ParameterGroup, initial_rate

NORM_ORDERS = (2, inf)  # what clip_grad_norm_ and clip_grad_value_ limit
ROUNDING = 1e-4  # the relative difference of two norms that were clipped to the same threshold
CLIPPED_STEPS = 4  # fewer might end at the same norm by chance
# A norm costs a pass over the gradient, so it is taken in the first steps and then at intervals.
FIRST_STEPS = 32
INTERVAL = 16
NEARLY_EXACT = 0.98  # the delta of int8; such a compressor leaves next to no residual
MAX_INFLATION = 2  # of the norm by noise; clipping shortens the steps by the same factor


class ClippingDetector:
    """Recognizes clipping: gradients of different norms all shrink to the same, largest norm.

    Norms of 3, 0.5, 2 become 1, 0.5, 1. Unscaling or a mask leaves different norms different.
    """

    def __init__(self) -> None:
        self._largest = 0.0
        self._factors: set[str] = set()  # by which norms shrank to the largest, to two digits

    def add(self, before: float, after: float) -> bool:
        """Note a gradient's norm before and after the script had it; return whether it clips."""
        if (1 + ROUNDING) * self._largest < after < inf:
            self._largest = after
            self._factors.clear()
        if 0 < after < before and isclose(after, self._largest, rel_tol=ROUNDING):
            self._factors.add(f"{before / after:.2g}")
        return len(self._factors) >= CLIPPED_STEPS


class ScriptCheck:
    """Compares a script with `algorithm`, on rank 0 and until the first warning."""

    def __init__(self, algorithm: Algorithm, parameters: list[Tensor], rank: int) -> None:
        self._algorithm = algorithm
        self._parameters = parameters
        recipe = algorithm.recipe

        self._schedule_warning = recipe.schedule_warning() if recipe else ""
        self._first_rates: list[float] = []

        # A variant string names no paper, and promises only what DDP's hooks do.
        compresses_gradients = algorithm.averages_gradients and algorithm.compresses
        self._watches_clipping = recipe is not None and compresses_gradients
        self._detectors = {order: ClippingDetector() for order in NORM_ORDERS}
        self._mean_norms: dict[float, float] = {}  # of the current step, by order
        self._sum_of_mean_norms = 0.0
        self._sum_of_own_norms = 0.0

        self.is_watching = rank == 0 and bool(self._schedule_warning or self._watches_clipping)

    def at_start(self, groups: Sequence[ParameterGroup]) -> str:
        """Return the warning about the options of the optimizers' parameter `groups`, or ""."""
        warning = self._algorithm.warning(groups)
        self.is_watching &= not warning
        return warning

    def after_mean(self, step: int, own_norm: float, loss_scale: float) -> None:
        """Measure the mean gradient before the script gets it; this worker's had `own_norm`."""
        is_due = step < FIRST_STEPS or step % INTERVAL == 0
        if self.is_watching and self._watches_clipping and is_due:
            self._mean_norms = {order: self._norm(order) / loss_scale for order in NORM_ORDERS}
            self._sum_of_mean_norms += self._mean_norms[2]
            self._sum_of_own_norms += own_norm

    def after_step(self, groups: Sequence[ParameterGroup]) -> str:
        """Return the warning about this step, or ""; call it only while `is_watching`."""
        warning = ""
        if self._rates_changed(groups):
            warning = self._schedule_warning
        if self._clips() and (harm := self._harm_of_clipping()):
            warning = (
                f"the script's clipping acts after {self._algorithm.variant.channel}, so {harm}: "
                f"to clip each worker's own gradient, {EXCHANGE_UPDATES}"
            )
        self.is_watching = not warning
        return warning

    def _rates_changed(self, groups: Sequence[ParameterGroup]) -> bool:
        self._first_rates = self._first_rates or [initial_rate(group) for group in groups]
        pairs = zip(groups, self._first_rates, strict=False)  # groups may be added
        return any(float(group.get("lr") or 0) != first for group, first in pairs)

    def _clips(self) -> bool:
        norms = self._mean_norms
        self._mean_norms = {}
        return any(self._detectors[order].add(norms[order], self._norm(order)) for order in norms)

    def _harm_of_clipping(self) -> str:
        if self._accumulates():
            return "it cuts off what has accumulated over many steps"
        if self._sum_of_mean_norms > MAX_INFLATION * self._sum_of_own_norms:
            return "it responds to the compressor's noise, and shortens the steps too much"
        return ""

    def _accumulates(self) -> bool:
        """Return whether a message holds much of earlier gradients."""
        channel = self._algorithm.variant.channel
        momentum = ChannelTraits(channel).momentum
        if not channel.has_residual or momentum:
            return channel.has_residual
        entries = sum(parameter.numel() for parameter in self._parameters)
        return channel.compressor.error_bound(entries).delta < NEARLY_EXACT

    def _norm(self, order: float) -> float:
        norms = [
            torch.linalg.vector_norm(gradient, order)
            for gradient in (parameter.grad for parameter in self._parameters)
            if gradient is not None and not gradient.is_sparse and gradient.numel()
        ]
        return float(torch.linalg.vector_norm(torch.stack(norms), order)) if norms else 0.0
