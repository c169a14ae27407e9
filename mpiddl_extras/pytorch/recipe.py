"""A recipe under PyTorch: which of its optimizers the script provides, and whether that one fits.

the recipe's optimizers       the script's     the recipe brings
sgd, momentum or adam alone   that one         nothing
INNER>OUTER                   INNER            OUTER
signs, lars or lamb alone     SGD with lr=1    that one, since the updates are then gradients
"""

from collections.abc import Mapping
from typing import Any

from mpiddl.errors import ConfigurationError
from mpiddl.optim import OptimizerConfig
from mpiddl.optim.adam import Adam, AdamW
from mpiddl.optim.lamb import LAMB
from mpiddl.optim.lars import LARS
from mpiddl.optim.momentum import Momentum
from mpiddl.optim.sgd import SGD
from mpiddl.optim.signs import Signs
from mpiddl.recipes import recipes
from mpiddl.variant import Variant

ParameterGroup = Mapping[str, Any]
IN_PYTORCH = (SGD, Momentum, Adam, AdamW)  # the optimizers that torch.optim has too
OTHER_WAYS = "mpiddl.Run with a mpiddl.pytorch.TorchProblem, or mpiddl.Trainer"
EXCHANGE_UPDATES = "pass --outer sgd:1 to launch, or outer='sgd:1' to DistributedOptimizer"


def momentum_of(group: ParameterGroup) -> float:
    """Return the momentum factor of a group of a PyTorch optimizer: SGD's, or Adam's beta1."""
    betas = group.get("betas") or [0]
    return float(group.get("momentum") or betas[0] or 0)


def initial_rate(group: ParameterGroup) -> float:
    """Return the learning rate of a group before any schedule; 0 if it has none."""
    return float(group.get("initial_lr", group.get("lr")) or 0)


class TorchRecipe:
    """The recipe `text`, whose optimizers are the script's `expected` one, and `outer` or None.

    Unless it `keeps_outer`, the user has replaced `outer`.
    """

    def __init__(self, text: str, keeps_outer: bool = True) -> None:
        self.text = text
        self.name = text.partition(":")[0]
        self.variant: Variant = recipes.parse(text)

        inner = self.variant.optimizers.inner
        outer = self.variant.optimizers.outer
        if inner is None and isinstance(outer, IN_PYTORCH):
            inner = outer
            outer = SGD(1)
        elif inner is None:
            inner = SGD(1)
        if not isinstance(inner, IN_PYTORCH):
            raise ConfigurationError(
                f"{self.name} takes its steps with {inner}, but here the PyTorch optimizer takes "
                f"them: pass 'recipe:{text}' to {OTHER_WAYS}"
            )

        self.expected = inner
        self.outer: OptimizerConfig | None = None if outer == SGD(1) else outer
        # Signs and trust ratios discard the length of the script's step.
        self.sets_step_size = inner.rate == 1 and isinstance(outer, Signs | LARS | LAMB)
        # So does Adam, unless its eps is raised to the size of an update.
        self._adam_step = 0.0
        if keeps_outer and isinstance(outer, Adam) and outer.eps <= Adam.eps:
            self._adam_step = outer.rate_at(0)

    def schedule_warning(self) -> str:
        """Return the warning for a script whose learning rate changes, or "" if that is fine."""
        if self.sets_step_size:
            return (
                f"{self.name} steps with {self.outer}, whatever the script's learning rate "
                "schedule: keep lr=1, and give the schedule to the recipe, as in "
                f"'{self.name}:rate=0.001@cosine:1000'"
            )
        return self._outer_adam_warning() if self._adam_step else ""

    def _outer_adam_warning(self) -> str:
        return (
            f"{self.name} moves each weight by up to about {self._adam_step:g} in a round, "
            "whatever the script's learning rate and its schedule: to keep small updates small, "
            f"use '{self.name}:tau=0.001'"
        )

    def _weight_decay_warning(self, decay: float) -> str:
        remedy = "add the penalty to the loss if that is what you mean"
        if isinstance(self.outer, LARS | LAMB):
            remedy = f"use '{self.name}:decay={decay:g}'"
        return (
            f"{self.name} takes the script's weight decay for a part of the gradient, and "
            f"normalizes it: set weight_decay=0, and {remedy}"
        )

    def misfit(self, group: ParameterGroup) -> str:
        """Return a warning if a `group` of the script's optimizer is not the recipe's, or ""."""
        expected = self.expected
        typed_options = recipes.given_options(self.text)
        is_sgd = "dampening" in group  # also within a wrapper, such as ZeroRedundancyOptimizer
        rate = initial_rate(group)
        decay = group.get("weight_decay")
        momentum = momentum_of(group)

        if self.sets_step_size:
            if is_sgd and rate == 1 and momentum == expected.momentum:
                return self._weight_decay_warning(decay) if decay else ""
            return (
                f"{self.name} steps with {self.outer}, whatever the script's learning rate: use "
                f"torch.optim.SGD with lr=1 and momentum={expected.momentum:g}, and set the step "
                f"size as in '{self.name}:rate=0.001'"
            )

        if 0 < rate * self.variant.sync.period < self._adam_step:  # more than the local steps move
            return self._outer_adam_warning()
        if isinstance(expected, Adam | AdamW) and is_sgd:
            return (
                f"{self.name} takes its steps with Adam, but the script's optimizer is SGD: use "
                "torch.optim.Adam or AdamW"
            )
        if isinstance(expected, Momentum) and momentum != expected.beta:
            if not momentum or "beta" in typed_options:
                return (
                    f"{self.text} takes its momentum from the script's optimizer, which has "
                    f"{momentum:g}: use torch.optim.SGD with momentum={expected.beta}"
                )
        if "rate" in typed_options and rate != expected.rate:
            return (
                f"{self.text} sets the step size {expected.rate}, but the script's learning rate "
                f"of {rate:g} applies: set it in the script, and give the recipe's other options "
                "by name, as in 'fedavg:period=8'"
            )
        return ""
