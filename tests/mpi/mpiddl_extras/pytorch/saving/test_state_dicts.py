"""PyTorch's own ways to save, load and copy, under a `DistributedOptimizer`."""

import io
import pickle
import warnings
from contextlib import contextmanager
from copy import deepcopy

import pytest

import mpiddl
from mpiddl.architecture import architectures
from mpiddl.errors import CheckpointError, ConfigurationError

torch = pytest.importorskip("torch")
pytestmark = [
    pytest.mark.mpi(min_size=2),
    pytest.mark.enough(3),
    pytest.mark.filterwarnings("error:load_state_dict", "error:the replicas"),
]
DILOCO = "momentum:0.7,nesterov=yes"


def network(seed=0, dtype=torch.float64):
    torch.manual_seed(seed)
    layers = torch.nn.Linear(8, 10), torch.nn.Tanh(), torch.nn.Linear(10, 8)
    return torch.nn.Sequential(*layers).to(dtype)


def start(variant, outer=None, seed=0, dtype=torch.float64, **options):
    model = network(seed, dtype)
    local = torch.optim.SGD(model.parameters(), **{"lr": 0.1} | options)
    return model, mpiddl.pytorch.DistributedOptimizer(
        model, local, variant, outer=outer, timeout=120
    )


def train(model, opt, steps):
    for _ in range(steps):
        torch.manual_seed(100 * opt.steps + opt.rank)
        x = torch.randn(4, 8).to(model[0].weight.dtype)
        opt.zero_grad()
        (model(x) - x).square().mean().backward()
        opt.step()


def stored(model, opt):
    torch.save((model.state_dict(), opt.state_dict()), file := io.BytesIO())
    return torch.load(io.BytesIO(file.getvalue()), weights_only=True)


def assert_same(model, weights, tolerance=0.0):
    torch.testing.assert_close(model.state_dict(), weights, rtol=0, atol=tolerance)


def nesterov(parameters):
    return torch.optim.SGD(parameters, lr=0.7, momentum=0.9, nesterov=True)


@pytest.mark.parametrize("at", [6, 7])
@pytest.mark.parametrize(
    ("variant", "outer", "dtype"),
    [
        ("bsp / allreduce:auto", None, torch.float32),
        ("bsp / allreduce / ef+after:2*powersgd:2", None, torch.float32),
        ("bsp / allreduce:reduce=scatter / diff+qsgd:4 / layerwise", None, torch.float64),
        ("local:3 / allreduce / ef+topk:0.2", nesterov, torch.bfloat16),
        ("post_local:3,after=8", None, torch.float64),
        ("ssp:2 / allreduce / ef+sign", None, torch.float64),
        ("local:2 / ps:down=diff+topk:0.5 / ef+topk:0.2", DILOCO, torch.float64),
        ("local:2 / gossip:ring / diff+topk:0.5", None, torch.float64),
        ("local:2 / shared", DILOCO, torch.float64),
    ],
)
def test_each_ranks_own_state_dict_continues_the_run(comm, variant, outer, dtype, at):
    model, opt = start(variant, outer, 0, dtype, momentum=0.9)
    with opt:
        train(model, opt, at)
        weights, state = stored(model, opt)
        train(model, opt, 6)
    resumed, opt = start(variant, outer, 1, dtype, momentum=0.9)
    with opt:
        if at % 2:
            resumed.load_state_dict(weights)
        opt.optimizer.load_state_dict(deepcopy(state))  # PyTorch keeps the tensors
        assert opt.steps == stored(resumed, opt)[1]["mpiddl"]["steps"] == at
        if not at % 2:
            resumed.load_state_dict(weights)
        train(resumed, opt, 5)
        resumed.load_state_dict(weights)  # and back again, within one run
        opt.load_state_dict(state)
        train(resumed, opt, 6)
    assert_same(resumed, model.state_dict())


@pytest.mark.parametrize(
    ("variant", "outer", "at", "momentum", "lost"),
    [
        ("bsp", None, 8, 0.9, None),
        ("local:4", DILOCO, 8, 0, None),
        ("post_local:4,after=4", None, 8, 0, None),
        ("local:2 / ps", None, 8, 0, None),
        ("local:2 / ps", "sgd:0.7", 8, 0, None),
        ("local:2 / ps", lambda weights: torch.optim.SGD(weights, 0.7), 8, 0, None),
        ("local:2 / ps", "sgd:0.7@cosine:20", 8, 0, "state of the outer optimizer"),
        ("local:2 / ps", nesterov, 8, 0, "state of the outer optimizer"),
        ("local:2 / ps:down=int8", None, 8, 0, "servers' uncompressed model"),
        ("bsp / allreduce / int8", None, 8, 0.9, None),
        ("local:2 / ps / topk:0.5", None, 8, 0, None),
        ("bsp / allreduce / qsgd:64", None, 8, 0, "restore the state of the compressor"),
        ("bsp / allreduce / ef+int8", None, 8, 0, "the residuals"),
        ("local:4", DILOCO, 8, 0.9, "other workers' own models and optimizer state"),
        ("local:4", DILOCO, 7, 0, "other workers' own models"),
        ("bsp / gossip:ring", None, 8, 0, "other workers' own models"),
        ("bsp / allreduce / diff+after:2*topk:0.5", None, 8, 0, "state of the compressor"),
        ("local:2 / ps", DILOCO, 8, 0, "state of the outer optimizer"),
        ("post_local:4,after=4 / ps", None, 8, 0, "position in the schedule"),
        ("ssp:1 / ps", None, 8, 0, "updates that were in flight"),
    ],
)
def test_rank_0s_copy_continues_the_run_or_names_the_loss(comm, variant, outer, at, momentum, lost):
    model, opt = start(variant, outer, momentum=momentum)
    with opt:
        train(model, opt, at)
        weights, state = comm.allgather(stored(model, opt) if comm.rank == 0 else None)[0]
        train(model, opt, 6)
    resumed, opt = start(variant, outer, 1, momentum=momentum)
    with opt, warnings.catch_warnings(record=True) as caught:
        warnings.filterwarnings("always", "load_state_dict")
        resumed.load_state_dict(weights)
        opt.load_state_dict(state)
        train(resumed, opt, 6)
    messages = [str(one.message) for one in caught if "load_state_dict" in str(one.message)]
    assert [lost in message for message in messages] == [True] * bool(lost)
    assert opt.steps == at + 6
    assert_same(resumed, model.state_dict(), 0.25 if lost else 0)  # other weights differ by 0.5


@pytest.mark.parametrize("source", ["plain optimizer", "before construction", "other variant"])
def test_a_state_dict_without_usable_training_state_loads_with_a_warning(comm, source):
    model, opt = start("local:2", DILOCO, momentum=0.9)
    with opt:
        train(model, opt, 4)
        state = opt.state_dict()
    local = torch.optim.SGD(model.parameters(), 0.5)
    if source == "plain optimizer":
        state = opt.optimizer.state_dict()  # the hooks are gone
        assert set(state) == {"state", "param_groups"}
    if source == "before construction":
        local.load_state_dict(state)
    variant = "local:4" if source == "other variant" else "local:2"
    expected = pytest.warns(UserWarning, match="does not restore the state of the outer optimizer")
    with expected:
        with mpiddl.pytorch.DistributedOptimizer(model, local, variant, outer=DILOCO) as opt:
            if source != "before construction":
                opt.load_state_dict(state)
            train(model, opt, 2)
    assert opt.steps == (2 if source == "plain optimizer" else 6)
    assert opt.param_groups[0]["momentum"] == 0.9
    assert "mpiddl_steps" not in opt.param_groups[0]


def test_a_closed_pipeline_has_no_updates_to_lose(comm):
    model, opt = start("ssp:1")
    with opt:
        train(model, opt, 4)
    _, state = stored(model, opt)
    model, opt = start("ssp:1")
    with opt:
        opt.load_state_dict(state)  # a warning is an error here
        train(model, opt, 1)


@pytest.mark.parametrize(("dtype", "vectors"), [(torch.float32, 0), (torch.bfloat16, 1)])
def test_an_asynchronous_state_has_a_model_only_beside_rounded_weights(comm, dtype, vectors):
    model, opt = start("asp / gossip:ring", dtype=dtype)
    with opt:
        train(model, opt, 2)
        assert len(opt.state_dict()["mpiddl"]["arrays"]) == vectors


def test_own_state_dicts_with_rank_0s_weights_of_an_unfinished_round_warn(comm):
    model, opt = start("local:4", DILOCO)
    with opt:
        train(model, opt, 7)
        weights, state = stored(model, opt)
    model, opt = start("local:4", DILOCO, 1)
    with opt:
        model.load_state_dict(comm.allgather(weights)[0])
        opt.load_state_dict(state)
        with pytest.warns(UserWarning, match="other workers' own models"):
            train(model, opt, 1)


def test_a_state_dict_after_close_holds_the_outer_optimizer(comm):
    whole, opt = start("local:2", DILOCO)
    with opt:
        train(whole, opt, 8)
    model, opt = start("local:2", DILOCO)
    with opt:
        train(model, opt, 4)
    weights, state = stored(model, opt)
    model, opt = start("local:2", DILOCO, 1)
    with opt:
        model.load_state_dict(weights)
        opt.load_state_dict(state)
        train(model, opt, 4)
    assert_same(model, whole.state_dict())


EVERY_ARCHITECTURE = [
    "local:2 / allreduce / ef+topk:0.3",
    "post_local:2,after=2",
    "ssp:2 / allreduce / diff+topk:0.3",
    "asp / allreduce:quorum=solo",
    "local:2 / shared",
    "bsp / dynamic:0.001",
    "local:2 / ps:down=diff+topk:0.1 / identity / partitioned:256B,credit=512B",
    "ssp:1 / ps:servers=1,down=diff+topk:0.1",
    "bsp / ps:backup=1",
    "asp / staleness_aware",
    "asp / buffered:7",
    "local:2 / easgd / diff+topk:0.1",
    "asp / easgd",
    "local:2 / gossip:ring / diff+randk:0.5",
    "ssp:1 / gossip:ring",
    "asp / pairwise:ring",
    "bsp / d2:ring",
    "bsp / dcd:ring",
    "bsp / ecd:ring",
    "bsp / push_sum:ring / diff+randk:0.5",
]


def test_every_architecture_is_covered():
    covered = {text.split(" / ")[1].partition(":")[0] for text in EVERY_ARCHITECTURE if "/" in text}
    assert covered == set(architectures) - {"tracking", "dc_asgd"}


@pytest.mark.parametrize("variant", EVERY_ARCHITECTURE)
def test_loaded_weights_stay_if_nothing_is_learned(comm, variant):
    compressed_updates = "ef+" in variant or "allreduce / diff" in variant  # would be sent later
    model, opt = start(variant, lr=0.0 if compressed_updates else 0.1)
    with opt:
        if not opt.is_worker:
            opt.serve()
        for seed in (1, 2, 3) if opt.is_worker else ():  # within a round, and between two
            train(model, opt, 3 if seed == 1 else 0)
            opt.param_groups[0]["lr"] = 0.0
            model.load_state_dict(network(seed).state_dict())
            train(model, opt, 5)
            assert_same(model, network(seed).state_dict(), 1e-12)
    assert_same(model, network(3).state_dict(), 1e-12)


def test_a_write_that_is_no_load_keeps_the_updates_in_a_servers_buffer(comm):
    model, opt = start("asp / buffered:50")
    first, *_, last = model.parameters()
    before = last.detach().clone()
    with opt:
        train(model, opt, 2)
        opt.param_groups[0]["lr"] = 0.0
        mpiddl.allreduce(0.0)
        with torch.no_grad():
            first.fill_(0.1)
        train(model, opt, 1)
    assert (last - before).abs().max() > 1e-5


@pytest.mark.parametrize("variant", ["local:4 / allreduce / ef+topk:0.3", "local:4 / gossip:ring"])
def test_loads_that_change_nothing_leave_the_run_alone(comm, variant):
    models = []
    for loads in (False, True):
        model, opt = start(variant, DILOCO)
        with opt:
            train(model, opt, 6)
            if loads:
                model.load_state_dict(model.state_dict())
            train(model, opt, 3)
            if loads and comm.rank == 0:  # as for evaluating an average of the weights
                own = deepcopy(model.state_dict())
                model.load_state_dict(network(1).state_dict())
                model.load_state_dict(own)
            train(model, opt, 4)
        models.append(model)
    assert_same(models[1], models[0].state_dict())


@pytest.mark.parametrize("variant", ["local:4", "ssp:1 / ps"])
@pytest.mark.parametrize("everyone", [True, False])
def test_weights_loaded_just_before_close_are_kept(comm, variant, everyone):
    model, opt = start(variant)
    with warnings.catch_warnings(record=True) as caught, opt:
        warnings.filterwarnings("always", "the replicas")
        train(model, opt, 6)
        if everyone or comm.rank == 0:
            model.load_state_dict(network(1).state_dict())
    assert any("differ in close()" in str(one.message) for one in caught) != everyone
    if everyone or comm.rank == 0:
        assert_same(model, network(1).state_dict())


def test_save_includes_loaded_weights(comm, tmp_path):
    folder = comm.allgather(tmp_path)[0]
    model, opt = start("local:2 / ps", lr=0.0)
    with opt:
        model.load_state_dict(network(1).state_dict())
        opt.save(folder)
        model.load_state_dict(network(2).state_dict())
        opt.load(folder)
        train(model, opt, 2)
    assert_same(model, network(1).state_dict())


@contextmanager
def refused(comm, message, variant):
    model, opt = start(variant)
    expected = pytest.raises((ConfigurationError, CheckpointError), match=message)
    with expected, opt:
        train(model, opt, 2)
        comm.rendezvous()  # else a faster rank's error ends this one's second step
        yield model, opt
        train(model, opt, 4)


@pytest.mark.parametrize("variant", ["local:2", "asp / ps"])
def test_loading_on_one_rank_is_an_error_on_all(comm, variant):
    with refused(comm, r"rank 0 called load_state_dict\(\)", variant) as (model, _):
        if comm.rank == 0:
            model.load_state_dict(network(1).state_dict())


def test_state_dicts_of_different_steps_are_an_error_on_all(comm):
    with refused(comm, "states of different steps", "local:2") as (model, opt):
        earlier = opt.state_dict()
        train(model, opt, 2)
        opt.load_state_dict(earlier if comm.rank else opt.state_dict())


@pytest.mark.parametrize("on_all_ranks", [True, False])
@pytest.mark.usefixtures("slow_rank")
def test_assigning_parameters_is_refused(comm, on_all_ranks):
    with refused(comm, "assign=True", "local:2") as (model, _):
        if on_all_ranks or comm.rank == 1:
            model.load_state_dict(network(1).state_dict(), assign=True)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("variant", ["local:2", "bsp / allreduce:auto / ef+sign"])
def test_pickles_and_copies_of_the_model_are_plain(comm, variant):
    model, opt = start(variant)
    with opt:
        train(model, opt, 1)
        torch.save(model, file := io.BytesIO())
        copy = deepcopy(model)
        assert b"mpiddl" not in file.getvalue() + pickle.dumps(copy)
        with torch.serialization.safe_globals([type(one) for one in model.modules()]):
            assert_same(torch.load(io.BytesIO(file.getvalue())), model.state_dict())
        if comm.rank == 0:
            copy.load_state_dict(network(1).state_dict())
        train(model, opt, 3)
    assert type(model[0]._load_state_dict_pre_hooks) is type(copy[0]._load_state_dict_pre_hooks)


@pytest.mark.parametrize("variant", ["bsp", "local:2"])
def test_the_step_with_which_torchs_checkpoint_creates_state_is_not_counted(variant):
    from torch.distributed.checkpoint.state_dict import get_optimizer_state_dict

    model = torch.nn.Linear(2, 2)
    adam = torch.optim.Adam(model.parameters())
    with mpiddl.pytorch.DistributedOptimizer(model, adam, variant) as opt:
        assert get_optimizer_state_dict(model, opt)["state"]
        assert opt.steps == 0


def test_a_new_state_dict_has_a_format_and_so_no_former_spelling(comm):
    model, opt = start("bsp / allreduce / ef+qsgd")
    with opt:
        train(model, opt, 2)
        saved = deepcopy(opt.state_dict())
    _, opt = start("bsp / allreduce / ecq+qsgd")
    with opt, warnings.catch_warnings(record=True, action="always") as caught:
        opt.load_state_dict(saved)
    assert any("residuals" in str(warning.message) for warning in caught)


def test_a_name_that_a_checkpoint_cannot_store_is_refused(comm):
    model = torch.nn.ModuleDict({"gr\udcf6\udcdfe": network()})
    with pytest.raises(ConfigurationError, match="cannot store"):
        mpiddl.pytorch.DistributedOptimizer(model, torch.optim.SGD(model.parameters()), "bsp")
