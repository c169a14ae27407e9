"""No call of an optimizer leaves memory, files or MPI handles to the cycle collector."""

from contextlib import suppress
from math import inf

import pytest

from mpiddl.checkpoint import spill
from tests.mpi.mpiddl_extras.pytorch.small_network import nn, torch
from tests.sampling import sweep

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(2), pytest.mark.slow]
RULE = "scaffold"
ROUND = 8  # steps of that rule
VARIANTS = [
    "bsp",
    "local:2 / allreduce / ef+topk:0.1",
    *sweep(quick=[], full=["bsp / allreduce / ef+powersgd:1", "local:2 / ps", "bsp / gossip:ring"]),
]


@pytest.fixture
def leaks(monkeypatch):
    from tests.leaks import leaks  # it starts MPI

    monkeypatch.setattr("mpiddl_extras.pytorch.garbage.MIN_ENTRIES", inf)  # it would hide cycles
    monkeypatch.setattr(spill, "MAX_MEMORY_BYTES", 0)  # so that a small model needs files too
    return leaks


def network():
    return nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8))


def optimizer_for(model, method, comm):
    from mpiddl.pytorch import DistributedOptimizer, RuleOptimizer

    if method == RULE:
        return RuleOptimizer(model, RULE, 0.01, comm=comm)
    return DistributedOptimizer(model, torch.optim.Adam(model.parameters()), method, comm)


def train(model, optimizer, steps):
    for _ in range(steps):
        optimizer.zero_grad()
        model(torch.randn(4, 8)).square().mean().backward()
        optimizer.step()


@pytest.mark.filterwarnings("ignore:close.. drops all")
@pytest.mark.parametrize("is_pruned", [False, True])
@pytest.mark.parametrize("method", [*VARIANTS, RULE])
def test_a_finished_trial_leaves_nothing(comm, leaks, method, is_pruned):
    def trial():
        model = network()
        with suppress(KeyError), optimizer_for(model, method, comm) as optimizer:
            train(model, optimizer, 2)
            if is_pruned:
                comm.rendezvous()
                raise KeyError

    assert not leaks(trial)


@pytest.mark.filterwarnings("ignore:load_state_dict does not restore")
@pytest.mark.parametrize("method", [*VARIANTS, RULE])
def test_the_mean_model_and_state_dicts_leave_nothing(comm, leaks, method):
    def use():
        with optimizer.mean_model():
            model.to(torch.bfloat16)
        optimizer.load_state_dict(optimizer.state_dict())
        train(model, optimizer, ROUND if method == RULE else 2)

    model = network()
    with optimizer_for(model, method, comm) as optimizer:
        assert not leaks(use)


@pytest.mark.parametrize("variant", VARIANTS)
def test_checkpoints_leave_nothing(comm, leaks, tmp_path, variant):
    from mpi4py import MPI

    folder = comm.allgather(tmp_path)[0]
    model = network()
    if comm.rank == 0:
        with optimizer_for(model, variant, MPI.COMM_SELF) as optimizer:
            train(model, optimizer, 3)
            optimizer.save(folder / "fewer")

    def use():
        optimizer.save(folder / "same")
        optimizer.load(folder / "same")
        optimizer.load(folder / "fewer")

    with optimizer_for(model, variant, comm) as optimizer:
        assert not leaks(use)
