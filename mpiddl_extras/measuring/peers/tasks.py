"""The training tasks on which variants are compared by their steps or seconds to a loss."""

from collections.abc import Callable
from functools import partial
from math import cos, pi
from typing import NamedTuple

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from mpiddl.problems.datasets import load, load_text
from mpiddl_extras.measuring.peers.transformer import gpt2

ADAMW = partial(torch.optim.AdamW, fused=True)
MOMENTUM = partial(torch.optim.SGD, momentum=0.9, fused=True)
MAX_NORM = 1.0  # of a gradient


class Task(NamedTuple):
    """A model, and how a script trains it."""

    load: Callable[[], tuple[nn.Module, Tensor]]  # returns the model, and one sample per row
    loss: Callable[[nn.Module, Tensor], Tensor]
    optimizer: Callable[..., torch.optim.Optimizer]
    rate: float
    steps: int
    warm_up: int = 20  # steps
    batch: int = 8  # samples per worker
    held_out: int = 512  # the last rows

    def batches(self, rows: Tensor, workers: int) -> Tensor:
        """Return random training rows (workers, steps, batch, ...)."""
        chosen = torch.randint(len(rows) - self.held_out, (self.steps, workers, self.batch))
        return rows[chosen].transpose(0, 1)

    def rate_at(self, step: int, last: float) -> float:
        """Return the learning rate, which warms up and falls to a tenth in step `last`."""
        return self.rate * min(1, step / self.warm_up) * (0.55 + 0.45 * cos(pi * step / last))

    def update(self, optimizer: torch.optim.Optimizer, step: int, last: float) -> None:
        """Clip, step and reset the gradient."""
        (group,) = optimizer.param_groups
        group["lr"] = self.rate_at(step, last)
        nn.utils.clip_grad_norm_(group["params"], MAX_NORM, foreach=True)
        optimizer.step()
        optimizer.zero_grad()

    def held_out_loss(self, model: nn.Module, rows: Tensor) -> float:
        """Return the loss on the rows that no batch contains."""
        with torch.no_grad():
            return float(self.loss(model, rows[-self.held_out :]))


def _characters(length: int, width: int, layers: int) -> tuple[nn.Module, Tensor]:
    """Return a new GPT-2, without dropout, and the characters of Hamlet."""
    indices, alphabet = load_text("hamlet")
    model = gpt2(
        vocab_size=len(alphabet), n_positions=length, n_embd=width, n_layer=layers, n_head=4
    )
    return model.eval(), torch.from_numpy(indices).long().unfold(0, length, length)


def _pretrained() -> tuple[nn.Module, Tensor]:
    """Return distilgpt2, without dropout, and the tokens of Hamlet."""
    from mpiddl.examples import finetune_gpt2  # deferred: it needs transformers

    model, rows = finetune_gpt2.load(finetune_gpt2.MODEL)
    return model.eval(), rows


def _token_loss(model: nn.Module, rows: Tensor) -> Tensor:
    return model(input_ids=rows, labels=rows, use_cache=False).loss


def _digits() -> tuple[nn.Module, Tensor]:
    """Return a convolutional network, and shuffled rows of 64 pixels followed by the label."""
    features, labels = map(torch.from_numpy, load("digits"))
    model = nn.Sequential(
        nn.Unflatten(1, (1, 8, 8)),
        nn.Conv2d(1, 8, 3),
        nn.ReLU(),
        nn.Conv2d(8, 16, 3),
        nn.ReLU(),
        nn.Flatten(),
        nn.Linear(256, 10),
    )
    rows = torch.column_stack([features / 8 - 1, labels]).float()
    return model, rows[torch.randperm(len(rows))]


def class_loss(model: nn.Module, rows: Tensor) -> Tensor:
    """Return the cross-entropy of rows that end in their label."""
    return cross_entropy(model(rows[:, :-1]), rows[:, -1].long())


SMALL = Task(partial(_characters, 16, 48, 1), _token_loss, ADAMW, rate=3e-3, steps=192)
TASKS = {
    "transformer": SMALL,
    "small rate": SMALL._replace(rate=8e-4),
    "distilgpt2": Task(_pretrained, _token_loss, ADAMW, 2e-5, 32, warm_up=4, batch=1, held_out=16),
    "cnn": Task(_digits, class_loss, MOMENTUM, rate=0.05, steps=192),
}
TEXT = SMALL._replace(load=partial(_characters, 32, 192, 4), rate=1e-3, steps=1600, held_out=128)
