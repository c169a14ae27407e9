"""The comparisons of `peers` on slow links: speed counts only for a method that trains."""

import shutil
import time
from functools import partial
from pathlib import Path

import pytest
from mpi4py import MPI

if MPI.COMM_WORLD.size != 2:
    pytest.skip("these comparisons run on two ranks", allow_module_level=True)
torch = pytest.importorskip("torch")

from bench.commands.peers import slow_link, time_to_target  # noqa: E402
from bench.commands.peers.loops import TorchWorkload, ddp, mpiddl_strategy  # noqa: E402
from bench.commands.peers.theirs import gloo  # noqa: E402
from bench.commands.peers.transformer import measure_link  # noqa: E402

pytestmark = pytest.mark.mpi


def regression(random, rate):
    inputs = torch.eye(2)

    def loss(module, step=0):
        return (module(inputs) - 3).square().mean()

    return TorchWorkload(
        partial(torch.nn.Linear, 2, 1), partial(torch.optim.SGD, lr=rate), loss
    ), loss


def compared(comm, monkeypatch, variant):
    monkeypatch.setattr(time_to_target, "MAX_STEPS", 16)
    hooks = {"fp16": time_to_target.FP16}
    task = time_to_target.Task(regression, 0.01, (1e-4, 0.3), hooks, {"ours": variant})
    with gloo(comm):
        return {row.label: row for row in time_to_target._compare(comm, task, (0.0, 0.0))}


def test_each_method_gets_the_rate_that_reaches_the_target(comm, monkeypatch):
    rows = compared(comm, monkeypatch, mpiddl_strategy("local:8"))
    assert {rows[f"{name}: steps"].unit for name in ("DDP", "DDP, fp16", "ours")} == {"at rate 0.3"}
    assert all(row.holds for row in rows.values())


def test_a_variant_that_does_not_train_meets_no_limit(comm, monkeypatch):
    rows = compared(comm, monkeypatch, mpiddl_strategy("local:8", "sgd:1e-9"))
    assert rows["ours"].unit in {"seeds missed at rate 0.0001", "seeds missed at rate 0.3"}
    assert rows["ours"].median == 3
    assert rows["best variant vs DDP"].median == rows["best variant vs best hook"].median == 0


def test_the_speedup_must_hold_against_every_hook(comm, monkeypatch):
    seconds = {"ours": (17, 9, 12), "steady": (12, 12.6, 17), "close": (13, 9, 13), ddp: (30,) * 3}

    def curve(comm, task, method, lr, seed, steps):
        return [(8, seconds[method][seed], 0.0)]

    monkeypatch.setattr(time_to_target, "loss_curve", curve)
    hooks = {"steady": "steady", "close": "close"}
    task = time_to_target.Task(regression, 0.01, (0.1,), hooks, {"ours": "ours"})
    row = list(time_to_target._compare(comm, task, (None, 1.3)))[-1]
    assert (row.median, row.holds) == (1.0, False)  # 1.4 over the hook with the least median


def test_no_rank_uses_gloo_before_all_have_connected(comm, monkeypatch):
    connected, init = [], torch.distributed.init_process_group

    def late(*arguments, **options):
        init(*arguments, **options)
        time.sleep(0.5 * comm.rank)
        connected.append(time.monotonic())

    monkeypatch.setattr(torch.distributed, "init_process_group", late)
    with gloo(comm):
        entered = time.monotonic()
    assert min(comm.allgather(entered)) >= max(comm.allgather(connected[0]))


def test_no_rank_leaves_gloo_while_the_store_is_being_removed(comm, monkeypatch):
    stores, file_store, rmtree = [], torch.distributed.FileStore, shutil.rmtree

    def recorded(path, size):
        stores.append(Path(path))
        return file_store(path, size)

    def late(*arguments, **options):
        time.sleep(0.2 * (comm.rank == 0))
        rmtree(*arguments, **options)

    monkeypatch.setattr(torch.distributed, "FileStore", recorded)
    monkeypatch.setattr(shutil, "rmtree", late)
    with gloo(comm):
        assert stores[0].exists()
    assert comm.allgather(stores[0].parent.exists()) == [False, False]


def test_limits_do_not_apply_on_another_link(comm):
    assert not measure_link(comm, 10**9)[1]


def own_weight(rank):
    def loss(module, step):
        return (module(torch.eye(2)[rank]) - 3).square().sum()

    module = partial(torch.nn.Linear, 2, 1, bias=False)
    return TorchWorkload(module, partial(torch.optim.SGD, lr=0.1), loss)


def test_every_method_is_timed_beside_the_floor_and_must_learn_from_its_peer(comm, monkeypatch):
    monkeypatch.setattr(slow_link, "workload", own_weight)
    monkeypatch.setattr(slow_link, "keep_freed_memory", lambda: None)
    methods = {
        "ours": mpiddl_strategy("ssp:1,period=2"),
        "silent": lambda module, optimizer: (module, optimizer),
        "frozen": mpiddl_strategy("local:2", "sgd:1e-9"),
    }
    timings, progress = slow_link._measure(comm, methods, 3, steps=2)
    assert {name: one.shape for name, one in timings.items()} == dict.fromkeys(
        ["floor", *methods], (3,)
    )
    assert [row.holds for row in progress] == [True, False, False]
