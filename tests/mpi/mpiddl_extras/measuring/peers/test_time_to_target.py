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

from mpiddl_extras.measuring.peers import slow_link, time_to_target  # noqa: E402
from mpiddl_extras.measuring.peers.loops import TorchWorkload, ddp, mpiddl_strategy  # noqa: E402
from mpiddl_extras.measuring.peers.theirs import gloo  # noqa: E402
from mpiddl_extras.measuring.peers.transformer import measure_link  # noqa: E402

pytestmark = pytest.mark.mpi


def regression(random):
    inputs = torch.eye(2)

    def loss(module, step=0):
        return (module(inputs) - 3).square().mean()

    return TorchWorkload(
        partial(torch.nn.Linear, 2, 1), partial(torch.optim.SGD, lr=0.3), loss
    ), loss


def compared(comm, monkeypatch, **constants):
    for name, value in (constants | {"VARIANTS": ["ours"], "TARGET": 0.01}).items():
        monkeypatch.setattr(time_to_target, name, value)
    with gloo(comm):
        return {row.label: row for row in time_to_target.time_to_target(comm)}


@pytest.mark.parametrize(("outer", "trains"), [(None, True), ("sgd:1e-9", False)])
def test_a_variant_that_does_not_train_meets_no_limit(comm, monkeypatch, outer, trains):
    rows = compared(
        comm,
        monkeypatch,
        _digits=regression,
        MAX_STEPS=16,
        HOOKS={"DDP, fp16": time_to_target.HOOKS["DDP, fp16"]},
        mpiddl_strategy=lambda _: mpiddl_strategy("local:8", outer),
    )
    assert rows["ours"].unit.startswith("s to loss" if trains else "seeds missed")
    for baseline in ("DDP", "best hook"):
        assert (rows[f"best variant vs {baseline}"].median > 0) == trains


def test_the_speedup_must_hold_against_every_hook(comm, monkeypatch):
    seconds = {"ours": (17, 9, 12), "steady": (12, 12.6, 17), "close": (13, 9, 13), ddp: (30,) * 3}
    row = compared(
        comm,
        monkeypatch,
        loss_curve=lambda comm, method, seed: [(8, seconds[method][seed], 0.0)],
        HOOKS={"steady": "steady", "close": "close"},
        mpiddl_strategy=str,
        MIN_DIGITS_SPEEDUPS=(None, 1.3),
    )["best variant vs best hook"]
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
    monkeypatch.setattr(slow_link, "retain_all_freed_memory", lambda: None)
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
