"""Train PyTorch modules, in your own loop or as a problem for `mpiddl.run`.

    opt = DistributedOptimizer(model, torch.optim.AdamW(model.parameters()), "bsp / allreduce:auto")
    opt = RuleOptimizer(model, "scaffold", lr=0.1)
    problem = TorchProblem(module, loss, loader, workers=4)

The files at this level are `DistributedOptimizer`, and what the folders share. Start with
optimizer.py. It holds the exchange of exchange.py, as `launch` does, which uses the first three:

gradients       averages `.grad` during the backward pass, with or without compression
local_steps     exchanges what the optimizer's steps have changed
saving          puts the training state into PyTorch's state dicts, and resumes from them
rule_optimizer  `RuleOptimizer`, which runs a rule in your own loop
problem         `TorchProblem`, a module for `mpiddl.run`, the simulator and the bench
process_group   `torch.distributed` over MPI

The other files, by subject:

algorithm, recipe, script_check    which variant runs, and whether the script's settings fit it
optimizer_exchange, bypass, probe  the optimizer's exchange; what is sent beside it; what is logged
ownership, flat, tensors           the managed parameters, and their views as flat arrays
residuals, unchanged, loss_scale   what earlier updates leave; untouched entries; `GradScaler`
state, rates, handlers             state dicts as plain data; learning rates; deferred signals
mean_model, conversions, garbage   the workers' mean; casts of a model; memory of earlier trials
internals, versions                PyTorch's private API, and its tested versions
"""

from datetime import timedelta
from typing import TYPE_CHECKING, Any

from mpiddl.errors import ConfigurationError
from mpiddl.system import lazy

try:
    import torch as _torch  # noqa: F401 - here, so that a missing PyTorch is reported once
except ImportError as error:
    raise ConfigurationError(
        f"mpiddl.pytorch requires PyTorch, which failed to import ({error}): pip install torch"
    ) from error

from mpiddl_extras.pytorch.versions import note_untested_version

with note_untested_version():
    from mpiddl_extras.pytorch.optimizer import DistributedOptimizer

if TYPE_CHECKING:
    from mpiddl_extras.pytorch.problem import TorchProblem
    from mpiddl_extras.pytorch.rule_optimizer.optimizer import RuleOptimizer
else:  # hidden, so that type checkers report misspelled names

    def __getattr__(name: str) -> Any:
        if name == "TorchProblem":  # lazy import: training in one's own loop does not need it
            with note_untested_version():
                return lazy.submodule(__name__, "problem").TorchProblem
        if name == "RuleOptimizer":
            with note_untested_version():
                return lazy.submodule(__name__, "rule_optimizer").RuleOptimizer
        return lazy.submodule(__name__, name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = ["DistributedOptimizer", "RuleOptimizer", "TorchProblem", "init_process_group"]


def init_process_group(comm: Any = None, timeout: timedelta | None = None) -> None:
    """Initialize `torch.distributed` over MPI, without an address or port; collective.

    Call it instead of `torch.distributed.init_process_group`. Under `python -m mpiddl launch` it is
    not needed. The mpi4py communicator `comm` has the ranks of the default group; by default
    COMM_WORLD. A call that waits longer than `timeout`, by default 30 minutes, raises `Timeout`.

    >>> mpiddl.pytorch.init_process_group()
    >>> count = torch.ones(1)
    >>> torch.distributed.all_reduce(count)
    >>> count.item() == mpiddl.size()
    True
    >>> torch.distributed.destroy_process_group()
    """
    with note_untested_version():
        from mpiddl_extras.pytorch.process_group import lifetime  # lazy import: it initializes MPI

    lifetime.initialize(comm, timeout)
