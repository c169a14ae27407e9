"""A problem defined by a PyTorch module, a loss function and a DataLoader.

A step computes what `loss(module(inputs), targets).backward()` would, or raises ConfigurationError.
Each worker has a copy of the module and the loss (cloning.py) with its own buffers
(module_state.py). Batches (batches.py) and randomness within a step, such as dropout, derive from
the seed of the run.

The reported loss f is the mean over the loader's samples in evaluation mode. By default, batch norm
statistics are recomputed from the samples for each evaluated model; other buffers are as trained.

Start with torch_problem.py, whose arguments are checked in arguments.py. The forward pass
(forward.py) waits for the whole model. See backward.py for the backward pass, and graph.py for what
is inspected before it. seeding.py seeds a step, and accuracy.py scores a classifier.
"""

from mpiddl_extras.pytorch.problem.torch_problem import TorchProblem

__all__ = ["TorchProblem"]
