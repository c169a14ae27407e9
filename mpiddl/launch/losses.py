"""The loss for `--log`: the scalar on which the script calls `backward()`.

A step's loss is the sum over the backward passes that make up its gradient, without a GradScaler's
scale. So it is the mean over accumulated batches if the script divides by their number.
"""

from functools import wraps
from typing import Any

import torch

from mpiddl.launch.ddp import Training


def watch_backward(training: Training) -> None:
    """Give the scalar of each backward pass to the sessions whose parameters it reaches."""
    original = torch.autograd.backward  # which `Tensor.backward` calls

    @wraps(original)
    def backward(tensors: Any, grad_tensors: Any = None, *arguments: Any, **options: Any) -> None:
        is_loss = grad_tensors is None and isinstance(tensors, torch.Tensor)
        sessions = list(training.open.values()) if is_loss else []
        for session in sessions:
            session.begin_pass()
        original(tensors, grad_tensors, *arguments, **options)
        for session in sessions:
            session.end_pass(tensors)

    torch.autograd.backward = backward
