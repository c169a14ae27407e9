"""Tests of `mpiddl launch` that share one job of three ranks; test_launch.py starts it."""

import re
from contextlib import contextmanager
from copy import deepcopy
from datetime import timedelta
from functools import partial

import pytest
import torch
import torch.distributed as dist
from mpi4py import MPI
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook
from torch.nn.parallel import DistributedDataParallel as DDP

import mpiddl
from mpiddl.pytorch import DistributedOptimizer, init_process_group
from tests.mpiddl_extras.launch.scripts import collectives, features
from tests.mpiddl_extras.launch.scripts.features import batches, loss, network, train
from tests.mpiddl_extras.launch.scripts.in_process import call
from tests.sampling import sweep

WORLD = MPI.COMM_WORLD
RANK = WORLD.rank
DILOCO = "momentum:0.7,nesterov=yes"


@contextmanager
def by_hand():
    init_process_group()
    try:
        yield
    finally:
        dist.destroy_process_group()


def seeded(function):
    torch.manual_seed(RANK)
    return function


def values(models):
    return [tensor.clone() for model in models for tensor in model.state_dict().values()]


def options(variant, outer=None):
    return ["--variant", variant, *(["--outer", outer] if outer else [])]


def test_every_operation_of_the_process_group():
    with by_hand():
        collectives.check_all()


def test_a_script_gets_the_group_for_any_backend_and_never_sees_a_server():
    def script():
        dist.monitored_barrier(group := dist.new_group(backend="nccl"))
        collectives.objects(RANK, range(2))
        with pytest.raises(mpiddl.ConfigurationError, match="includes the dedicated servers"):
            mpiddl.Trainer(torch.ones(1).numpy(), "bsp")
        return mpiddl.rank(), mpiddl.size(), dist.get_world_size(group), dist.get_backend(group)

    found = call(script, *options("bsp / ps:servers=1"))
    assert found == ((RANK, 2, 2, "mpiddl") if RANK < 2 else None)


def test_sync_batch_norm_gets_the_statistics_of_all_ranks(monkeypatch):
    """PyTorch has its kernels for GPUs only, so these stand in for them."""

    def gather(x, means, inverses, running_mean, running_var, momentum, eps, counts):
        weights = counts[:, None] / counts.sum()
        mean = (weights * means).sum(0)
        return mean, (weights * (inverses**-2 + (means - mean) ** 2)).sum(0) ** -0.5

    def backward(g, x, mean, inverse, weight, total, moment, counts):
        return (g - (total + (x - mean) * inverse**2 * moment) / counts.sum()) * inverse

    kernels = {
        "stats": lambda x, eps: (x.mean(0), (x.var(0, False) + eps) ** -0.5),
        "gather_stats_with_counts": gather,
        "elemt": lambda x, weight, bias, mean, inverse, eps: (x - mean) * inverse,
        "backward_reduce": lambda g, x, mean, *_: (g.sum(0), (g * (x - mean)).sum(0), None, None),
        "backward_elemt": backward,
    }
    for name, kernel in kernels.items():
        monkeypatch.setattr(torch, f"batch_norm_{name}", kernel)
    whole = torch.randn(9, 4, generator=torch.Generator().manual_seed(0)).double().requires_grad_()
    nn.functional.batch_norm(whole, None, None, training=True).pow(3).sum().backward()
    own = whole.detach().split([2, 3, 4])[RANK].requires_grad_()
    with by_hand():
        arguments = None, None, None, None, 1e-5, 0.1, dist.group.WORLD, 3
        nn.modules._functions.SyncBatchNorm.apply(own, *arguments).pow(3).sum().backward()
    torch.testing.assert_close(own.grad, whole.grad.split([2, 3, 4])[RANK])


def test_a_call_that_nobody_answers_times_out():
    init_process_group(timeout=timedelta(seconds=0.1))
    if RANK == 0:
        with pytest.raises(mpiddl.Timeout, match="waits for other ranks in recv"):
            dist.recv(torch.ones(1), 1)
    WORLD.Barrier()
    if RANK == 1:
        dist.send(torch.ones(1), 0)
    dist.destroy_process_group()


@pytest.mark.parametrize(
    "feature", features.QUICK + sweep(quick=[], full=[features.compiled]), ids=lambda f: f.__name__
)
def test_the_default_variant_equals_ddp(feature):
    with by_hand():  # PyTorch's own reducer
        expected = values(seeded(feature)())
    found = values(call(seeded(feature)))
    torch.testing.assert_close(found, expected, rtol=0, atol=1e-12)


def loop(model, optimizer, steps=11):
    """Train with a loss scale; rank 1 has an overflow in one step."""
    scaler = torch.amp.GradScaler("cpu")
    for step, x in enumerate(batches(steps).float()):
        model.zero_grad()
        factor = float("inf") if (step, RANK) == (2, 1) else 1
        scaler.scale(loss(model, x) * factor).backward()
        scaler.step(optimizer)
        scaler.update()


def with_optimizer(variant, outer, run=loop, model=None):
    model = model or network().float()
    with DistributedOptimizer(model, adam(model), variant, outer=outer) as opt:
        if opt.is_worker:
            run(model, opt)
    return model if opt.is_worker else None, opt


def adam(model):
    return torch.optim.Adam(model.parameters(), 0.01)


DETERMINISTIC = [
    ("bsp / allreduce:auto / ef+powersgd:2", None),
    ("bsp / allreduce / qsgd:4 / layerwise", None),
    ("local:4 / allreduce:auto / int8", None),
    ("local:4", DILOCO),
    ("post_local:3,after=5", None),
    ("ssp:2 / allreduce", None),
    ("bsp / ps", None),
    ("local:3 / ps:servers=1 / ef+topk:0.2", DILOCO),
    ("ssp:0 / ps:servers=1", None),
    ("ssp:2 / ps:servers=2", None),  # deterministic, with one worker
    ("bsp / gossip:path", None),
    ("local:2 / gossip:path", None),
    ("local:2 / shared", None),
]


@pytest.mark.parametrize(("variant", "outer"), DETERMINISTIC)
def test_a_variant_equals_distributed_optimizer(variant, outer, capsys, monkeypatch):
    def script():
        model = DDP(network().float())
        loop(model, adam(model))
        return model

    with monkeypatch.context() as patch:  # keep each worker's own model: its mean rounds otherwise
        patch.setattr("mpiddl.runtime.session.Session._average_models", lambda self: ())
        expected, opt = seeded(with_optimizer)(variant, outer)
    found = call(seeded(script), *options(variant, outer))
    if "gossip" in variant:  # launch ends with the mean
        for parameter in expected.parameters():
            parameter.data = sum(WORLD.allgather(parameter.data)) / WORLD.size
    if opt.is_worker:
        torch.testing.assert_close(values([found]), values([expected]), rtol=0, atol=0)
    line = capsys.readouterr().err
    sent = sum(WORLD.allgather(opt.bytes_sent)[: opt.workers]) / opt.workers
    if RANK == 0:
        assert f"mpiddl: {opt.variant}" in line
        assert f": per worker {opt.steps} steps, {sent:,.0f} bytes sent" in line
    else:
        assert "mpiddl:" not in line


@pytest.mark.parametrize("early", [False, True], ids=["after wrapping", "before wrapping"])
@pytest.mark.parametrize(
    ("variant", "outer"), [("bsp / allreduce / ef+powersgd:2", None), ("local:4", DILOCO)]
)
def test_each_ranks_own_state_dicts_resume_in_the_middle_of_a_round(variant, outer, early):
    def script(first, last, saved=None):
        modules = nn.Sequential(network(), network())
        optimizer = adam(modules)

        def load():
            modules.load_state_dict(saved[0])
            optimizer.load_state_dict(saved[1])

        if saved and early:
            optimizer.load_state_dict(saved[1])
        model = nn.Sequential(*map(DDP, modules))
        if saved:
            modules.load_state_dict(saved[0]) if early else load()
        for x in batches(11)[first:last]:
            model.zero_grad()
            loss(model, x).backward()
            optimizer.step()
        return deepcopy((modules.state_dict(), optimizer.state_dict()))

    def run(*arguments):
        return call(seeded(partial(script, *arguments)), *options(variant, outer))

    whole, saved = run(0, 11), run(0, 6)
    torch.testing.assert_close(run(6, 11, saved)[0], whole[0], rtol=0, atol=0)
    plain = {key: saved[1][key] for key in ("state", "param_groups")}
    with pytest.warns(UserWarning, match="does not restore"):
        lossy = run(6, 11, (saved[0], plain))
    assert not torch.equal(lossy[0]["0.0.weight"], whole[0]["0.0.weight"])


class Wrapper(torch.optim.Optimizer):
    def __init__(self, *inner):
        super().__init__([p for one in inner for p in one.param_groups[0]["params"]], {})
        self.inner = inner

    def step(self):
        for one in self.inner:
            one.step()


@pytest.mark.parametrize("optimizers", ["two", "nested", "an idle one"])
def test_a_step_is_counted_once_for_all_optimizers(optimizers):
    def script():
        model = DDP(network())
        both = [adam(model.module[0]), adam(model.module[2])]
        stepping = {"two": both, "nested": [Wrapper(*both)], "an idle one": [adam(model)]}
        return train(model, *stepping[optimizers], count=7)

    expected, _ = seeded(with_optimizer)("local:3", None, partial(train, count=7), network())
    found = call(seeded(script), *options("local:3"))
    torch.testing.assert_close(values(found), values([expected]), rtol=0, atol=0)


def test_the_closing_line_compares_with_dense_gradients(capsys):
    for variant, share in (("bsp", 100), ("bsp / allreduce:native", 100), ("local:3", 33.3)):
        call(lambda: train(DDP(network())), *options(variant))
        line = capsys.readouterr().err
        pattern = rf"\({share} % of dense all-reduce\), [0-9.]+ of [0-9.]+ s waiting[\n.]"
        assert RANK or re.search(pattern, line), line


CELLS = [
    f"{sync} / {'allreduce:quorum=2' if (sync, place) == ('asp', 'allreduce') else place}"
    for sync in ("bsp", "local:2", "ssp:1", "asp")
    for place in ("allreduce", "ps", "gossip:ring")
]


@pytest.mark.parametrize("variant", [*CELLS, "asp / ps:servers=1", "asp / pairwise:path"])
def test_every_cell_trains_beside_the_scripts_collectives(variant):
    def script():
        model = nn.Sequential(DDP(network(nn.BatchNorm1d(12))), DDP(network()))
        optimizer, losses, x = adam(model), [], batches()[0]
        for _ in range(12):
            optimizer.zero_grad()
            (value := loss(model, x)).backward()
            optimizer.step()
            dist.all_reduce(value := value.detach())
            losses.append(value.item())
        dist.destroy_process_group()
        assert losses[-1] < 0.9 * losses[0]
        return sum(one.sum().item() for one in model.parameters())

    sums = [one for one in WORLD.allgather(call(seeded(script), *options(variant))) if one]
    assert len(set(sums)) == 1


@pytest.mark.parametrize(
    "variant",
    ["ssp:1 / ps", "ssp:1 / ps:servers=1", "bsp / ps:backup=1", "ssp:1 / gossip:ring"]
    + ["asp / allreduce:quorum=majority"],
)
def test_workers_reach_a_barrier_after_different_numbers_of_rounds(variant):
    def script():
        model = nn.Sequential(DDP(network()), DDP(network()))
        for epoch in range(3):
            train(model, count=7 if RANK == epoch % 2 else 1)
            dist.barrier()
        train(model, count=1 if RANK else 7)
        return True

    assert call(script, *options(variant)) or RANK == 2


def join():
    with (model := DDP(network())).join():
        train(model)


def train_a_copy():
    train(deepcopy(DDP(network())))


def train_after_destroying():
    model = DDP(network())
    dist.destroy_process_group()
    train(model)


def delayed():
    model = network()
    named = [("0.bias", model[0].bias)]
    DDP(model, delay_all_reduce_named_params=named, param_to_hook_all_reduce=model[0].weight)


def wrong_size():
    dist.destroy_process_group()
    dist.init_process_group("gloo", "tcp://127.0.0.1:1", rank=RANK, world_size=8)


REFUSED = {
    "join()": join,
    "hook fp16_compress_hook": lambda: DDP(network()).register_comm_hook(None, fp16_compress_hook),
    "FSDP": lambda: dist.fsdp.FullyShardedDataParallel(network()),
    "support FSDP": lambda: dist.fsdp.fully_shard(network()),
    "multiprocessing.spawn": lambda: torch.multiprocessing.spawn(print, nprocs=2),
    "copied or unpickled": train_a_copy,
    "group was destroyed": train_after_destroying,
    "delay_all_reduce_named_params": delayed,
    "mixed_precision": lambda: DDP(network(), mixed_precision=object()),
    "ZeroRedundancyOptimizer": features.sharded_optimizer,
    "world_size=8": wrong_size,
    "built no DistributedDataParallel": lambda: train(network()),
}


@pytest.mark.parametrize("name", REFUSED)
def test_what_cannot_be_honoured_is_refused_by_name(name, capsys):
    with pytest.raises(SystemExit, match="2"):
        call(REFUSED[name], *options("local:2"))
    message = capsys.readouterr().err
    assert RANK or re.search(f"mpiddl: error: .*{re.escape(name)}", message), message


def test_a_script_without_ddp_is_told_so_early_and_at_the_end(capsys):
    call(lambda: train(network()))
    lines = capsys.readouterr().err.splitlines()
    assert ["no DistributedDataParallel" in line for line in lines] == ([] if RANK else [True] * 2)


@pytest.mark.parametrize(
    ("given", "message"),
    [
        (options("bps"), "bsp"),
        (options("bsp / ps:servers=3"), "leaves no worker"),
        (options("local:2", "adamm"), "adamm"),
        (["--seed", str(RANK)], "ranks disagree"),
        (["missing.py"], "no file missing.py"),
    ],
    ids=range(5),
)
def test_bad_options_are_reported_before_the_script_starts(given, message, capsys):
    with pytest.raises(SystemExit, match="2"):
        call(pytest.fail, *given)
    assert RANK or message in capsys.readouterr().err
