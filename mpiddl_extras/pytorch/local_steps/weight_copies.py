"""Find copies of the weights in an optimizer's state, which would undo each exchange of updates.

A copy that equals the weights, such as a master copy, can be set to them after an exchange. One
that runs ahead of them, as in schedule-free optimizers, cannot. One that stays behind them, such as
a moving average or the initial point, does no harm.
Copies are sought in `optimizer.state` in the first 32 steps, in a sample of one parameter of each
group. One from which the optimizer computes the weights without changing it is not found.
The optimizers of torch.optim keep none, and are not searched.
"""

import torch
from torch import Tensor
from torch.optim import Optimizer

from mpiddl_extras.pytorch.ownership import parameters_of, states_like

CHECKED_STEPS = 32
MIN_SAMPLE = 8  # entries
MAX_SAMPLE = 4096  # entries
MAX_DISTANCE = 0.5  # of a copy from the weights, relative to their spread
MAX_AHEAD = 0.25  # the fraction of a copy's entries that may be ahead of the weights


def _sample(tensor: Tensor) -> Tensor:
    return tensor.detach().flatten()[:MAX_SAMPLE].to("cpu", torch.float64, copy=True)


class WeightCopies:
    """Watches the state that an optimizer keeps for `parameter`, for copies of its weights."""

    def __init__(self, parameter: Tensor) -> None:
        self.parameter = parameter
        self.steps = 0
        self.is_copy: dict[str, bool] = {}  # by key of the state, when it first appears
        self.equal_keys: set[str] = set()
        self.leading_keys: set[str] = set()
        self.old_weights: Tensor | None = None
        self.old_copies: dict[str, Tensor] = {}

    def before_step(self, optimizer: Optimizer) -> None:
        """Sample the weights and the state, unless the check is over."""
        self.steps += 1
        if self.steps <= CHECKED_STEPS or self.equal_keys:
            self.old_weights = _sample(self.parameter)
            states = states_like(self.parameter, optimizer).items()
            self.old_copies = {key: _sample(tensor) for key, tensor in states}

    def after_step(self, optimizer: Optimizer) -> None:
        """Note which copies equal the weights, and which have been ahead of them."""
        parameter = self.parameter
        old_weights = self.old_weights
        self.old_weights = None
        if old_weights is None:
            return

        weights = _sample(parameter)
        for key, tensor in states_like(parameter, optimizer).items():
            copy = _sample(tensor)
            if key not in self.is_copy:
                is_gradient = parameter.grad is not None and _is_near(
                    _sample(parameter.grad.to_dense()), weights
                )
                self.is_copy[key] = _is_near(copy, weights) and not is_gradient
            if not self.is_copy[key]:
                continue

            old_copy = self.old_copies.get(key, old_weights)
            if not torch.equal(copy.to(parameter.dtype), weights.to(parameter.dtype)):
                self.equal_keys.discard(key)
            elif not torch.equal(copy, old_copy):
                self.equal_keys.add(key)

            # An average of the weights would stay within the range of these three.
            lowest, highest = torch.stack([old_copy, old_weights, weights]).aminmax(dim=0)
            rounding = 2 * max(torch.finfo(tensor.dtype).eps, torch.finfo(parameter.dtype).eps)
            is_ahead = (copy - copy.clamp(lowest, highest)).abs() > rounding * copy.abs()
            if is_ahead.double().mean() > MAX_AHEAD:
                self.leading_keys.add(key)


def _is_near(tensor: Tensor, weights: Tensor) -> bool:
    return bool((tensor - weights).norm() < MAX_DISTANCE * (weights - weights.mean()).norm())


def watch_copies(optimizer: Optimizer, managed_ids: set[int]) -> list[WeightCopies]:
    """Return a watcher for the first telling parameter of each group of `optimizer`."""
    if type(optimizer).__module__.startswith("torch.optim."):  # their moments may resemble weights
        return []
    watchers = []
    for group in optimizer.param_groups:
        for parameter in group["params"]:
            is_managed = id(parameter) in managed_ids and parameter.numel() >= MIN_SAMPLE
            if is_managed and _sample(parameter).std() > 0:
                watchers.append(WeightCopies(parameter))
                break
    return watchers


def update_copies(optimizer: Optimizer, keys: set[str]) -> None:
    """Set the copies of the weights under `keys` to the weights, where those have changed."""
    if not keys:
        return
    for parameter in parameters_of(optimizer):
        state = states_like(parameter, optimizer)
        for key in keys & state.keys():
            copy = state[key].data
            weights = parameter.data.to(copy.device)
            copy.copy_(torch.where(copy.to(weights.dtype) == weights, copy, weights))
