"""Train PyTorch modules with any variant. The code is in mpiddl_extras/pytorch."""

import sys
from typing import TYPE_CHECKING, Any

from mpiddl.system import extras

extras.require()

import mpiddl_extras.pytorch
from mpiddl_extras.pytorch import DistributedOptimizer, init_process_group

if TYPE_CHECKING:
    from mpiddl_extras.pytorch import RuleOptimizer, TorchProblem
else:  # hidden, so that type checkers report misspelled names

    def __getattr__(name: str) -> Any:
        if name == "_before_forward":
            return mpiddl_extras.pytorch.rule_optimizer.optimizer._before_forward
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(mpiddl_extras.pytorch, name)

    def __dir__() -> list[str]:
        return __all__


__all__ = ["DistributedOptimizer", "RuleOptimizer", "TorchProblem", "init_process_group"]

# A model that `torch.save` pickled whole under `RuleOptimizer`, from 0.8.0 to 0.19.0, names its
# hook `_before_forward` in one of these modules.
for _module in "rule_optimizer", "rule_optimizer.optimizer":
    sys.modules[f"{__name__}.{_module}"] = sys.modules[__name__]
