"""Workers share a frozen tensor until they write to it."""

import numpy as np
import pytest

pytest.importorskip("torch")

import torch
from torch import nn
from torch.utils.data import DataLoader

from mpiddl.pytorch import TorchProblem


def test_a_frozen_layer_is_shared_until_it_is_written():
    seen = []
    frozen = nn.Linear(64, 64).requires_grad_(False)
    frozen.register_forward_pre_hook(lambda layer, _: seen.append(layer.weight))
    loader = DataLoader([(torch.ones(2), 0)] * 4, 2)
    problem = TorchProblem(
        nn.Sequential(nn.Linear(2, 64), frozen), nn.CrossEntropyLoss(), loader, 3
    )

    def weight_after_step(worker):
        x = problem.start()
        list(problem.gradient(x, problem.batch(worker, 0), np.zeros_like(x)))
        assert not problem.state_dict(worker)
        return seen[-1]

    first, second = map(weight_after_step, (0, 1))
    assert torch._C._data_address(first) == torch._C._data_address(second)

    first.data.zero_()  # as a moving average is updated
    assert second.any()
    assert torch.equal(second, frozen.weight)
    assert [len(problem.state_dict(worker)) for worker in (0, 1)] == [1, 0]

    frozen.weight.data.fill_(1)
    assert weight_after_step(2).eq(1).all()
    assert not second.eq(1).any()
