"""Around `DistributedOptimizer`'s steps: the mean model, and unequal numbers of batches."""

import numpy as np
import pytest

import mpiddl
from tests.mpi.deadlocks import check_at_once, error_of_rank_0

torch = pytest.importorskip("torch")
pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]


def tied_network(comm, variant):
    from mpiddl.pytorch import DistributedOptimizer

    torch.manual_seed(comm.rank)
    nn = torch.nn
    model = nn.Sequential(nn.Linear(3, 3), nn.BatchNorm1d(3), nn.Linear(3, 3))
    model[2].weight = model[0].weight
    sgd = torch.optim.SGD(model.parameters(), lr=0.1)
    return model, DistributedOptimizer(model, sgd, variant, comm=comm)


def take_steps(model, optimizer, steps):
    for _ in range(steps):
        optimizer.zero_grad()
        model(torch.randn(4, 3)).square().mean().backward()
        optimizer.step()


def test_the_loaded_mean_is_that_of_the_state_dicts(comm, tmp_path):
    folder = comm.allgather(tmp_path)[0]
    model, optimizer = tied_network(comm, "local:4 / ps")
    with optimizer:
        take_steps(model, optimizer, 6)
        floats = {name: tensor.float() for name, tensor in model.state_dict().items()}
        expected = mpiddl.allreduce(floats, comm)
        optimizer.save(folder)

    mean = mpiddl.load_model(folder)
    assert list(mean) == list(expected)
    for name, tensor in expected.items():
        np.testing.assert_allclose(mean[name], tensor.numpy(), atol=1e-6)
    assert not np.allclose(mpiddl.load_model(folder, mean=False)["2.weight"], mean["2.weight"])


@pytest.mark.parametrize(
    ("variant", "place"),
    [
        ("bsp", "backward() after 2"),
        ("local:2", "step() after 3"),
        ("bsp / gossip:ring", "step() after 2"),
    ],
)
def test_more_steps_before_an_allreduce(comm, monkeypatch, variant, place):
    check_at_once(monkeypatch)
    model, optimizer = tied_network(comm, variant)
    steps = 2 if comm.rank else 9
    message = error_of_rank_0(comm, optimizer, lambda: take_steps(model, optimizer, steps))
    assert f"rank 0 in {place} steps" in message


@pytest.mark.parametrize("name", ["variant", "outer"])
def test_setting_the_algorithm_is_an_error(comm, name):
    _, optimizer = tied_network(comm, "local:4")
    with optimizer, pytest.raises(AttributeError, match="constructor"):
        setattr(optimizer, name, "bsp")
