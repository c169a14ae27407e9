"""Weight decay against PyTorch's optimizers."""

import numpy as np
import pytest

import mpiddl
from mpiddl.errors import ConfigurationError
from mpiddl.optim import optimizers
from tests.mpiddl.optim.trajectories import START, directions, trajectory


@pytest.mark.parametrize(
    ("text", "name", "options"),
    [
        ("sgd:0.1,weight_decay=0.3", "SGD", {}),
        ("clipped:0.1,weight_decay=0.3", "SGD", {}),
        ("momentum:0.1,weight_decay=0.3", "SGD", {"momentum": 0.9}),
        ("momentum:0.1,nesterov=yes,weight_decay=0.3", "SGD", {"momentum": 0.9, "nesterov": True}),
        ("adam:0.1,weight_decay=0.3", "Adam", {}),
        ("one_bit_adam:0.1,weight_decay=0.3", "Adam", {}),
        ("adamw:0.1,weight_decay=0.3", "AdamW", {}),
        ("adamw:0.1", "AdamW", {}),
    ],
)
def test_equals_pytorch(text, name, options):
    torch = pytest.importorskip("torch")
    x, config = torch.tensor(START, requires_grad=True), optimizers.parse(text)
    decay = {"weight_decay": 0.3} if "weight_decay" in text else {}
    reference = getattr(torch.optim, name)([x], lr=0.1, **options, **decay)
    for g in directions():
        x.grad = torch.tensor(g / max(1, np.linalg.norm(g)) if "clipped" in text else g)
        reference.step()
    assert str(config) == text
    assert np.abs(trajectory(config, START, directions())[-1] - x.detach().numpy()).max() < 1e-13


@pytest.mark.parametrize("name", [*optimizers])
def test_every_optimizer_applies_and_validates_it(name):
    plain, decayed = (
        trajectory(optimizers.parse(f"{name}:0.01,weight_decay={decay}"), START, directions())[-1]
        for decay in (0, 2)
    )
    assert np.linalg.norm(decayed) < np.linalg.norm(plain)
    for bad in ("-1", "nan", "inf", "yes"):
        with pytest.raises(ConfigurationError, match="weight_decay of at least 0"):
            optimizers.parse(f"{name}:0.1,weight_decay={bad}")


@pytest.mark.parametrize("name", ["lars", "lamb"])
def test_decay_is_a_synonym(name):
    assert str(optimizers.parse(f"{name}:1,weight_decay=0.1")) == f"{name}:1,decay=0.1"
    with pytest.raises(ConfigurationError, match="remove one"):
        optimizers.parse(f"{name}:1,decay=0.1,weight_decay=0.1")


@pytest.mark.slow
@pytest.mark.parametrize("cell", ["ssp:2 / ps", "ssp:2 / dc_asgd", "asp / allreduce:quorum=solo"])
def test_asynchronous_runs_reach_the_same_penalized_minimum(cell):
    problem = mpiddl.problem("softplus", workers=3, sigma2=0)
    found, expected = (
        mpiddl.simulate(
            mpiddl.Run(
                mpiddl.Variant.parse(f"{text} / identity / whole / sgd:0.1,weight_decay=1"),
                problem,
                150,
            )
        )[0].x
        for text in (cell, "bsp / allreduce")
    )
    assert np.allclose(found, expected, atol=1e-5)
