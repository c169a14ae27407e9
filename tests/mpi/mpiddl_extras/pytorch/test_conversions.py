"""A cast or a move inside `mean_model` leaves no trace in training."""

from contextlib import suppress
from copy import deepcopy

import pytest

from tests.mpi.mpiddl_extras.pytorch.small_network import nn, torch

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(2), pytest.mark.slow]
RULE = "sgd"
CONVERSIONS = {
    "cast": lambda model: model.to(torch.bfloat16),
    "round trip": lambda model: model.half().float(),
    "move": lambda model: model.to("meta"),
    "one layer": lambda model: model.last.double(),
}


class Network(nn.Module):
    """Has tied and frozen parameters, statistics, and a buffer outside the state dict."""

    def __init__(self):
        super().__init__()
        self.first = nn.Linear(8, 8)
        self.norm = nn.BatchNorm1d(8)
        self.last = nn.Linear(8, 8)
        self.last.weight = self.first.weight
        self.last.bias.requires_grad_(False)
        self.register_buffer("cache", torch.rand(8), persistent=False)

    def forward(self, x):
        return self.last(self.norm(self.first(x))) * self.cache


def open_training(method, comm):
    from mpiddl.pytorch import DistributedOptimizer, RuleOptimizer

    torch.manual_seed(0)
    model = Network()
    torch.manual_seed(comm.rank)
    if method == RULE:
        return model, RuleOptimizer(model, RULE, 0.1, comm=comm)
    return model, DistributedOptimizer(model, torch.optim.Adam(model.parameters()), method, comm)


def backward(model):
    model(torch.randn(4, 8)).square().mean().backward()


def tensors_of(model):
    return [*model.parameters(), *model.buffers()]


@pytest.mark.parametrize("conversion", CONVERSIONS)
@pytest.mark.parametrize("method", ["bsp", "local:4", RULE])
def test_training_goes_on_as_without_the_conversion(comm, method, conversion):
    def train(convert):
        model, optimizer = open_training(method, comm)
        with optimizer:
            for _ in range(5):
                backward(model)
                optimizer.step()
                before = [(id(tensor), tensor.data_ptr()) for tensor in tensors_of(model)]
                with optimizer.mean_model():
                    convert(model)
                assert before == [(id(tensor), tensor.data_ptr()) for tensor in tensors_of(model)]
                gradient = model.first.weight.grad.clone()
                optimizer.zero_grad()
        return tensors_of(model), gradient

    torch.testing.assert_close(train(CONVERSIONS[conversion]), train(id), rtol=0, atol=0)


@pytest.mark.parametrize("method", ["local:4", RULE])
def test_an_export_that_fails_is_undone(comm, method):
    model, optimizer = open_training(method, comm)
    with optimizer:
        before = deepcopy(tensors_of(model))
        with suppress(OSError), optimizer.mean_model():
            model.half()
            raise OSError
        torch.testing.assert_close(tensors_of(model), before, rtol=0, atol=0)


@pytest.mark.parametrize("method", ["local:4", RULE])
def test_new_values_of_caches_and_frozen_parameters_stay(comm, method):
    model, optimizer = open_training(method, comm)
    with optimizer:
        with optimizer.mean_model():
            model.cache = torch.ones(16)
            model.last.bias.data = torch.ones(8)
        assert model.cache.tolist() == [1] * 16
        assert model.last.bias.tolist() == [1] * 8


@pytest.mark.parametrize("method", ["local:4", RULE])
def test_a_cast_of_frozen_parameters_alone_stays(comm, method):
    model, optimizer = open_training(method, comm)
    with optimizer:
        with optimizer.mean_model():
            model.last.bias.data = torch.ones(8, dtype=torch.bfloat16)
        assert model.last.bias.dtype == torch.bfloat16
        assert model.last.bias.tolist() == [1] * 8


@pytest.mark.parametrize("method", ["bsp", "local:4", RULE])
def test_a_cast_in_inference_mode_is_undone(comm, method):
    def train(convert):
        model, optimizer = open_training(method, comm)
        with optimizer:
            for _ in range(3):
                optimizer.zero_grad()
                backward(model)
                optimizer.step()
                with torch.inference_mode(), optimizer.mean_model():
                    convert(model)
        return tensors_of(model)

    torch.testing.assert_close(train(CONVERSIONS["cast"]), train(id), rtol=0, atol=0)


@pytest.mark.filterwarnings("error")
def test_a_rule_still_sees_backward_passes_after_a_cast(comm):
    model, optimizer = open_training(RULE, comm)
    with optimizer:
        with optimizer.mean_model():
            model.half()
        backward(model)
        assert not optimizer.between_rounds  # it warns if it has seen only a forward pass
        optimizer.step()


def rotary_embedding():
    module = nn.Module()
    module.register_buffer("frequencies", 10000 ** -(torch.arange(8) / 8), persistent=False)
    return module


def test_a_cast_that_changes_only_buffers_is_undone(comm):
    from mpiddl.pytorch import DistributedOptimizer

    model = nn.Sequential(nn.Linear(8, 8, dtype=torch.bfloat16), rotary_embedding())
    adam = torch.optim.Adam(model.parameters())
    with DistributedOptimizer(model, adam, "bsp", comm) as optimizer:
        with optimizer.mean_model():
            model.to(torch.bfloat16)
        assert model[1].frequencies.dtype == torch.float32
        assert torch.equal(model[1].frequencies, rotary_embedding().frequencies)


def test_a_cast_of_a_frozen_network_with_buffers_stays(comm):
    from mpiddl.pytorch import DistributedOptimizer

    teacher = nn.Sequential(nn.BatchNorm1d(8), rotary_embedding()).requires_grad_(False)
    model = nn.Sequential(nn.Linear(8, 8), teacher)
    adam = torch.optim.Adam(model[0].parameters())
    with DistributedOptimizer(model, adam, "bsp", comm) as optimizer:
        with optimizer.mean_model():
            teacher.half()
        assert teacher[0].weight.dtype == teacher[1].frequencies.dtype == torch.float16
