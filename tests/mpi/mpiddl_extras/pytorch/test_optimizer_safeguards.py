"""Loops that would train wrongly unnoticed: `DistributedOptimizer` corrects or reports them."""

import warnings
from copy import deepcopy

import pytest

import mpiddl
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.replicas import CHECK_INTERVAL
from tests.mpi.mpiddl_extras.pytorch.small_network import (
    distributed,
    loss_of,
    network,
    replicas_are_equal,
    train,
    weights,
)

torch = pytest.importorskip("torch")
nn = torch.nn
pytestmark = [
    pytest.mark.mpi(min_size=2),
    pytest.mark.enough(3),
    pytest.mark.filterwarnings("error", "ignore::mpiddl.architecture.excess.TrafficWarning"),
]


@pytest.mark.parametrize("variant", ["bsp", "bsp / allreduce:auto / ef+powersgd:1"])
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_replicas_that_differ_are_refused_on_all_ranks(comm, tmp_path, variant, dtype):
    model, folder = network(dtype), comm.allgather(tmp_path)[0]
    opt = distributed(model, variant)
    train(model, opt, CHECK_INTERVAL)
    opt.save(folder)
    if comm.rank == 1:
        model[2].bias.data[3] += 4
    with pytest.raises(ConfigurationError, match=r"differ in save\(\)"):
        opt.save(folder)
    refusal = f"differ after step {2 * CHECK_INTERVAL}: 1 of 4"
    with pytest.raises(ConfigurationError, match=refusal), opt:
        train(model, opt, CHECK_INTERVAL)


def test_the_refusal_names_max_norm_and_its_remedy_works(comm):
    def train_table(max_norm):
        opt = distributed(table := nn.Embedding(comm.size, 8, max_norm=max_norm))
        with opt:
            rows = table(torch.tensor([comm.rank]))
            torch.renorm(rows, 2, 0, 0.1).sum().backward()
            opt.step()

    train_table(None)
    with pytest.raises(ConfigurationError, match="max_norm.*renorm"):
        train_table(0.1)


@pytest.mark.parametrize("dtype", [torch.float32, torch.float16, torch.bfloat16])
def test_weights_that_one_rank_loads_are_refused_however_late(comm, dtype):
    """The steps before the last comparison of equal bits allow no rounding errors."""
    opt = distributed(model := network(dtype))
    opt._exchange.steps = 10**6
    train(model, opt, 1)
    if comm.rank == 0:
        model.load_state_dict({name: -value for name, value in model.state_dict().items()})
    with pytest.raises(ConfigurationError, match="replicas of the model differ"), opt:
        train(model, opt, 3)


@pytest.mark.parametrize("variant", ["bsp", "local:2", "local:2 / ps", "local:2 / shared"])
def test_a_change_after_the_last_step_is_refused_and_leaves_the_model(comm, variant):
    opt = distributed(model := network(), variant)
    train(model, opt, 2)
    model[2].bias.data[3] += 1e-3 * (comm.rank == 1)
    trained = weights(model)
    with pytest.raises(ConfigurationError, match=r"1 of 4 parameters .* 2.bias on 1 of"):
        opt.close()
    assert torch.equal(weights(model), trained)


def test_a_layer_that_one_rank_has_resized_is_refused(comm):
    opt = distributed(model := network())
    model[2].bias.data = model[2].bias.data[comm.rank :]
    with pytest.raises(ConfigurationError, match="1 of 4 parameters"):
        opt.close()


def test_weights_that_one_rank_loads_after_the_last_step_are_not_refused(comm):
    opt = distributed(model := network())
    train(model, opt, 2)
    if comm.rank == 0:
        model.load_state_dict(network().state_dict())
    with pytest.warns(UserWarning, match="differ in close"):
        opt.close()


@pytest.mark.parametrize("exporter", [0, 1])
def test_a_conversion_on_one_rank_after_the_last_step_is_rounding(comm, exporter):
    with distributed(model := network()) as opt:
        train(model, opt, 2)
        if comm.rank == exporter:
            model.half()


@pytest.mark.parametrize("dtype", [torch.float32, torch.float16, torch.bfloat16])
def test_shifts_that_are_undone_are_rounding_in_each_dtype(comm, dtype):
    with distributed(model := network(dtype)) as opt:
        for _ in range(2 * CHECK_INTERVAL + 1):
            for parameter in model.parameters():
                noise = 0.1 * torch.randn_like(parameter)
                parameter.data.add_(noise).sub_(noise)
            train(model, opt, 1)
    assert not replicas_are_equal(comm, model)


@pytest.mark.parametrize("variant", ["bsp", "local:2"])
def test_buffers_and_fused_optimizers_are_not_refused(comm, variant):
    model = network().insert(1, nn.BatchNorm1d(10))
    fused = torch.optim.AdamW(model.parameters(), fused=True)
    with distributed(model, variant, fused, broadcast_buffers=False) as opt:
        train(model, opt, CHECK_INTERVAL)
    assert len(set(comm.allgather(model[1].running_mean.sum().item()))) == comm.size


def test_frozen_parameters_that_differ_draw_one_warning_and_hide_no_other_difference(comm):
    model = network()
    model[0].bias.requires_grad_(False)
    opt = distributed(model, "local:2")
    model[0].bias.data += comm.rank
    with pytest.warns(UserWarning, match="the frozen 0.bias") as caught:
        train(model, opt, 2 * CHECK_INTERVAL)
    assert len(caught) == 1
    model[2].bias.data += comm.rank
    with pytest.raises(ConfigurationError, match=r"2 of 4 parameters .* 2.bias"):
        opt.close()


def with_frozen_layer():
    model = network()
    model[0].requires_grad_(False)
    return model


def load_frozen_layer(model, value, assign=False):
    state = {name: torch.full_like(own, value) for name, own in model[0].state_dict().items()}
    model[0].load_state_dict(state, assign=assign)


@pytest.mark.parametrize("variant", ["bsp", "bsp / allreduce / int8", "post_local:2,after=3"])
@pytest.mark.parametrize("way", ["load", "assign", "write", "trained"])
def test_weights_that_one_rank_sets_are_refused_in_the_first_step(comm, variant, way):
    opt = distributed(model := with_frozen_layer(), variant)
    if comm.rank == 0 and way in ("load", "assign"):
        load_frozen_layer(model, 0.5, assign=way == "assign")
    elif comm.rank == 0:
        model[0 if way == "write" else 2].bias.data += 1
    with pytest.raises(ConfigurationError, match="after step 1:.*to_ignore"), opt:
        train(model, opt, 1)


def test_a_worker_that_omits_the_only_step_holds_nobody_up(comm):
    opt = distributed(model := network())
    loss_of(model).backward()
    if comm.rank:
        opt.step()
    with pytest.raises(ConfigurationError, match="differ in close"):
        opt.close()


def test_frozen_parameters_may_be_loaded_alike_or_ignored(comm):
    model = with_frozen_layer()
    model._ddp_params_and_buffers_to_ignore = ["0.bias"]
    with distributed(model) as opt:
        load_frozen_layer(model, 0.5)
        model[0].bias.data += comm.rank
        train(model, opt, 2)
    assert model[0].bias[0] == 0.5 + comm.rank


@pytest.mark.parametrize("steps_before", [0, 2])
def test_one_rank_may_merge_an_adapter_into_a_frozen_layer_and_split_it_again(comm, steps_before):
    with distributed(model := with_frozen_layer()) as opt:
        train(model, opt, steps_before)
        if comm.rank == 0:
            adapter = torch.randn(10, 8)
            model[0].weight.data.add_(adapter).sub_(adapter)
        assert not replicas_are_equal(comm, model)
        train(model, opt, 2)


@pytest.mark.parametrize(("value", "dtype"), [(2**40, torch.int64), (64, torch.bfloat16)])
def test_frozen_integers_and_halves_get_no_allowance_for_rounding(comm, value, dtype):
    model = network()
    model.table = nn.Parameter(torch.tensor([value], dtype=dtype), requires_grad=False)
    opt = distributed(model)
    model.table.data += comm.rank
    with pytest.raises(ConfigurationError, match="the frozen table"), opt:
        train(model, opt, 1)


def test_frozen_parameters_of_each_rank_only_warn_also_on_resuming(comm, tmp_path):
    folder = comm.allgather(tmp_path)[0]

    def teacher(model, opt):
        train(model, opt, 1)
        model[0].bias.data += comm.rank
        opt.save(folder)

    for prepare in (
        teacher,
        lambda model, opt: opt.load(folder),
        lambda model, opt: load_frozen_layer(model, comm.rank),
    ):
        opt = distributed(model := with_frozen_layer())
        with pytest.warns(UserWarning, match="the frozen 0"), opt:  # noqa: PT031
            prepare(model, opt)
            train(model, opt, 2)


@pytest.mark.parametrize(
    "variant", ["local:2 / gossip:ring", "local:2 / easgd", "bsp / dynamic:99"]
)
def test_closing_gives_every_rank_the_mean_model(comm, variant):
    with distributed(model := network(), variant) as opt:
        train(model, opt, 4)
        with opt.mean_model():
            mean = weights(model)
    assert replicas_are_equal(comm, model)
    torch.testing.assert_close(weights(model), mean, rtol=0, atol=1e-7)


def resumed_with_no_step_left(variant, steps):
    """Return the final model of a run, and that of a run which loads its last state and closes."""
    with distributed(first := network(), variant) as opt:
        train(first, opt, steps if opt.is_worker else 0)
        saved = deepcopy((first.state_dict(), opt.state_dict()))
    with distributed(second := network(), variant) as opt:
        second.load_state_dict(saved[0])
        opt.load_state_dict(saved[1])
    return first, second


@pytest.mark.parametrize(
    "variant",
    [
        "local:3 / gossip:ring,gamma=0.5",
        "local:2 / easgd",
        "local:2 / easgd:servers=1",
        "local:2 / ps:servers=1",
        "local:4 / allreduce",  # these two are saved within a round
        "local:4 / ps",
    ],
)
def test_a_run_that_resumes_with_no_step_left_ends_with_the_mean_model(comm, variant):
    first, second = resumed_with_no_step_left(variant, 6)
    assert replicas_are_equal(comm, second)
    torch.testing.assert_close(weights(second), weights(first), rtol=0, atol=1e-7)


@pytest.mark.parametrize("variant", ["asp / ps", "ssp:1 / ps:servers=1"])
def test_an_asynchronous_run_that_resumes_with_no_step_left_ends_with_one_model(comm, variant):
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "load_state_dict does not restore the updates")
        _, second = resumed_with_no_step_left(variant, 6)
    assert replicas_are_equal(comm, second)
    assert not torch.equal(weights(second), weights(network()))


@pytest.mark.parametrize("variant", ["local:2 / ps:servers=1", "local:2 / easgd:servers=1"])
@pytest.mark.parametrize("steps", [0, 3])
def test_a_dedicated_server_closes_with_the_weights_that_the_workers_have_loaded(variant, steps):
    best = network()
    nn.init.ones_(best[0].weight)
    with distributed(model := network(), variant) as opt:
        if opt.is_worker:
            train(model, opt, steps)
            model.load_state_dict(best.state_dict())
    assert torch.equal(weights(model), weights(best))


def test_states_of_different_steps_are_not_averaged_on_closing(comm):
    variant = "local:2 / easgd"
    saved = []
    with distributed(model := network(), variant) as opt:
        for _ in range(2):
            train(model, opt, 4)
            saved.append(deepcopy((model.state_dict(), opt.state_dict())))

    opt = distributed(model := network(), variant)
    own_weights, own_state = saved[min(comm.rank, 1)]
    model.load_state_dict(own_weights)
    opt.load_state_dict(own_state)
    with pytest.warns(UserWarning, match="replicas"):
        opt.close()


@pytest.mark.parametrize("variant", ["asp / gossip:ring", "asp / pairwise:ring", "asp / ps"])
def test_a_worker_without_steps_ends_with_the_common_model(comm, variant):
    with distributed(model := network(), variant) as opt:
        loss_of(model).backward()
        train(model, opt, 6 if comm.rank else 0)
    assert replicas_are_equal(comm, model)
    assert not torch.equal(weights(model), weights(network()))


@pytest.mark.parametrize("variant", ["bsp / gossip:ring", "local:2 / easgd", "asp / ps"])
@pytest.mark.parametrize("saves", [False, True])
def test_a_loop_without_step_is_refused_unless_its_models_agree(comm, tmp_path, variant, saves):
    folder = comm.allgather(tmp_path)[0]

    def train_by_hand(seed):
        with distributed(model := network(), variant) as opt:
            torch.manual_seed(seed)
            model[2].bias.data -= torch.autograd.grad(loss_of(model), model[2].bias)[0]
            trained = weights(model)
            if saves:
                opt.save(folder)
        assert torch.equal(weights(model), trained)

    train_by_hand(seed=0)
    with pytest.raises(ConfigurationError, match="never called"):
        train_by_hand(seed=comm.rank)


def test_a_with_block_calls_the_close_of_a_subclass_unless_it_fails():
    final_models = []

    class Saving(mpiddl.pytorch.DistributedOptimizer):
        def close(self):
            super().close()
            final_models.append(weights(self.model))

    model = network()
    with Saving(model, torch.optim.SGD(model.parameters(), 0.1), "local:2") as opt:
        train(model, opt, 3)
    with pytest.raises(KeyError), Saving(model, torch.optim.SGD(model.parameters(), 0.1)):
        raise KeyError
    (saved,) = final_models
    assert torch.equal(saved, weights(model))


@pytest.mark.parametrize("variant", ["bsp", "local:2"])
@pytest.mark.parametrize("loaded", [{0}, {1}, {0, 1}])
def test_optimizer_state_is_broadcast(comm, variant, loaded):
    model = network(torch.bfloat16)
    adam = torch.optim.Adam(model.parameters())
    train(model, adam, (1 + comm.rank) * (comm.rank in loaded))

    def moments():
        return [one["exp_avg"].tolist() + [one["step"].item()] for one in adam.state.values()]

    own = moments()
    first = comm.allgather(own)[0]
    with distributed(model, variant, adam) as opt:
        assert moments() == (own if own and variant != "bsp" else first)
        train(model, opt, 2)


@pytest.mark.parametrize("variant", ["bsp", "local:2 / allreduce / int8"])
def test_what_ddp_would_ignore_stays_with_its_rank(comm, variant):
    model = network()
    model.register_buffer("shard", torch.full((1 + comm.rank,), comm.rank))
    model.register_buffer("common", torch.tensor(comm.rank))
    model.own = nn.Parameter(torch.zeros(1 + comm.rank))
    model._ddp_params_and_buffers_to_ignore = ["shard", "own"]
    scaler = torch.amp.GradScaler("cpu")
    with distributed(model, variant) as opt:
        for _ in range(2):
            opt.zero_grad()
            scaler.scale(loss_of(model) + 5 * comm.rank * model.own.sum()).backward()
            scaler.step(opt)
            scaler.update()
    assert model.shard.tolist() == (-model.own).tolist() == [comm.rank] * (1 + comm.rank)
    assert model.common == 0


def test_parameters_stay_aligned(comm):
    with distributed(model := network(), "local:2") as opt:
        train(model, opt, 2)
        assert [one.data_ptr() % 16 for one in model.parameters()] == [0] * 4
    assert replicas_are_equal(comm, model)
