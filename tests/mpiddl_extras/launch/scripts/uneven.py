"""Absent workers under PyTorch, and what a launch frees; test_launch.py starts this on 3 ranks."""

import gc
import weakref
from contextlib import suppress
from math import inf

import pytest
import torch
import torch.distributed as dist
from mpi4py import MPI
from torch.nn.parallel import DistributedDataParallel as DDP

from mpiddl import load_model
from mpiddl.pytorch import DistributedOptimizer, RuleOptimizer
from mpiddl.runtime import shutdown
from mpiddl_extras.pytorch import garbage
from tests import absences
from tests.leaks import leaks
from tests.mpiddl_extras.launch.scripts.in_process import call

WORLD = MPI.COMM_WORLD
CASES = [case for case in absences.CASES if "servers" not in case[0] and "dc_" not in case[0]]


def model_and_optimizer():
    model = torch.nn.Linear(4, 1, bias=False)
    torch.nn.init.ones_(model.weight)
    return model, torch.optim.SGD(model.parameters(), absences.STEP_SIZE)


def weights(model):
    return next(model.parameters()).detach().numpy().copy()


def train(model, optimizer, steps):
    for _ in steps:
        optimizer.zero_grad()
        (model(torch.eye(4)).square().sum() / 2).backward()
        optimizer.step()
    return weights(model)


@pytest.mark.sampled
@pytest.mark.parametrize("interface", ["DistributedOptimizer", "launch"])
@pytest.mark.parametrize(("variant", "absence"), CASES)
def test_the_others_reach_the_minimum(variant, absence, interface, tmp_path):
    steps = absences.steps_of(WORLD, variant, absence)

    def script():
        model, optimizer = model_and_optimizer()
        return model, train(DDP(model), optimizer, steps)

    if interface == "launch":
        model, before_close = call(script, "--variant", variant)
    else:
        model, plain = model_and_optimizer()
        with DistributedOptimizer(model, plain, variant) as optimizer:
            folder = WORLD.bcast(tmp_path)
            for _ in steps:
                train(model, optimizer, range(1))
                optimizer.autosave(folder, every=25)
            before_close = weights(model)
    absences.assert_at_minimum(WORLD, variant, absence, before_close, weights(model))


def test_the_common_model_leaves_out_a_worker_without_steps():
    def script():
        model, optimizer = model_and_optimizer()
        train(DDP(model), optimizer, absences.steps_of(WORLD, "asp", "empty"))
        dist.barrier()
        return weights(model)

    assert abs(call(script, "--variant", "asp / gossip:ring")).max() < absences.TOLERANCE


def with_batch_norm():
    model = torch.nn.Sequential(torch.nn.Linear(4, 1), torch.nn.BatchNorm1d(1))
    return model, torch.optim.SGD(model.parameters(), 0.01)


@pytest.mark.parametrize("early", [0, 1])
@pytest.mark.parametrize("variant", ["asp / ps", "asp / gossip:ring"])
def test_no_model_has_the_buffers_of_a_rank_that_finished_early(variant, early, tmp_path):
    folder = WORLD.bcast(tmp_path)
    steps = range(2 if WORLD.rank == early else 8)
    counter = "1.num_batches_tracked"

    model, plain = with_batch_norm()
    with DistributedOptimizer(model, plain, variant) as optimizer:
        train(model, optimizer, steps)
        optimizer.save(folder / "checkpoint")
    assert model.state_dict()[counter] == load_model(folder / "checkpoint")[counter] == 8

    def script():
        model, optimizer = with_batch_norm()
        train(DDP(model), optimizer, steps)
        dist.barrier()
        return model.state_dict()[counter].item()

    assert call(script, "--variant", variant, "--save", str(folder / "model.pt")) == 8
    WORLD.Barrier()
    assert torch.load(next(folder.glob("model*.pt")))[counter] == 8


def test_of_equally_many_steps_the_latest_give_the_buffers(tmp_path):
    folder = WORLD.bcast(tmp_path)
    model, plain = with_batch_norm()
    with DistributedOptimizer(model, plain, "asp / ps") as optimizer:
        train(model, optimizer, range(2))
        model[1].running_mean.fill_(WORLD.rank)
        if WORLD.rank != 1:
            optimizer._exchange._last_step_time -= 3600
        optimizer.save(folder)
    assert model[1].running_mean == 1

    model, plain = with_batch_norm()
    with DistributedOptimizer(model, plain, "asp / ps") as optimizer:
        optimizer.save(folder / "before any step")
        optimizer.load(folder / "before any step")
        optimizer.load(folder)
    assert model[1].running_mean == 1


@pytest.mark.parametrize("variant", ["asp / ps", "bsp / ps"])
def test_a_rank_far_behind_does_not_give_the_buffers_by_stepping_last(variant):
    model, plain = with_batch_norm()
    with DistributedOptimizer(model, plain, variant) as optimizer:
        train(model, optimizer, range(2 if WORLD.rank == 0 else 8))
        if WORLD.rank != 0:
            optimizer._exchange._last_step_time -= 3600
    assert model[1].num_batches_tracked == 8


def free_communicators():
    held = []
    with suppress(MPI.Exception):
        while True:
            held.append(MPI.COMM_SELF.Dup())
    for comm in held:
        comm.Free()
    return len(held)


@pytest.mark.skipif(MPI.get_vendor()[0] != "MPICH", reason="counts up to MPICH's limit")
def test_launches_groups_and_pruned_optimizers_free_their_communicators():
    def script():
        model, optimizer = model_and_optimizer()
        train(DDP(model), optimizer, range(2))
        dist.destroy_process_group(dist.new_group([0, 1]))
        dist.destroy_process_group()

    def trial():
        model, plain = model_and_optimizer()
        with suppress(KeyError), DistributedOptimizer(model, plain, "bsp") as optimizer:
            train(model, optimizer, range(2))
            WORLD.Barrier()
            raise KeyError
        call(script, "--variant", "dense")
        call(script, "--variant", "bsp / ps:servers=1")
        return free_communicators(), len(shutdown.open_sessions)

    assert trial() == trial()


@pytest.mark.parametrize("interface", ["DistributedOptimizer", "RuleOptimizer", "launch"])
def test_a_search_does_not_pile_up_its_trials(interface):
    def trial():
        model = torch.nn.Linear(4, garbage.MIN_ENTRIES // 4, bias=False)
        model.own_cycle = [model]
        plain = torch.optim.SGD(model.parameters(), 0.1)
        if interface == "launch":
            train(DDP(model), plain, range(1))
        elif interface == "RuleOptimizer":
            with RuleOptimizer(model, "sgd", 0.1) as optimizer:
                train(model, optimizer, range(1))
            return weakref.ref(optimizer._session.worker.state.x)
        else:
            with DistributedOptimizer(model, plain) as optimizer:
                train(model, optimizer, range(1))
        return weakref.ref(model.weight)

    def search():
        return [vector() is None for vector in [trial() for _ in range(4)]]

    gc.disable()
    try:
        freed = call(search) if interface == "launch" else search()
    finally:
        gc.enable()
    assert freed[:2] == [True, True]


@pytest.mark.parametrize("variant", ["dense", "local:2"])
def test_a_launched_trial_leaves_nothing(monkeypatch, variant):
    def trial():
        model, optimizer = model_and_optimizer()
        train(DDP(model), optimizer, range(3))
        dist.destroy_process_group(dist.new_group([0, 1]))

    def trial_with_its_own_group():
        dist.init_process_group("gloo", rank=WORLD.size - 1 - WORLD.rank)
        trial()
        dist.destroy_process_group()

    def search():
        found = leaks(trial)
        dist.destroy_process_group()
        return found | leaks(trial_with_its_own_group)

    monkeypatch.setattr(garbage, "MIN_ENTRIES", inf)  # it would hide cycles
    assert not call(search, "--variant", variant)


def test_a_destroyed_group_works_until_all_ranks_drop_it():
    def script():
        group = dist.new_group()
        comm = group.comm
        dist.destroy_process_group(group)
        dist.barrier(dist.new_group())
        dist.new_group()

        total = torch.ones(1)
        dist.all_reduce(total, group=group)
        kept = [group] if WORLD.rank == 0 else []
        del group
        dist.new_group()
        assert comm != MPI.COMM_NULL

        kept.clear()
        dist.new_group()
        return total.item(), comm == MPI.COMM_NULL

    assert call(script) == (WORLD.size, True)


def test_a_destroyed_group_that_the_script_keeps_is_freed_at_its_end():
    def script():
        group = dist.new_group()
        dist.destroy_process_group(group)
        return group

    assert call(script).comm == MPI.COMM_NULL
