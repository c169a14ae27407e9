"""`DistributedOptimizer` against DDP, its hooks and PostLocalSGDOptimizer, in float64."""

import warnings
from contextlib import nullcontext
from copy import deepcopy

import numpy as np
import pytest

import mpiddl
from mpiddl.errors import CheckpointError, ConfigurationError

torch = pytest.importorskip("torch")
nn = torch.nn
pytestmark = [
    pytest.mark.mpi(min_size=2),
    pytest.mark.enough(3),
    pytest.mark.filterwarnings("error:the replicas", "error:an averaged gradient"),
]
STEPS = 20


@pytest.fixture(scope="module")
def gloo(tmp_path_factory):
    from mpi4py.MPI import COMM_WORLD as world

    store = world.bcast(tmp_path_factory.mktemp("gloo") / "store")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GLOO_SOCKET_IFNAME", "lo")
        torch.distributed.init_process_group(
            "gloo", init_method=store.as_uri(), rank=world.rank, world_size=world.size
        )
    yield nn.parallel.DistributedDataParallel
    torch.distributed.destroy_process_group()


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


def distributed(*arguments, **options):
    return mpiddl.pytorch.DistributedOptimizer(*arguments, **options)


@pytest.mark.parametrize("name", ["model", "optimizer", "steps"])
def test_what_the_exchange_holds_cannot_be_replaced(name):
    model = nn.Linear(1, 1)
    sgd = torch.optim.SGD(model.parameters(), lr=0.1)
    with distributed(model, sgd) as optimizer:
        with pytest.raises(AttributeError, match=name):
            setattr(optimizer, name, None)
        assert (optimizer.model, optimizer.optimizer, optimizer.steps) == (model, sgd, 0)


def mlp():
    return nn.Sequential(nn.Linear(12, 16), nn.Tanh(), nn.Linear(16, 12))


class Mixed(nn.Module):
    """Buffers, dropout, and tied, frozen, unused and sometimes unused parameters."""

    def __init__(self):
        super().__init__()
        self.first, self.tied = nn.Linear(12, 12), nn.Linear(12, 12)
        self.tied.weight = self.first.weight
        self.frozen = nn.Linear(12, 12).requires_grad_(False)
        self.norm, self.sometimes = nn.BatchNorm1d(12), nn.Linear(12, 12)
        self.never, self.scale = nn.Linear(2, 2), nn.Parameter(torch.ones(()))
        self.spectral = nn.utils.parametrizations.spectral_norm(nn.Linear(12, 12))

    def forward(self, x):
        h = nn.functional.dropout(self.norm(self.first(x).tanh()), 0.1)
        h = self.sometimes(h) if x[0, 0] > 0 else h
        return self.scale * self.tied(self.frozen(self.spectral(h)))


class Recomputed(nn.Module):
    def __init__(self):
        super().__init__()
        self.first, self.last = mlp(), mlp()

    def forward(self, x):
        from torch.utils.checkpoint import checkpoint

        return checkpoint(self.last, self.first(x), use_reentrant=True)


def channels_last():
    layers = nn.Unflatten(1, (3, 2, 2)), nn.Conv2d(3, 3, 3, padding=1), nn.Flatten()
    return nn.Sequential(*layers).to(memory_format=torch.channels_last)


class Sparse(nn.Module):
    def __init__(self):
        super().__init__()
        self.table = nn.Embedding(40, 12, sparse=True)

    def forward(self, x):
        return self.table((x[:, 0].abs() * 100).long() % 40)


def built(build, seed, dtype=torch.float64):
    torch.manual_seed(seed)
    return build().to(dtype)


def adamw(model):
    weights = [one for one in model.parameters() if one.ndim > 1]
    others = [one for one in model.parameters() if one.ndim < 2]
    groups = [{"params": weights}, {"params": others, "weight_decay": 0, "lr": 0.02}]
    return torch.optim.AdamW(groups, lr=0.01, weight_decay=0.1)


def loss_of(model):
    x = torch.randn(8, 12).to(next(model.parameters()).dtype)
    return (model(x) - x.roll(1, 1)).square().mean()


def train(model, opt, steps=STEPS, scheduler=None, no_sync=None, clip=True, to_none=True):
    for _ in range(steps):
        opt.zero_grad(to_none)
        if no_sync:
            with no_sync():
                loss_of(model).backward()
        loss_of(model).backward()
        if clip:
            nn.utils.clip_grad_norm_(model.parameters(), 0.3)
        opt.step()
        if scheduler:
            scheduler.step()


def distance(ours, theirs):
    pairs = zip(ours.parameters(), theirs.parameters(), strict=True)
    return np.max([(a - b).abs().max().item() for a, b in pairs])


def schedule(opt):
    return torch.optim.lr_scheduler.MultiStepLR(opt, [5, 9], 0.5)


@pytest.mark.filterwarnings("error:.*lr_scheduler")
@pytest.mark.parametrize(
    ("build", "variant", "accumulate", "to_none"),
    [
        (mlp, "bsp / allreduce:auto", None, False),
        (mlp, "bsp / allreduce / ef+identity / partitioned:256B,credit=512B", "no_sync", True),
        (Mixed, "bsp / allreduce:native / identity / layerwise", None, True),
        (Mixed, "bsp", "no_sync", True),
        (Mixed, "bsp", "twice", False),
        (Recomputed, "bsp / allreduce / identity / layerwise", None, True),
        (channels_last, "bsp", "no_sync", True),
    ],
)
def test_equals_ddp(comm, gloo, build, variant, accumulate, to_none):
    theirs = gloo(built(build, comm.rank), find_unused_parameters=build is Mixed)
    opt, modes = adamw(theirs), {None: None, "twice": nullcontext}
    train(theirs, opt, STEPS, schedule(opt), modes.get(accumulate, theirs.no_sync), True, to_none)
    ours = built(build, comm.rank)
    with distributed(ours, adamw(ours), variant) as opt:
        assert isinstance(opt, torch.optim.Optimizer)
        train(ours, opt, STEPS, schedule(opt), modes.get(accumulate, opt.no_sync), True, to_none)
    assert distance(ours, theirs) < 1e-12
    assert opt._exchange.core.clock == STEPS * (1 + (accumulate == "twice"))
    for own, expected in zip(ours.buffers(), comm.allgather([*theirs.buffers()])[0], strict=True):
        torch.testing.assert_close(own, expected, rtol=0, atol=1e-12)


def test_averaging_updates_differs_from_ddp(comm, gloo):
    theirs = gloo(built(mlp, comm.rank))
    train(theirs, adamw(theirs))
    ours = built(mlp, comm.rank)
    with distributed(ours, adamw(ours), "bsp", outer="sgd:1") as opt:
        train(ours, opt)
    assert distance(ours, theirs) > 1e-3


def test_sparse_gradients_equal_ddp(comm, gloo):
    theirs = gloo(built(Sparse, comm.rank))
    train(theirs, torch.optim.SparseAdam(theirs.parameters()), clip=False)
    ours = built(Sparse, comm.rank)
    with distributed(ours, torch.optim.SparseAdam(ours.parameters())) as opt:
        train(ours, opt, clip=False)
    assert distance(ours, theirs) < 1e-12


@pytest.mark.parametrize(("warmup", "variant"), [(3, "post_local:4,after=4"), (None, "local:4")])
def test_equals_post_local_sgd(comm, gloo, warmup, variant):
    from torch.distributed.algorithms.ddp_comm_hooks import post_localSGD_hook as hooks
    from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager
    from torch.distributed.optim import PostLocalSGDOptimizer

    theirs = gloo(built(mlp, comm.rank))
    state = hooks.PostLocalSGDState(None, None, warmup or 0, post_local_gradient_allreduce=False)
    theirs.register_comm_hook(state, hooks.post_localSGD_hook)
    train(theirs, PostLocalSGDOptimizer(adamw(theirs), PeriodicModelAverager(4, 3)), to_none=False)
    ours = built(mlp, comm.rank)
    with distributed(ours, adamw(ours), variant) as opt:
        train(ours, opt, to_none=False)
    assert distance(ours, theirs) < 1e-12


def test_equals_the_powersgd_hook(comm, gloo, monkeypatch):
    from torch.distributed.algorithms.ddp_comm_hooks import powerSGD_hook as hooks

    def q_for(columns):
        return np.random.default_rng(columns).normal(size=(2, columns))

    def randn(*shape, draw=torch.randn, **options):
        return torch.from_numpy(q_for(shape[-2]).T).reshape(shape) if options else draw(*shape)

    initial = np.concatenate([q_for(12).ravel(), q_for(16).ravel()])
    monkeypatch.setattr("mpiddl.compression.powersgd.shared_normals", lambda like, key: initial)
    monkeypatch.setattr(torch, "randn", randn)
    theirs = gloo(built(mlp, comm.rank))
    state = hooks.PowerSGDState(None, 2, start_powerSGD_iter=2, min_compression_rate=1)
    theirs.register_comm_hook(state, hooks.powerSGD_hook)
    train(theirs, adamw(theirs))
    ours = built(mlp, comm.rank)
    with distributed(ours, adamw(ours), "bsp / allreduce / ef+after:2*powersgd:2") as opt:
        train(ours, opt)
    assert "efg+" in opt.variant
    assert distance(ours, theirs) < 1e-12


def nesterov(parameters):
    return torch.optim.SGD(parameters, lr=0.7, momentum=0.9, nesterov=True)


@pytest.mark.parametrize("form", ["string", "function", "instance"])
def test_outer_optimizer_gives_diloco(comm, form):
    theirs = built(channels_last, 0)
    ours, shared, inner = deepcopy(theirs), deepcopy(theirs), adamw(theirs)
    outer = nesterov(shared.parameters())
    torch.manual_seed(comm.rank)
    for steps in (4, 4, 2):  # close() completes the last round
        train(theirs, inner, steps)
        for old, new in zip(shared.parameters(), theirs.parameters(), strict=True):
            old.grad = sum(comm.allgather(old.data - new.data)) / comm.size
        outer.step()
        theirs.load_state_dict(shared.state_dict())
    forms = {"string": "momentum:0.7,nesterov=yes", "function": nesterov, "instance": outer}
    torch.manual_seed(comm.rank)
    with distributed(ours, adamw(ours), "local:4", outer=forms[form]) as opt:
        train(ours, opt, 10)
    assert distance(ours, theirs) < 1e-12


@pytest.mark.parametrize(("delay", "equal"), [(1, True), (0, False), (2, False)])
def test_overlapped_diloco_applies_each_mean_one_round_late(comm, delay, equal):
    theirs = built(mlp, 0)
    ours, shared, inner = deepcopy(theirs), deepcopy(theirs), adamw(theirs)
    outer, means = nesterov(shared.parameters()), []
    torch.manual_seed(comm.rank)
    for pending in (delay, delay, delay, delay, 0):  # close() applies all that are pending
        train(theirs, inner, 4)
        pairs = zip(shared.parameters(), theirs.parameters(), strict=True)
        means.append([sum(comm.allgather(old.data - new.data)) / comm.size for old, new in pairs])
        while len(means) > pending:
            for parameter, mean in zip(shared.parameters(), means.pop(0), strict=True):
                parameter.grad = mean
            outer.step()
        theirs.load_state_dict(shared.state_dict())
    torch.manual_seed(comm.rank)
    with distributed(ours, adamw(ours), "ssp:1,period=4", outer=nesterov) as opt:
        train(ours, opt, 20)
    assert (distance(ours, theirs) < 1e-12) == equal


def test_buckets_are_sent_during_the_backward_pass(comm):
    model, sent = built(mlp, 0), []
    model[0].weight.register_hook(lambda gradient: sent.append(opt.bytes_sent))
    with distributed(model, adamw(model), "bsp / allreduce / identity / layerwise") as opt:
        train(model, opt, 1)
    assert 0 < sum(comm.allgather(sent[0])) < sum(comm.allgather(opt.bytes_sent))


@pytest.mark.parametrize("channel", ["identity", "ef+powersgd:2", "diff+topk:0.2"])
def test_autocast_and_an_overflow_on_one_rank(comm, channel):
    model = built(mlp, comm.rank, torch.float32)
    scaler, fused = (
        torch.amp.GradScaler("cpu", 8.0),
        torch.optim.Adam(model.parameters(), fused=True),
    )
    with distributed(model, fused, f"bsp / allreduce / {channel}") as opt:
        for step in range(6):
            opt.zero_grad()
            with torch.autocast("cpu", torch.bfloat16):
                loss = loss_of(model) * (torch.inf if (step, comm.rank) == (2, 1) else 1)
            scaler.scale(loss).backward()
            scaler.step(opt)
            scaler.update()
    assert (opt.steps, scaler.get_scale()) == (5, 4)
    assert distance(model, comm.allgather(model)[0]) == 0


@pytest.mark.parametrize(
    "variant",
    [
        *(f"{sync} / {on}" for sync in ("bsp", "local:3", "ssp:1") for on in ("ps", "gossip:ring")),
        "ssp:1 / allreduce / ef+topk:0.3",
        "bsp / allreduce / mc+topk:0.3",
        "bsp / shared",
        "asp / allreduce:quorum=solo",
        "asp / ps:servers=1 / qsgd:16 / layerwise",
        "asp / pairwise:ring",
    ],
)
def test_every_cell_trains(comm, variant):
    model = built(mlp, comm.rank, torch.float32)
    with distributed(model, adamw(model), variant) as opt:
        train(model, opt, 80) if opt.is_worker else opt.serve()
    assert np.mean([loss_of(model).item() for _ in range(20)]) < 0.7  # initially above 1


@pytest.mark.parametrize(
    ("build", "variant", "outer", "dtype"),
    [
        (Mixed, "bsp / allreduce:auto / ef+powersgd:2", None, torch.float32),
        (Mixed, "local:4 / allreduce / ef+sign", nesterov, torch.float32),
        (mlp, "post_local:2,after=9", None, torch.float32),
        (channels_last, "ssp:2", None, torch.float64),
        (mlp, "local:2 / ps / qsgd:4", "momentum:0.5", torch.bfloat16),
    ],
)
def test_resume_is_bitwise_identical(comm, folder, build, variant, outer, dtype):
    models = []
    for mode in ("uninterrupted", "save", "load"):
        model = built(build, 99 if mode == "load" else comm.rank, dtype)
        with distributed(model, adamw(model), variant, outer=outer) as opt:
            scheduler = schedule(opt)
            if mode == "load":
                opt.load(folder, {"scheduler": scheduler})
            train(model, opt, 7 - opt.steps, scheduler)
            if mode == "save":
                opt.save(folder, {"scheduler": scheduler})
                saved = mpiddl.load_model(folder, mean=False)
                alone = {k: torch.from_numpy(v) for k, v in saved.items()}
                copy = deepcopy(model)
                copy.load_state_dict(alone)
                assert comm.rank or distance(copy, model) == 0
            train(model, opt, 6, scheduler)
        models.append(model.state_dict())
        torch.testing.assert_close(models[-1], models[0], rtol=0, atol=0)
    with distributed(model, nesterov(model.parameters()), variant, outer=outer) as opt:
        with pytest.raises(CheckpointError, match="optimizer 'AdamW' there, 'SGD' here"):
            opt.load(folder)


def test_gradients_without_a_synchronized_backward_are_averaged_in_step(comm):
    model = nn.Linear(1, 1, bias=False).double()
    with distributed(model, torch.optim.SGD(model.parameters(), lr=1)) as opt:
        before = model.weight.item()
        if comm.rank == 1:
            model.weight.grad = torch.full_like(model.weight, comm.size)
        opt.step()
    assert model.weight.item() == before - 1


def test_a_parameter_unfrozen_later_is_refused(comm):
    model = built(Mixed, 0)
    with pytest.raises(ConfigurationError, match="frozen.weight was frozen"):
        with distributed(model, adamw(model)) as opt:
            train(model.requires_grad_(), opt, 1)


def test_unequal_steps_raise_on_all_ranks(comm):
    model = built(mlp, 0)
    with pytest.raises(ConfigurationError, match=r"rank 0 called close\(\) after 2 rounds"):
        with distributed(model, adamw(model)) as opt:
            train(model, opt, 2 + bool(comm.rank))


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda m: {"variant": "bsp / ps / sign / whole / sgd:1"}, "leave out the optimizer"),
        (lambda m: {"variant": "bsp / tracking:ring"}, "raw gradients"),
        (lambda m: {"outer": 0.7}, "outer must be"),
        (lambda m: {"optimizer": adamw(mlp())}, "none of the model's"),
        (lambda m: {"optimizer": torch.optim.SGD(m.parameters(), lr=2)}, "rank 1 has lr=2"),
        (lambda m: {"model": m.append(nn.LazyLinear(2))}, "not initialized"),
        (lambda m: {"model": m.append(nn.Linear(2, 2))}, "nothing where rank 1 has 3.weight"),
    ],
)
def test_a_bad_argument_on_one_rank_raises_on_all(comm, change, message):
    model = mlp()
    good = {"model": model, "optimizer": torch.optim.SGD(model.parameters(), lr=1)}
    with pytest.raises(ConfigurationError, match=message):
        distributed(**(good | change(model) if comm.rank == 1 else good))


def test_two_optimizers_need_separate_parameters(comm, gloo):
    theirs = gloo(built(mlp, comm.rank))
    train(theirs, adamw(theirs), 5, clip=False)
    ours = built(mlp, comm.rank)
    with pytest.raises(ConfigurationError, match="2.weight is trainable but not in the optimizer"):
        distributed(ours, adamw(ours[0]), "bsp / allreduce / sign")
    opts = [distributed(nn.ParameterList(ours[k].parameters()), adamw(ours[k])) for k in (0, 2)]
    with pytest.raises(ConfigurationError, match="another open DistributedOptimizer"):
        distributed(ours, adamw(ours))
    with opts[0], opts[1]:
        for _ in range(5):
            opts[1].zero_grad()
            train(ours, opts[0], 1, clip=False)
            opts[1].step()
    assert distance(ours, theirs) < 1e-12


def test_changes_that_bypass_the_exchange_are_refused(comm):
    model = built(mlp, 0)
    with distributed(model, adamw(model), "local:2") as opt:
        with pytest.raises(ConfigurationError, match="stepped directly"):
            opt.optimizer.step()
    opt.optimizer.step()


def test_gradients_of_a_closure_are_averaged(comm):
    model = built(mlp, comm.rank)
    with distributed(model, adamw(model)) as opt, opt.no_sync():
        opt.step(lambda: loss_of(model).backward())
    assert distance(model, comm.allgather(model)[0]) == 0


def test_a_backward_pass_on_one_rank_is_noticed(comm):
    def loop(model):
        with distributed(model, adamw(model)) as opt:
            if comm.rank == 0:
                loss_of(model).backward()
            train(model, opt, 3 + bool(comm.rank))

    with pytest.raises(ConfigurationError, match="averaged with one of another step"):
        loop(built(mlp, 0))


def test_a_local_overflow_counts_as_a_step_without_update(comm):
    models = []
    for enabled, factor in ((True, torch.inf), (False, 0)):
        models.append(model := built(mlp, comm.rank, torch.float32))
        scaler = torch.amp.GradScaler("cpu", enabled=enabled)
        with distributed(model, torch.optim.SGD(model.parameters(), 0.1), "local:2") as opt:
            for step in range(5):
                opt.zero_grad()
                scaler.scale(loss_of(model) * (factor if step == comm.rank == 1 else 1)).backward()
                if step == 3:
                    scaler.unscale_(opt)
                scaler.step(opt)
                scaler.update()
    assert distance(*models) == 0


@pytest.mark.parametrize("variant", ["bsp", "local:2"])
def test_checkpoint_of_accumulated_gradients_and_changing_buffers(comm, folder, variant):
    model = built(mlp, comm.rank)
    model.register_buffer("scale", torch.ones(1))
    with distributed(model, adamw(model), variant) as opt:
        with opt.no_sync():
            loss_of(model).backward()
        gradient, model.scale = model[0].bias.grad.clone(), torch.ones(3)
        opt.save(folder, {"ema": nn.Linear(1, 1)})
        train(model, opt, 1)
        model.scale = torch.full((2,), torch.nan)
        with pytest.raises(CheckpointError, match="not finite"):
            opt.save(folder)
        with pytest.raises(CheckpointError, match=r"extra\['ema'\] does not accept"):
            opt.load(folder, {"ema": nn.Linear(2, 2)})
        assert opt.steps == 1
        opt.load(folder)
    assert model.scale.tolist() == [1, 1, 1]
    assert torch.equal(model[0].bias.grad, gradient)


@pytest.mark.parametrize("memory", ["", "ef+", "mc+", "lp+", "diff+", "diana+"])
def test_compressing_a_mean_again_is_reported(comm, memory):
    def loop(micro_batches):
        model = built(mlp, 0)
        own = torch.optim.AdamW(model.parameters(), betas=(0.0, 0.999))  # mc has the momentum
        with distributed(model, own, f"bsp / allreduce:auto / {memory}qsgd:127") as opt:
            for set_to_none in (True, False, True):
                model.zero_grad(set_to_none)
                with opt.no_sync():
                    loss_of(model).backward()
                for _ in range(micro_batches):
                    loss_of(model).backward()
                opt.step()

    with warnings.catch_warnings(action="error"):
        loop(1)
    if memory in ("", "ef+"):
        expected = pytest.warns(UserWarning, match="no_sync")
    else:
        expected = pytest.raises(ConfigurationError, match="no_sync")
    with expected:
        loop(2)


def test_the_extra_state_may_repeat_the_model(comm, folder):
    model = built(mlp, 0)
    with distributed(model, adamw(model), "local:2") as opt:
        train(model, opt, 3)
        opt.save(folder, {"model": model, "optimizer": opt})
        train(model, opt, 3)
        expected = model[0].weight.clone()
        opt.load(folder, {"model": model, "optimizer": opt})
        train(model, opt, 3)
        assert torch.equal(model[0].weight, expected)


@pytest.mark.parametrize("variant", ["bsp", "local:4"])
@pytest.mark.parametrize("ddp_first", [True, False])
def test_a_second_reducer_is_refused_in_either_order(comm, gloo, variant, ddp_first):
    model, other = built(mlp, 0), built(mlp, 0)
    ddp = gloo(nn.Sequential(model)) if ddp_first else None
    with distributed(model, adamw(model), variant) as opt:
        train(model, opt, 1)  # a DDP object that is not used does no harm
        loss_of(gloo(other)).backward()
        with pytest.raises(ConfigurationError, match="DistributedDataParallel and a Distrib"):
            loss_of(ddp or gloo(model))
    loss_of(ddp or gloo(model))


def test_sync_batch_norm_needs_a_process_group_of_all_workers(comm, gloo, monkeypatch):
    model = nn.Sequential(nn.SyncBatchNorm(2), nn.Linear(2, 2))
    distributed(model, adamw(model)).close()
    with pytest.raises(ConfigurationError, match="0 is a SyncBatchNorm"):
        distributed(model, adamw(model), "bsp / ps:servers=1")
    monkeypatch.setattr(torch.distributed, "is_initialized", lambda: False)
    with pytest.raises(ConfigurationError, match="but it spans 1: call"):
        distributed(model, adamw(model))
