"""Under mpirun: a rule trains a model on the emulated GPU to the same bits as on the CPU."""

import torch
from torch import nn

from mpiddl.comm.guard import guard
from mpiddl.pytorch import RuleOptimizer
from tests.cupy.emulator.pytorch import emulated_cuda
from tests.cupy.mock_runtime import counts
from tests.rule_streams import start_as_a_new_process


def train(rule):
    start_as_a_new_process()
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(6, 8), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 1))
    with RuleOptimizer(model, rule, 0.05) as optimizer:
        torch.manual_seed(optimizer.rank)
        while optimizer.round < 2:
            optimizer.zero_grad()
            optimizer.step(lambda: model(torch.randn(4, 6)).square().mean().backward())
            if optimizer.between_rounds:
                optimizer.load_state_dict(optimizer.state_dict())
    return torch.cat([tensor.flatten() for tensor in model.state_dict().values()])


if __name__ == "__main__":
    with guard():
        for name in ("scaffold", "choco", "power_sgd", "storm", "easgd"):
            reads = counts["item"]
            with emulated_cuda():
                on_gpu = train(name)
            assert counts["item"] > reads
            assert torch.equal(on_gpu, train(name)), name
        assert not torch.equal(on_gpu, train("sgd"))
