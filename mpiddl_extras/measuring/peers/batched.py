"""Train all workers of an adaptive rung at once: row i of every tensor is worker i's.

Simulated ranks each decode every message, which takes n^2 calls a round. This takes a few, for a
model that fits one bucket. A test finds the same loss both ways.
"""

from functools import partial
from typing import cast

import numpy as np
import torch
from torch import Tensor

from mpiddl.architecture.scatter import MAX_OWNER_DECAY
from mpiddl.compression.error_feedback import ErrorFeedback
from mpiddl.compression.sparse import Sparsifier, topk_indices
from mpiddl.layout import Layout
from mpiddl.variant import Variant
from mpiddl_extras.ladder import Rung
from mpiddl_extras.measuring.peers.tasks import MAX_NORM, Task


def _send(residuals: Tensor, count: int) -> Tensor:
    """Take the scaled signs of the `count` largest entries out of each row, and return them."""
    chosen = torch.from_numpy(np.array([topk_indices(row, count) for row in residuals.numpy()]))
    values = residuals.gather(1, chosen)
    scales = values.abs().sum(1, keepdim=True) / (values != 0).sum(1, keepdim=True).clamp(min=1)
    messages = torch.zeros_like(residuals).scatter_(1, chosen, scales * values.sign())
    residuals -= messages
    return messages


class BatchedExchange:
    """The rounds of `workers` on vectors of `size` entries."""

    def __init__(self, channel: ErrorFeedback, workers: int, size: int, scatters: bool) -> None:
        self.channel = channel
        self.shards = workers if scatters else 1
        self.residuals = torch.zeros(workers, size).tensor_split(self.shards, 1)
        self.owner_residuals = torch.zeros(1, size).tensor_split(self.shards, 1)

    def outer_step(self, updates: Tensor) -> Tensor:
        """Return what the `updates` (n, size) subtract from the common model, (1, size)."""
        steps = []
        for shard, update in enumerate(updates.tensor_split(self.shards, 1)):
            count = cast(Sparsifier, self.channel.compressor).count(update.shape[1])

            # Error feedback: e_i = decay e_i + update_i, from which the message m_i is taken out.
            residuals = self.residuals[shard].mul_(self.channel.decay).add_(update)
            messages = _send(residuals, count)

            # step = m sqrt(min(n, mean_i |m_i|² / |m|²)), where m is the mean message.
            mean = messages.mean(0, keepdim=True)
            ratio = messages.square().mean() / mean.square().mean()
            step = mean * ratio.nan_to_num().clamp(max=len(updates)).sqrt()

            if self.shards > 1:  # the shard's owner compresses again, with a residual of its own
                step = _send(self.owner_residuals[shard].mul_(MAX_OWNER_DECAY).add_(step), count)
            steps.append(step)
        return torch.cat(steps, 1)


def batched_loss(task: Task, rung: Rung, workers: int, seed: int) -> float:
    """Return the held-out loss after the task's steps, a multiple of the period."""
    torch.manual_seed(seed)
    model, rows = task.load()
    named = dict(model.named_parameters())
    layout = Layout(tuple(named), tuple(parameter.shape for parameter in named.values()))

    # The weights are views of the workers' models x (n, d).
    common = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
    x = common.repeat(workers, 1)
    weights = {
        name: x[:, layout.span(layer)].unflatten(1, layout.shapes[layer]).detach().requires_grad_()
        for layer, name in enumerate(named)
    }
    optimizer = task.optimizer([x])

    variant = Variant.parse(rung.variant)
    channel = cast(ErrorFeedback, variant.channel)
    exchange = BatchedExchange(channel, workers, layout.size, rung.scatters(workers))

    def loss(own: dict[str, Tensor], batch: Tensor) -> Tensor:
        return task.loss(partial(torch.func.functional_call, model, own, tie_weights=False), batch)

    for step, batch in enumerate(task.batches(rows, workers).transpose(0, 1), 1):
        layers = torch.autograd.grad(torch.vmap(loss)(weights, batch).sum(), [*weights.values()])
        x.grad = torch.cat([layer.flatten(1) for layer in layers], 1).renorm_(2, 0, MAX_NORM)
        optimizer.param_groups[0]["lr"] = task.rate_at(step, task.steps)
        optimizer.step()
        if step % variant.sync.period == 0:
            common -= exchange.outer_step(common - x)[0]
            x[...] = common

    torch.nn.utils.vector_to_parameters(common, model.parameters())
    return task.held_out_loss(model, rows)
