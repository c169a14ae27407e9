"""Read an optimizer's learning rates, and resume with other ones than a checkpoint started with.

`load_state_dict` restores the saved rates, as a schedule needs, and so would ignore a new one. If
the optimizer was constructed with another rate, the saved rates are scaled by the same factor.
"""

from collections.abc import Sequence
from typing import Any, SupportsFloat

from torch.optim import Adam, AdamW, Optimizer

from mpiddl_extras.pytorch.ownership import parameters_of
from mpiddl_extras.pytorch.recipe import initial_rate

GROUP_LR_KEYS = ("lr", "initial_lr", "max_lr", "min_lr")
SCHEDULER_LR_KEYS = ("base_lrs", "_last_lr", "max_lrs")  # lists with one rate per group


def initial_rates(optimizer: Optimizer) -> list[float]:
    """Return the learning rate of each parameter group before any schedule; 0 if it has none."""
    return [initial_rate(group) for group in optimizer.param_groups]


def total_rate(optimizer: Optimizer) -> float:
    """Return the sum of the groups' current learning rates, by which workers compare them."""
    rates = (group.get("lr") for group in optimizer.param_groups)
    return sum(float(rate) for rate in rates if isinstance(rate, SupportsFloat))


def rate_notice(optimizers: list[Optimizer], workers: int) -> str:
    """Return the advice for `optimizers` whose models are plainly averaged, or ""."""
    if workers == 1 or not any(isinstance(optimizer, Adam | AdamW) for optimizer in optimizers):
        return ""
    return (
        "each worker's Adam divides its steps by the noise of its own gradients, so local steps "
        f"may need up to sqrt({workers}) = {workers**0.5:.1f} times the learning rate of DDP. The "
        "rate has not been changed"
    )


def rescale(
    optimizer: dict[str, Any], extra: Any, before: Sequence[float], now: Sequence[float]
) -> None:
    """Scale the rates in the saved `optimizer` and in the saved schedulers within `extra`."""
    groups = optimizer["param_groups"]
    for index, (group, old, new) in enumerate(zip(groups, before, now, strict=False)):
        if old and old != new:
            group.update({key: group[key] / old * new for key in GROUP_LR_KEYS if key in group})
            for rates in _scheduler_rates(extra):
                if len(rates) == len(groups):
                    rates[index] = rates[index] / old * new


def _scheduler_rates(value: Any) -> list[list[Any]]:
    """Return the lists of rates of all schedulers in the nested containers `value`."""
    if isinstance(value, dict):
        own = [value[key] for key in SCHEDULER_LR_KEYS if key in value]
        return own + _scheduler_rates(list(value.values()))
    nested = value if isinstance(value, list | tuple) else ()
    return [rates for item in nested for rates in _scheduler_rates(item)]


def only_creates_state(optimizer: Optimizer) -> bool:
    """Return whether all rates and gradients are zero, as in torch.distributed.checkpoint's step.

    That step makes an optimizer allocate its state, and is no part of training.
    """
    if not all(group.get("lr") == 0 for group in optimizer.param_groups):
        return False
    gradients = [
        parameter.grad for parameter in parameters_of(optimizer) if parameter.requires_grad
    ]
    return all(gradient is not None and not gradient.to_dense().any() for gradient in gradients)
