"""Ways to use DistributedDataParallel. Each function trains, and returns the modules to compare."""

from contextlib import nullcontext
from copy import deepcopy

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.utils.checkpoint import checkpoint


def network(*middle):
    """A model that differs between ranks until it is wrapped."""
    return nn.Sequential(nn.Linear(8, 12), nn.Tanh(), *middle, nn.Linear(12, 8)).double()


def batches(count=6):
    return torch.randn(count, 5, 8, dtype=torch.float64)


def loss(model, x):
    return (model(x) - x).square().mean()


def train(model, *optimizers, count=6):
    optimizers = optimizers or [torch.optim.AdamW(model.parameters(), 0.01)]
    for x in batches(count):
        model.zero_grad()
        loss(model, x).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 0.5)
        for optimizer in optimizers:
            optimizer.step()
    return [model]


def batch_norm():
    return train(DDP(network(nn.BatchNorm1d(12))))


def local_buffers():
    return train(DDP(network(nn.BatchNorm1d(12)), broadcast_buffers=False))


def static_graph():
    return train(DDP(network(), static_graph=True, gradient_as_bucket_view=True))


def accumulation():
    model = DDP(network())
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for step, x in enumerate(batches(12)):
        model.require_backward_grad_sync = step % 3 != 1
        with model.no_sync() if step % 3 == 0 else nullcontext():
            value = loss(model, x)
        value.backward()  # the forward pass decides
        if step % 3 == 2:
            optimizer.step()
            optimizer.zero_grad(set_to_none=False)
    return [model]


class Branches(nn.Module):
    def __init__(self):
        super().__init__()
        self.branches = nn.ModuleList(network() for _ in range(3))

    def forward(self, x):
        return checkpoint(self.branches[dist.get_rank() % 2], x, use_reentrant=False)


def unused_parameters():
    return train(DDP(Branches(), find_unused_parameters=True))


def ignored_parameters():
    model = network()
    DDP._set_params_and_buffers_to_ignore_for_model(model, ["0.bias"])
    model = DDP(model)
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x in batches():
        optimizer.zero_grad()
        loss(model, x).backward()
        optimizer.step()
    return [model]


def backward_on_one_rank():
    (model,) = train(DDP(network()))
    if dist.get_rank() == 0:
        loss(model.module, torch.ones(1, 8).double()).backward()
    return train(model)


def two_optimizers():
    model = DDP(network())
    first, _, last = model.module
    return train(model, *(torch.optim.Adam(one.parameters(), 0.01) for one in (first, last)))


def two_models():
    models = nn.Sequential(DDP(network()), DDP(network()))
    return train(models)


def closure():
    model, x = DDP(network()), batches()[0]
    optimizer = torch.optim.LBFGS(model.parameters(), 0.1, max_iter=4)

    def evaluate():
        optimizer.zero_grad()
        (value := loss(model, x)).backward()
        dist.all_reduce(value := value.detach())
        return value

    optimizer.step(evaluate)
    return [model]


def updates_by_hand():
    model = DDP(network())
    for x in batches():
        model.zero_grad()
        loss(model, x).backward()
        for parameter in model.parameters():
            parameter.data -= 0.1 * parameter.grad
    return [model]


def sharded_optimizer():
    model = DDP(network())
    return train(model, ZeroRedundancyOptimizer(model.parameters(), torch.optim.Adam, lr=0.01))


def copied():
    (model,) = train(DDP(network()))
    teacher = deepcopy(model)
    teacher(batches()[0])
    return [*train(model), teacher]


def wrapped_twice():
    module = train(DDP(network()))[0].module
    module[0].requires_grad_(False)
    return train(DDP(module))


def subgroup():
    group = dist.new_group([1, 2])
    return train(DDP(network(), process_group=group)) if dist.get_rank() else []


def wrapper_around_a_wrapper():
    return train(DDP(DDP(network())))


def kept_gradients():
    model = DDP(network())
    kept = []
    for x in batches():
        model.zero_grad()
        loss(model, x).backward()
        kept.append(model.module[0].weight.grad)
    return [nn.ParameterList(kept)]


def gradient_hooks():
    def clip(parameter):
        parameter.grad.clamp_(-0.01, 0.01)

    module = network()
    module[0].weight.register_post_accumulate_grad_hook(clip)
    model = DDP(module)
    module[0].bias.register_post_accumulate_grad_hook(clip)
    train(model)
    module[2].weight.register_post_accumulate_grad_hook(clip)
    return train(model)


class Repeated(nn.Module):
    def __init__(self):
        super().__init__()
        self.shared = network()

    def forward(self, x):
        x = x.clone().requires_grad_()
        for _ in range(3):
            x = checkpoint(self.shared, x, use_reentrant=True)
        return x


def static_graph_with_reentrant_checkpoints():
    return train(DDP(Repeated(), static_graph=True))


def compiled():
    return train(torch.compile(DDP(network(nn.BatchNorm1d(12))), backend="aot_eager"))


QUICK = [
    *(batch_norm, local_buffers, static_graph, accumulation, unused_parameters, copied, subgroup),
    *(ignored_parameters, backward_on_one_rank, two_optimizers, two_models, closure),
    *(updates_by_hand, sharded_optimizer, wrapped_twice, wrapper_around_a_wrapper),
    *(kept_gradients, gradient_hooks, static_graph_with_reentrant_checkpoints),
]
