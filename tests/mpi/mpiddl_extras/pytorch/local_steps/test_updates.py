"""What counts as an update, and optimizers that keep weights of their own.

tests/mpiddl_extras/launch/scripts/local_steps.py has the cases under `launch`.
"""

from contextlib import nullcontext

import pytest

from mpiddl.errors import ConfigurationError
from tests.mpi.mpiddl_extras.pytorch.small_network import (
    distributed,
    loss_of,
    network,
    replicas_are_equal,
    train,
    weights,
)

torch = pytest.importorskip("torch")
nn = torch.nn
pytestmark = [
    pytest.mark.mpi(min_size=2),
    pytest.mark.enough(3),
    pytest.mark.filterwarnings("error", "ignore::mpiddl.architecture.excess.TrafficWarning"),
]


@pytest.mark.parametrize("variant", ["bsp", "local:2", "bsp / gossip:ring", "asp / ps"])
def test_updates_without_a_step_are_averaged_or_refused(comm, variant):
    model = network()
    refusal = pytest.raises(ConfigurationError, match="never called")
    with nullcontext() if variant == "bsp" else refusal, distributed(model, variant):
        for _ in range(3):
            model.zero_grad()
            loss_of(model).backward()
            for parameter in model.parameters():
                parameter.data -= 0.1 * parameter.grad
    assert variant != "bsp" or replicas_are_equal(comm, model)


@pytest.mark.parametrize("exchange", ["allreduce", "ps", "dynamic:0"])
@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
def test_rounding_of_the_parameters_is_not_sent_as_an_update(comm, exchange, dtype):
    with distributed(model := network(dtype), f"local:2 / {exchange} / ef+topk:0.3") as opt:
        train(model, opt, 6)
        opt.param_groups[0]["lr"] = 0
        train(model, opt, 10)  # the residuals drain in four rounds
        at_rest = weights(model)
        for _ in range(20):
            train(model, opt, 2)
            assert torch.equal(weights(model), at_rest)


def test_updates_below_the_precision_of_the_parameters_add_up(comm):
    model = nn.Linear(1, 1, bias=False).bfloat16()
    nn.init.constant_(model.weight, 1.5)
    with distributed(model, "bsp", torch.optim.SGD(model.parameters(), 1), outer="sgd:0.25") as opt:
        for _ in range(16):
            model.weight.grad = torch.full_like(model.weight, 2**-7)  # one unit in the last place
            opt.step()
    assert model.weight.item() == 1.5 - 4 * 2**-7


class KeepsACopy(torch.optim.Optimizer):
    """SGD on a copy of the weights, which then move by `fraction` of the way toward it."""

    def __init__(self, parameters, fraction):
        super().__init__(parameters, {})
        self.fraction = fraction

    @torch.no_grad()
    def step(self):
        for parameter in self.param_groups[0]["params"]:
            copy = self.state[parameter].setdefault("z", parameter.clone())
            copy -= 0.125 * parameter.grad
            parameter.lerp_(copy, self.fraction)


@pytest.mark.parametrize("variant", ["bsp", "local:2"])
def test_an_iterate_that_undoes_the_exchange_is_refused(comm, variant):
    model = network()
    refusal = pytest.raises(
        ConfigurationError, match=r"own weights in state\['z'\].*bsp / allreduce"
    )
    with nullcontext() if variant == "bsp" else refusal:
        with distributed(model, variant, KeepsACopy(model.parameters(), 0.5)) as opt:
            train(model, opt, 2)


def test_a_loaded_moment_that_resembles_the_weights_is_no_copy_of_them(comm):
    model = network()
    adamw = torch.optim.AdamW(model.parameters())
    train(model, adamw, 1)
    for parameter in model.parameters():
        adamw.state[parameter]["exp_avg"].copy_(parameter.data)
    with distributed(model, "local:2", adamw) as opt:
        train(model, opt, 4)
    assert replicas_are_equal(comm, model)


def test_a_master_copy_follows_the_exchange(comm):
    found, expected = network(), network()
    with distributed(found, "local:2", KeepsACopy(found.parameters(), 1.0)) as opt:
        train(found, opt, 5)
    with distributed(expected, "local:2", torch.optim.SGD(expected.parameters(), 0.125)) as opt:
        train(expected, opt, 5)
    assert torch.equal(weights(found), weights(expected))
