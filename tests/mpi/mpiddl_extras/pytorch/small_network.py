"""A small network under a `DistributedOptimizer`, which several files of tests train."""

import pytest

import mpiddl

torch = pytest.importorskip("torch")
nn = torch.nn


def network(dtype=torch.float32):
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(8, 10), nn.Tanh(), nn.Linear(10, 8)).to(dtype)


def distributed(model, variant="bsp", local=None, **options):
    local = local or torch.optim.SGD(model.parameters(), 0.1)
    opt = mpiddl.pytorch.DistributedOptimizer(model, local, variant, timeout=120, **options)
    torch.manual_seed(opt.rank)
    return opt


def loss_of(model):
    x = torch.randn(4, 8).to(model[0].weight.dtype)
    return (model(x) - x).square().mean()


def train(model, opt, steps):
    for _ in range(steps):
        opt.zero_grad()
        loss_of(model).backward()
        opt.step()


def weights(model):
    return torch.cat([one.detach().flatten() for one in model.parameters()])


def replicas_are_equal(comm, model):
    return all(torch.equal(weights(model), one) for one in comm.allgather(weights(model)))
