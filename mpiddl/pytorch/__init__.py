"""Train PyTorch modules, in your own loop or as a problem for `mpiddl.run`.

    opt = DistributedOptimizer(model, torch.optim.AdamW(model.parameters()), "bsp / allreduce:auto")
    problem = TorchProblem(module, loss, loader, workers=4)

Reading order: optimizer.py, reducer.py and flat.py; problem.py and backward.py.
"""

from __future__ import annotations

from mpiddl.errors import ConfigurationError

try:
    import torch as _torch  # noqa: F401 - here, so that a missing PyTorch is reported once
except ImportError as error:
    raise ConfigurationError(
        f"mpiddl.pytorch requires PyTorch, which failed to import ({error}): pip install torch"
    ) from error

from mpiddl.pytorch.optimizer import DistributedOptimizer
from mpiddl.pytorch.problem import TorchProblem

__all__ = ["DistributedOptimizer", "TorchProblem"]
