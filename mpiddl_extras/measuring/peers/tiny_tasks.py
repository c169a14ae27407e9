"""Tasks that are cheap enough for many workers and seeds, with too much data to memorize."""

from functools import partial

import torch
from torch import Tensor, nn
from torch.nn.functional import mse_loss

from mpiddl.problems.datasets import load, load_text
from mpiddl_extras.measuring.peers.tasks import ADAMW, MOMENTUM, Task, class_loss

ROWS = 200_000  # of generated data; 32 workers see each about once
CONTEXT = 4  # characters


def _mlp(inputs: int, outputs: int, activation: type[nn.Module] = nn.ReLU) -> nn.Module:
    return nn.Sequential(
        nn.Linear(inputs, 48), activation(), nn.Linear(48, 32), activation(), nn.Linear(32, outputs)
    )


def _noisy_digits(outputs: int) -> tuple[nn.Module, Tensor]:
    """Return an MLP, and rows of 64 noisy pixels followed by the label."""
    features, labels = map(torch.from_numpy, load("digits"))
    rows = torch.column_stack([features / 8 - 1, labels]).float()  # pixels of 0..16 to -1..1
    rows = rows[torch.randint(len(rows), (ROWS,))]
    rows[:, :-1] += 0.5 * torch.randn(ROWS, 64)
    return _mlp(64, outputs), rows


def _teacher() -> tuple[nn.Module, Tensor]:
    """Return an MLP, and rows of 32 inputs followed by a random network's noisy output."""
    inputs = torch.randn(ROWS, 32)
    outputs = (inputs @ torch.randn(32, 16) / 4).relu() @ torch.randn(16) / 4
    return _mlp(32, 1, nn.GELU), torch.column_stack([inputs, outputs + 0.1 * torch.randn(ROWS)])


def _characters() -> tuple[nn.Module, Tensor]:
    """Return an MLP on embeddings, and shuffled rows of consecutive characters of Hamlet."""
    indices, alphabet = load_text("hamlet")
    rows = torch.from_numpy(indices).long().unfold(0, CONTEXT + 1, 1)
    embedding = nn.Embedding(len(alphabet), 12)
    model = nn.Sequential(embedding, nn.Flatten(), _mlp(12 * CONTEXT, len(alphabet), nn.Tanh))
    return model, rows[torch.randperm(len(rows))]


def _regress(model: nn.Module, rows: Tensor) -> Tensor:
    return mse_loss(model(rows[:, :-1]), rows[:, -1:])


def _reconstruct(model: nn.Module, rows: Tensor) -> Tensor:
    return mse_loss(model(rows[:, :-1]), rows[:, :-1])


_task = partial(Task, steps=480, batch=16, held_out=4096)
TINY_TASKS = {
    "digits": _task(partial(_noisy_digits, 10), class_loss, ADAMW, 3e-3),
    "digits sgd": _task(partial(_noisy_digits, 10), class_loss, MOMENTUM, 0.05),
    "characters": _task(_characters, class_loss, ADAMW, 5e-3),
    "characters sgd": _task(_characters, class_loss, MOMENTUM, 0.1),
    "autoencoder": _task(partial(_noisy_digits, 64), _reconstruct, ADAMW, 3e-3),
    "regression": _task(_teacher, _regress, MOMENTUM, 0.02),
}
