"""What torchrun, DDP and the process group offer works under `mpiddl launch`, or is refused.

These tests share the job of checks.py. The lists are those of the installed PyTorch.
"""

import inspect
import os
import re
import time
from datetime import timedelta

import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
import torch.distributed.run
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

import mpiddl
from mpiddl_extras.launch import servers
from mpiddl_extras.pytorch.flat import can_alias
from mpiddl_extras.pytorch.process_group import group as process_group
from mpiddl_extras.pytorch.process_group import transfer
from tests.mpiddl_extras.launch.scripts import collectives
from tests.mpiddl_extras.launch.scripts.checks import RANK, WORLD, by_hand, options, seeded, values
from tests.mpiddl_extras.launch.scripts.features import batches, loss, network, train
from tests.mpiddl_extras.launch.scripts.in_process import call


def exchanges_ranks(group):
    received = torch.empty(WORLD.size)
    group.alltoall_base(received, torch.full([WORLD.size], float(RANK)), [], []).wait()
    return received.tolist() == [*range(WORLD.size)]


INHERITED = {  # members of the group that need no backend, and a check of each
    "alltoall_base": exchanges_ranks,  # it calls all_to_all_single
    "rank": lambda group: group.rank() == RANK,
    "size": lambda group: group.size() == WORLD.size,
    "name": lambda group: group.name() == "mpiddl",
    "bound_device_id": lambda group: group.bound_device_id is None,
    "boxed": lambda group: group.boxed() is not None,
    "unbox": lambda group: group.unbox(group.boxed()).size() == WORLD.size,
}


def test_every_member_of_the_process_group_works_or_is_refused():
    members = {name for name in dir(dist.ProcessGroup) if name[0].islower()}
    assert members - set(vars(process_group.ProcessGroup)) <= set(INHERITED)
    with by_hand():
        group = dist.new_group(group_desc="ours")
        assert group.group_desc == "ours"
        for name in members & set(INHERITED):
            assert INHERITED[name](group), name
        for name in members & set(process_group.UNSUPPORTED):
            with pytest.raises(mpiddl.ConfigurationError, match=name):
                getattr(group, name)()


def ddp_arguments():
    """Return values other than the defaults, in sets that can be combined."""
    first = {
        "device_ids": [],
        "output_device": 0,
        "dim": 1,
        "broadcast_buffers": False,
        "init_sync": False,
        "process_group": dist.new_group(),
        "bucket_cap_mb": 1,
        "find_unused_parameters": True,
        "skip_all_reduce_unused_params": True,
        "check_reduction": True,
        "lazy_bucket_allocation": True,
    }
    second = {
        "forward_sync_buffers": False,
        "device_mesh": dist.device_mesh.init_device_mesh("cpu", (WORLD.size,)),
        "bucket_cap_mb_list": [1, 2],
        "gradient_as_bucket_view": True,
        "batched_grad_copy": True,
        "static_graph": True,
    }
    return first, second


@pytest.mark.filterwarnings("ignore::FutureWarning")
def test_every_argument_of_ddp_works_or_is_refused():
    refused = {"delay_all_reduce_named_params", "param_to_hook_all_reduce", "mixed_precision"}
    untested = set(inspect.signature(DDP).parameters) - refused - {"module"}

    def script():
        models = []
        for arguments in ddp_arguments():
            arguments = {name: arguments[name] for name in arguments.keys() & untested}
            torch.manual_seed(0)
            model = DDP(network(nn.BatchNorm1d(12)), **arguments)
            models += seeded(train)(model, count=2)
        return models

    with by_hand():
        assert not untested.difference(*ddp_arguments())
        expected = values(script())
    torch.testing.assert_close(values(call(script)), expected, rtol=0, atol=1e-9)


def test_every_argument_of_init_process_group_is_accepted():
    arguments = {
        "backend": "cpu:gloo,cuda:nccl",
        "init_method": "env://",
        "timeout": timedelta(minutes=7),
        "world_size": WORLD.size,
        "rank": RANK,
        "store": dist.HashStore(),
        "group_name": "ours",
        "pg_options": object(),
        "device_id": torch.device("cuda", 0),
        "enable_reconfigure": False,
    }
    names = inspect.signature(dist.init_process_group).parameters

    def script():
        for name in filter(lambda name: name[0] != "_", names):
            dist.destroy_process_group()
            dist.init_process_group(**{name: arguments[name]})
            dist.barrier(dist.new_group(device_id=arguments["device_id"]))

    call(script)


def test_every_variable_that_torchrun_documents_is_set():
    documented = set(re.findall(r"(?m)^\d+\. ``([A-Z_]+)`` - ", torch.distributed.run.__doc__))
    assert "LOCAL_RANK" in documented
    assert documented - call(lambda: set(os.environ)) == {"PYTHON_EXEC"}  # which the user sets


def test_workers_are_numbered_host_by_host(monkeypatch):
    monkeypatch.setattr(servers, "first_rank_on_host", lambda comm: comm.rank % 2, raising=False)

    def script():
        train(DDP(network()))
        return int(os.environ["RANK"]), dist.get_rank(), mpiddl.rank()

    assert call(script) == ([0, 2, 1][RANK],) * 3
    assert call(script, *options("bsp / ps:servers=1")) == ((RANK,) * 3 if RANK < 2 else None)


def test_long_messages_are_sent_in_pieces(monkeypatch):
    monkeypatch.setattr(transfer, "MESSAGE_BYTES", 24)
    with by_hand():
        collectives.movements(RANK, range(WORLD.size))
        collectives.objects(RANK, range(WORLD.size))
        if RANK:
            dist.send(torch.full([20], RANK), 0)
            dist.send(torch.ones(12), 0, tag=1)
        for peer in range(1, WORLD.size) if RANK == 0 else ():
            sender = dist.recv(x := torch.zeros(20, dtype=torch.int64))
            assert x.tolist() == [sender] * 20
            receiving = dist.irecv(torch.zeros(13), peer, tag=1)
            with pytest.raises(mpiddl.BufferMismatch, match="sent 48 bytes to a tensor of 52"):
                receiving.wait()
        work = dist.isend(torch.ones(13), RANK)
        dist.recv(torch.ones(13), RANK)
        work.wait()
        assert [piece.nbytes for piece in work.pieces] == [24, 24, 4]


@pytest.mark.parametrize("seconds", [0, 0.2])
def test_a_monitored_barrier_names_the_late_rank(seconds):
    def script():
        if RANK != 1:
            with pytest.raises(RuntimeError, match=r"rank 1(, \d)? did not|rank 0, 1 did not"):
                dist.monitored_barrier(timeout=timedelta(seconds=seconds))
        WORLD.Barrier()
        if RANK == 1:
            dist.monitored_barrier()

    call(script)


def test_the_timeout_of_a_collective_is_a_runtime_error_as_in_gloo():
    def script():
        if RANK != 1:
            with pytest.raises(RuntimeError, match="no progress .* in barrier"):
                dist.group.WORLD.barrier(timedelta(seconds=0.1))
        WORLD.Barrier()
        if RANK == 1:
            dist.barrier()

    call(script)


@pytest.mark.parametrize("variant", ["bsp", "local:2"])
def test_the_groups_timeout_covers_the_exchange_and_names_the_late_rank(variant, capsys):
    def script():
        model = DDP(network())
        dist.group.WORLD.set_timeout(timedelta(seconds=0.3))
        try:
            if RANK != 1:
                train(model)
        finally:
            WORLD.Barrier()
        raise mpiddl.Timeout("the late rank gives up")

    with pytest.raises(SystemExit, match="1"):
        call(script, *options(variant))
    assert RANK or re.search("Held up by .*rank 1 on host", capsys.readouterr().err)


def test_a_rank_may_go_on_after_the_others_for_longer_than_the_timeout():
    def script():
        (model,) = train(DDP(network()))
        dist.group.WORLD.set_timeout(timedelta(seconds=0.05))
        time.sleep(0.3 * (RANK == 0))
        return model

    call(script, *options("local:4"))


def test_a_checkpoint_is_saved_in_the_background(tmp_path):
    def script():
        folder = WORLD.bcast(tmp_path)
        dcp.async_save({"x": torch.arange(3)}, checkpoint_id=folder).result()
        dcp.load(state := {"x": torch.zeros(3, dtype=torch.int64)}, checkpoint_id=folder)
        return state["x"].tolist()

    assert call(script) == [0, 1, 2]


@pytest.mark.parametrize("schedule", ["whole", "layerwise"])
def test_a_pass_after_one_that_failed_is_refused_with_that_cause(schedule, capsys):
    def script():
        model = DDP(network())
        x = batches()[0]
        hook = model.module[0].weight.register_hook(lambda gradient: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            loss(model, x).backward()
        hook.remove()
        loss(model, x).backward()

    with pytest.raises(SystemExit, match="2"):
        call(script, *options(f"bsp / allreduce / identity / {schedule}"))
    assert RANK or "ended with an exception" in capsys.readouterr().err


def test_replicas_that_ddp_would_leave_different_are_refused(capsys):
    with pytest.raises(SystemExit, match="2"):
        call(seeded(lambda: DDP(network(), init_sync=False)))
    assert RANK or "init_sync=False" in capsys.readouterr().err


def test_a_parameter_that_left_its_device_is_not_moved_back():
    assert not can_alias(torch.zeros(2, device="meta"), torch.zeros(2))


@pytest.mark.parametrize("device", ["cpu", torch.device("cpu")])
def test_a_script_may_name_the_cpu_as_it_would_name_a_gpu(device):
    def script(**devices):
        return values(train(DDP(network(), **devices)))

    found = call(seeded(lambda: script(device_ids=[device], output_device=device)))
    torch.testing.assert_close(found, call(seeded(script)), rtol=0, atol=0)
