"""The mpiddl side of the comparison: `mpiddl.run` with all gradients in one bucket."""

from math import nan
from typing import TYPE_CHECKING, Any

import numpy as np
from torch.nn import CrossEntropyLoss
from torch.utils.data import DataLoader, TensorDataset

from mpiddl.arrays import Array
from mpiddl.problems import Problem
from mpiddl.problems.network import NeuralNetwork
from mpiddl.train import Run, run
from mpiddl.variant import Variant
from mpiddl_extras.measuring.peers.models import BATCH, ModelPair
from mpiddl_extras.measuring.peers.theirs import LR, initialized_module, tensors
from mpiddl_extras.pytorch import TorchProblem

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


SHARED, ALLREDUCE = (
    Variant.parse(f"bsp / {architecture} / identity / whole / sgd:{LR}")
    for architecture in ("shared", "allreduce")
)


class Images(TensorDataset):  # type: ignore[misc]
    """A dataset that fetches a whole batch at once."""

    def __getitems__(self, rows: list[int]) -> Any:
        return self[rows]


def torch_problem(model: ModelPair, problem: NeuralNetwork) -> TorchProblem:
    """Wrap the PyTorch module of `model` as an mpiddl problem."""
    loader = DataLoader(Images(*tensors()), BATCH, collate_fn=lambda batch: batch)
    module = initialized_module(model, problem)
    return TorchProblem(module, CrossEntropyLoss(), loader, problem.workers)


class WithoutEvaluation:
    """A problem wrapper that skips evaluation, so that only training is timed."""

    def __init__(self, problem: Problem) -> None:
        self._problem = problem

    def __getattr__(self, name: str) -> Any:
        return getattr(self._problem, name)

    def loss(self, x: Array) -> float:
        """Return NaN."""
        return nan

    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return a placeholder."""
        return np.zeros(1)


def final_loss(comm: MPICommunicator, problem: Problem, steps: int) -> float:
    """Return the loss after `steps` steps on rank 0, and NaN elsewhere; collective."""
    curve = run(Run(SHARED, problem, steps, eval_every=steps), comm).curve
    return nan if curve is None else float(curve["loss"][-1])


def step_seconds(
    comm: MPICommunicator, problem: Any, steps: int, variant: Variant = SHARED
) -> float:
    """Return, on rank 0, the mean time of `steps` steps after an equal warm-up; collective."""
    job = Run(variant, WithoutEvaluation(problem), 2 * steps, eval_every=steps)
    curve = run(job, comm).curve
    return nan if curve is None else float(curve["seconds"][2] - curve["seconds"][1]) / steps
