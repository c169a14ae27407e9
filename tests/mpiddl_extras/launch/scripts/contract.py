"""The five invariants of `launch`, where generated.py does not reach; a job of two ranks."""

import os
import re
import signal
import sys
import time
import tracemalloc
from contextlib import nullcontext
from copy import deepcopy
from functools import partial
from itertools import count
from weakref import ref

import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

from mpiddl.comm import guard
from mpiddl.errors import ConfigurationError
from mpiddl.pytorch import DistributedOptimizer, init_process_group
from mpiddl_extras.launch import waits
from mpiddl_extras.pytorch.exchange import ModelExchange
from mpiddl_extras.pytorch.local_steps import step_checks
from tests.mpiddl_extras.launch.scripts.checks import DILOCO, RANK, WORLD, adam, values
from tests.mpiddl_extras.launch.scripts.features import batches, loss, network
from tests.mpiddl_extras.launch.scripts.local_steps import (
    Custom,
    follows_an_iterate,
    run,
    same,
    steps,
)

pytestmark = pytest.mark.filterwarnings("error:the replicas", "error:the workers' learning")
SPARSE = "adaptive_loco_4"
LOSSY = [
    (SPARSE, None),
    ("local:4 / allreduce:reduce=scatter / ef+topk:0.1", DILOCO),
    ("local:4 / allreduce / diff+topk:0.1", None),
    ("ssp:1,period=4 / allreduce / ef+topk:0.1", None),
    ("local:4 / ps / ef+topk:0.1", DILOCO),
    ("local:4 / shared", DILOCO),
    ("local:4 / gossip:path,gamma=1 / diff+topk:0.1", None),
]


@pytest.fixture(autouse=True)
def short_delays(monkeypatch):
    monkeypatch.setattr(waits, "DELAY", 0.02)
    monkeypatch.setattr(guard, "GRACE_PERIOD", 60)  # all ranks fail here, however slow they are


@pytest.fixture
def alarm():
    """Return a function that sets the handler of SIGALRM."""
    previous = signal.getsignal(signal.SIGALRM)
    yield partial(signal.signal, signal.SIGALRM)
    signal.signal(signal.SIGALRM, previous)


def printed(capsys):
    return "".join(WORLD.allgather(capsys.readouterr().err))


def assert_common(found):
    same(*WORLD.allgather(found))


def trained(step_count):
    model = DDP(network())
    optimizer = adam(model)
    steps(model, optimizer, batches(step_count))
    return model, optimizer


def roll_back(model, optimizer, bad_steps):
    good = values([model])
    steps(model, optimizer, batches(bad_steps))
    for parameter, weights in zip(model.parameters(), good, strict=True):
        parameter.data.copy_(weights)
    optimizer.param_groups[0]["lr"] = 1e-9
    steps(model, optimizer, batches(12))
    torch.testing.assert_close(values([model]), good, rtol=0, atol=1e-6)


@pytest.mark.parametrize(("variant", "outer"), LOSSY)
def test_nothing_of_the_steps_before_a_rollback_returns(variant, outer):
    run(lambda: roll_back(*trained(0), bad_steps=8), variant, outer)
    model = network()
    outer = outer and partial(torch.optim.SGD, lr=0.7, momentum=0.9)
    with DistributedOptimizer(model, adam(model), variant, outer=outer) as optimizer:
        roll_back(model, optimizer, bad_steps=6)


@pytest.mark.parametrize("bad_steps", [4, 3], ids=["after a round", "on the common model"])
def test_a_rollback_also_means_the_layers_that_no_message_has_moved(bad_steps):
    def script():
        model = DDP(network())
        first, last = model.module[::2]
        groups = [{"params": first.parameters(), "lr": 1e-3}, {"params": last.parameters()}]
        optimizer = torch.optim.Adam(groups, 0.1)
        good = values([model])
        steps(model, optimizer, batches(bad_steps))
        dist.barrier()
        same(first.weight.data, good[0])
        for parameter, weights in zip(model.parameters(), good, strict=True):
            parameter.data.copy_(weights)
        steps(model, torch.optim.SGD(model.parameters(), 1e-9), batches(8))
        return values([model]), good

    torch.testing.assert_close(*run(script, SPARSE), rtol=0, atol=1e-6)


def moved_entries():
    """Train a table: row 0 on no worker, rows 1 and 2 on one each, and the diagonal on none."""
    model = DDP(nn.Embedding(12, 12).double())
    table = model.module.weight
    table.register_hook(lambda gradient: gradient * (1 - torch.eye(12)))
    start = table.detach().clone()
    optimizer = torch.optim.SGD([table], 0.1)
    for _ in range(12):
        optimizer.zero_grad()
        model(torch.tensor([1 + RANK, *range(3, 12)])).square().mean().backward()
        optimizer.step()
    return table != start


@pytest.mark.filterwarnings("error:the optimizer leaves")
@pytest.mark.parametrize(
    ("variant", "outer"),
    [
        ("local:2 / allreduce / sign", None),
        ("local:2 / allreduce:auto / int8", None),
        ("local:2 / allreduce:reduce=scatter / ef+sign", DILOCO),
        ("local:2 / allreduce / ef+powersgd:1", DILOCO),
        ("local:2 / allreduce / diff+onebit", None),
        ("local:2 / ps / ef+topk:0.5*sign", DILOCO),
    ],
)
def test_an_entry_that_no_worker_changes_does_not_move(variant, outer):
    moved = run(moved_entries, variant, outer)
    assert not moved[0].any()
    assert not moved.diagonal().any()
    assert moved[1:].any(1).all()


@pytest.mark.parametrize("variant", ["auto:int8", "bsp / allreduce / sign"])
def test_an_unused_row_gets_no_averaged_gradient(variant):
    assert run(moved_entries, variant).any(1).tolist() == [False] + [True] * 11


@pytest.mark.parametrize("variant", ["local:2 / ps / ef+sign", "local:2 / gossip:path / diff+sign"])
def test_an_architecture_that_moves_unchanged_rows_says_so(variant):
    with pytest.warns(UserWarning, match="rows of weight unchanged.*with allreduce"):
        assert run(moved_entries, variant)[0].any()


def test_taking_a_write_allocates_nothing_of_the_models_length():
    model = nn.ParameterList(torch.ones(20_000) for _ in range(20))
    with DistributedOptimizer(model, adam(model), SPARSE) as optimizer:
        model[0].data[0] = 0
        tracemalloc.start()  # it sees arrays; tensors are a layer long at most
        optimizer.step()
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert peak < sum(layer.numel() for layer in model) / 2


@pytest.mark.parametrize("variant", [SPARSE, "local:4 / gossip:path"])
def test_a_growing_mask_holds_on_a_worker_that_skips_the_end_of_a_round(variant):
    def script(calls_step):
        model, optimizer = trained(0)
        for step, x in enumerate(batches(8), 1):
            optimizer.zero_grad()
            loss(model, x).backward()
            is_bad = (step, RANK) == (4, 1)
            if is_bad:
                optimizer.zero_grad()
            if calls_step or not is_bad:
                optimizer.step()
            model.module[0].weight.data.view(-1)[: 60 + step] = 0
        return values([model])

    same(run(script, variant, None, False), run(script, variant, None, True))


@pytest.mark.parametrize("dtype", [torch.float64, torch.bfloat16])
@pytest.mark.parametrize("place", ["loop", "hook", "closure"])
def test_a_mask_in_every_step_holds_and_is_not_sent(place, dtype, capsys):
    def script():
        model = DDP(network().to(dtype))
        optimizer = adam(model)
        pruned = model.module[0].weight.data[:9]

        def closure():
            if place == "closure":
                pruned.mul_(0)
            model.zero_grad()
            loss(model, batches()[0].to(dtype)).backward()

        if place == "hook":
            optimizer.register_step_post_hook(lambda *_: pruned.mul_(0))
        for step in range(14):
            optimizer.step(closure)
            assert pruned.abs().max() < 0.1 or step == 0
            if place == "loop":
                pruned.mul_(0)
        pruned.mul_(0)
        dist.barrier()
        return pruned.clone(), values([model])

    pruned, shown = run(script, SPARSE)
    assert not pruned.any()
    assert_common(shown)
    assert int(re.search(r"(\S+) bytes sent", printed(capsys))[1].replace(",", "")) < 300


@pytest.mark.parametrize(("variant", "outer"), LOSSY[::2])
def test_weight_decay_by_hand_is_averaged_exactly_and_reported(variant, outer):
    def script():
        model, optimizer = trained(0)
        decay = partial(torch._foreach_mul_, [tensor.data for tensor in model.parameters()], 0.99)
        steps(model, optimizer, batches(34), lambda step: decay())
        return [model]

    with pytest.warns(UserWarning, match="outside the optimizer's step"):
        found = values(run(script, variant, outer))
    torch.testing.assert_close(found, values(run(script, "local:4 / ps")), rtol=0, atol=1e-9)


@pytest.mark.parametrize("interval", [5, 40])
def test_exact_averages_are_reported_by_their_mean_bytes(interval, recwarn):
    def pull_back(step):
        if step % interval == 0:
            model.module[0].weight.data *= 0.9

    def script():
        nonlocal model
        model, optimizer = trained(0)
        steps(model, optimizer, batches(42), pull_back)

    model = None
    run(script, SPARSE)
    reports = [warning for warning in recwarn if "without compression" in str(warning.message)]
    assert len(reports) == (interval == 5)


@pytest.mark.parametrize("small_rate", [1e-5, 1e-2], ids=["starved", "even"])
def test_a_layer_whose_updates_are_dropped_is_named(small_rate, recwarn):
    model = nn.ParameterDict({"large": torch.zeros(1000), "small": torch.zeros(50)})
    groups = [{"params": [model["large"]]}, {"params": [model["small"]], "lr": small_rate}]
    with DistributedOptimizer(model, torch.optim.Adam(groups, 1e-2), SPARSE) as optimizer:
        for _ in range(100):
            for parameter in model.parameters():
                parameter.grad = 1 + torch.randn_like(parameter)
            optimizer.step()
    reports = [str(warning.message) for warning in recwarn if "delivered" in str(warning.message)]
    assert len(reports) == (small_rate == 1e-5 and RANK == 0)
    assert all(re.search(r"only \d% .* of small\..* int8", report) for report in reports)


@pytest.mark.parametrize("variant", [SPARSE, "local:4 / gossip:path"])
def test_frozen_weights_that_differ_are_named(variant):
    def script(shift):
        module = network()
        module[0].bias.requires_grad_(False)
        model = DDP(module)
        steps(model, adam(model), batches(2))
        module[0].bias.data += shift

    run(script, variant, None, 1)
    with pytest.warns(UserWarning, match=r"differ in close\(\).* 1 of . .* the frozen 0.bias"):
        run(script, variant, None, RANK)


@pytest.mark.parametrize("replaces", [False, True])
def test_a_resized_parameter_is_refused_with_a_remedy_that_works(replaces, capsys):
    def script():
        model, _ = trained(2)
        head = model.module[2]
        grown = torch.cat([head.weight.data] * 2)
        if replaces:
            head.weight = nn.Parameter(grown)
        else:
            head.weight.data = grown
        DDP(model.module)

    with nullcontext() if replaces else pytest.raises(SystemExit, match="2"):
        run(script, SPARSE)
    assert ("2.weight has changed its shape" in printed(capsys)) != replaces


@pytest.mark.parametrize("step_count", [4, 6])
def test_a_failure_after_a_collective_within_a_round_names_a_remedy(step_count, monkeypatch):
    def script():
        trained(step_count)
        dist.all_reduce(torch.ones(1))
        raise AssertionError("the replicas are not equal")

    # The guard would end the job.
    monkeypatch.setattr("mpiddl_extras.launch.command.guard", lambda *_, **__: nullcontext())
    with pytest.raises(AssertionError) as caught:
        run(script, SPARSE)
    notes = "".join(getattr(caught.value, "__notes__", ()))
    assert ("barrier() before it reads them" in notes) == (step_count == 6)


@pytest.mark.parametrize(("variant", "notices"), [("local:4", 1), ("bsp", 0), (SPARSE, 0)])
def test_plain_local_adam_gets_one_notice_and_keeps_its_rate(variant, notices, capsys):
    _, optimizer = run(trained, variant, None, 5)
    assert printed(capsys).count("sqrt(2) = 1.4 times the learning rate") == notices
    assert optimizer.param_groups[0]["lr"] == optimizer.defaults["lr"]
    model = network()
    DistributedOptimizer(model, adam(model), variant).close()
    assert printed(capsys).count("sqrt(2)") == notices


@pytest.mark.parametrize("more_steps", [0, 3])
def test_weights_that_rank_0_loads_and_broadcasts_are_kept(more_steps):
    def script():
        model, optimizer = trained(6)
        if RANK == 0:
            model.module[0].load_state_dict(network()[0].state_dict())
        for parameter in model.parameters():
            dist.broadcast(parameter.data, 0)
        expected = values([model])
        optimizer.param_groups[0]["lr"] = 0
        steps(model, optimizer, batches(more_steps))
        return model, expected

    model, expected = run(script, SPARSE)
    same(values([model]), expected)


@pytest.mark.parametrize("variant", [SPARSE, "local:4 / gossip:path", "ssp:1,period=4 / ps / int8"])
@pytest.mark.parametrize("saved_steps", [4, 6])
@pytest.mark.parametrize("more_steps", [0, 5])
def test_all_workers_load_what_rank_0_has_saved(variant, saved_steps, more_steps):
    def script():
        model, optimizer = trained(saved_steps)
        saved = [deepcopy(model.state_dict())]
        dist.broadcast_object_list(saved)
        model.load_state_dict(saved[0])
        optimizer.param_groups[0]["lr"] = 0
        steps(model, optimizer, batches(more_steps))
        return model, saved[0]

    model, saved = run(script, variant)
    torch.testing.assert_close(model.state_dict(), saved, rtol=0, atol=1e-9)


@pytest.mark.parametrize("variant", ["asp / ps", "local:4 / gossip:path", "local:4 / ps / int8"])
def test_a_load_on_one_worker_stops_the_job(variant, capsys):
    def script():
        model, optimizer = trained(2)
        if RANK:
            model.module.load_state_dict(network().state_dict())
        steps(model, optimizer, batches(20))

    with pytest.raises(SystemExit, match="2"):
        run(script, variant)
    assert "rank 1 called load_state_dict(), but rank 0" in printed(capsys)


@pytest.mark.parametrize(
    ("variant", "outer"),
    [
        ("asp / ps", None),
        ("ssp:2 / ps / fp16", None),
        ("bsp / ps / ef+topk:0.5", DILOCO),
        ("local:2 / shared", DILOCO),
        ("local:2 / gossip:path / diff+topk:0.5", None),
        ("ssp:1 / allreduce", None),
    ],
)
@pytest.mark.parametrize("other_worker", ["trains", "waits", "closes"])
def test_a_write_of_one_worker_is_sent_with_its_update(variant, outer, other_worker, recwarn):
    def script(writes):
        model = DDP(network())
        bias = model.module[0].bias
        optimizer = torch.optim.SGD([bias], 1.0)
        for step in range(30 if other_worker == "trains" else 3):
            shift = RANK * (step == 1)
            bias.data -= shift * writes
            loss(model, batches()[0]).backward()
            bias.grad.fill_(shift * (not writes))
            optimizer.step()
        if other_worker == "waits":
            dist.barrier()
        return [model]

    as_update = values(run(script, variant, outer, False))
    torch.testing.assert_close(
        values(run(script, variant, outer, True)), as_update, rtol=0, atol=1e-3
    )
    assert not torch.allclose(as_update[1], network()[0].bias)
    assert sum("with its update" in str(warning.message) for warning in recwarn) == RANK


def test_a_collective_leaves_the_weights_of_a_pass_that_awaits_its_gradient():
    def script():
        generator, _ = trained(2)
        discriminator, optimizer = trained(2)
        fake = generator(batches()[0])
        own = values([generator])
        steps(discriminator, optimizer, [fake.detach()])
        dist.barrier()
        same(values([generator]), own)
        del fake
        dist.barrier()
        assert_common(values([generator]))

    run(script, SPARSE)


@pytest.mark.filterwarnings("ignore:load_state_dict does not")
@pytest.mark.parametrize("variant", ["dense", "int8"])
def test_own_states_of_local_steps_resume_as_one_model(variant):
    def first():
        return deepcopy([owner.state_dict() for owner in trained(6)])

    def second(weights, state):
        model, optimizer = trained(0)
        model.load_state_dict(weights)
        optimizer.load_state_dict(state)
        steps(model, optimizer, batches(3))
        return [model]

    assert_common(values(run(second, variant, None, *run(first, SPARSE))))


def test_a_rung_is_freed_before_the_next_one_opens(monkeypatch):
    cores = []
    start = ModelExchange.start

    def check_and_start(exchange, *arguments):
        assert not any(core() for core in cores)
        start(exchange, *arguments)
        cores.append(ref(exchange.core))

    monkeypatch.setattr(ModelExchange, "start", check_and_start)
    run(trained, "auto:adaptive_loco_4,adaptive_loco_8", None, 5)
    assert len(cores) == 3


@pytest.mark.parametrize("variant", ["dense", SPARSE])
@pytest.mark.parametrize(
    ("leave", "place"), [(dist.barrier, "barrier"), (list, "the end of training")]
)
def test_a_rank_that_stops_early_ends_the_job_with_both_places(
    variant, leave, place, capsys, monkeypatch
):
    def script():
        trained(5 if RANK else 20)
        leave()

    monkeypatch.setattr(waits, "SETTLING_TIME", 0.1)
    with pytest.raises(SystemExit, match="2"):
        run(script, variant)
    message = printed(capsys)
    assert re.search(r"rank 0 waits in the exchange of step \d+ at local_steps.py:\d+", message)
    assert re.search(f"rank 1 waits in {place}.*all-reduce what the decision reads", message)


def test_a_slow_rank_is_not_stopped(monkeypatch):
    def dawdle(step):
        time.sleep(0.1 * (step % 2 == RANK))
        dist.barrier()
        time.sleep(0.1 * (step % 2 != RANK))

    def script():
        model, optimizer = trained(0)
        steps(model, optimizer, batches(4), dawdle)
        return [model]

    monkeypatch.setattr(waits, "SETTLING_TIME", 0)
    assert_common(values(run(script, "local:2")))


@pytest.mark.parametrize("bad_step", [0, 3, 4, 8])
@pytest.mark.parametrize("style", ["zeroes late", "logs", "has no backward pass"])
def test_a_skipped_step_counts_however_the_loop_is_written(style, bad_step, capsys):
    def script():
        model, optimizer = trained(0)
        for step, x in enumerate(batches(9)):
            skips = (step, RANK) == (bad_step, 1)
            value = loss(model, x)
            optimizer.zero_grad(set_to_none=False)
            if not (skips and style == "has no backward pass"):
                value.backward()
            if not skips:
                optimizer.step()
            if style != "zeroes late":
                dist.all_reduce(value.detach())
        return [model]

    assert_common(values(run(script, SPARSE)))
    assert "per worker 9 steps" in printed(capsys)


@pytest.mark.parametrize("variant", [SPARSE, "local:4 / gossip:path"])
def test_learning_rates_that_drift_apart_are_reported(variant):
    def script():
        model, optimizer = trained(4)
        optimizer.param_groups[0]["lr"] /= 1 + RANK
        steps(model, optimizer, batches(4))

    with pytest.warns(UserWarning, match="learning rates differ by 33%"):
        run(script, variant)


def test_workers_that_all_evaluate_get_the_same_loss_also_with_buffers():
    def script():
        model = DDP(network(nn.BatchNorm1d(12)))
        steps(model, adam(model), batches(6))
        return loss(model.module.eval(), torch.ones(2, 8).double()).detach()

    assert_common(run(script, SPARSE))


def sums_rows(parameter, state):
    update = torch.zeros_like(parameter)
    update[RANK::2] = parameter.grad[RANK::2]
    dist.all_reduce(update)
    parameter -= 0.1 * update


def shares_one_bias(parameter, state):
    if parameter.shape == (8,):
        return sums_rows(parameter, state)
    parameter -= 0.1 * parameter.grad


def sends_signs(parameter, state):
    signs = parameter.grad.sign().to(torch.int8)
    (dist.recv if RANK else dist.send)(signs, 1 - RANK)
    parameter -= 0.01 * signs


@pytest.mark.parametrize("update", [sums_rows, shares_one_bias, sends_signs, follows_an_iterate])
def test_an_optimizer_that_needs_averaged_gradients_gets_them_or_is_refused(update, capsys):
    def script():
        model, _ = trained(6)
        steps(model, Custom(model, update), batches(5))
        return values([model])

    assert_common(run(script, f"auto:{SPARSE}"))
    assert "auto moves to int8, since" in printed(capsys)
    with pytest.raises(SystemExit, match="2"):
        run(script, SPARSE)
    assert "does not support Custom, which" in printed(capsys)


def test_a_post_hook_does_not_hide_shared_updates(capsys):
    def script():
        model = DDP(network())
        optimizer = Custom(model, sums_rows)
        optimizer.register_step_post_hook(lambda *_: None)
        steps(model, optimizer, batches(3))

    with pytest.raises(SystemExit, match="2"):
        run(script, SPARSE)
    assert "Custom, which communicates" in printed(capsys)


@pytest.fixture(params=["gloo", "mpiddl"])
def own_group(request, tmp_path):
    """Initialize torch.distributed without `launch`."""
    if request.param == "gloo":
        store = f"file://{WORLD.bcast(tmp_path)}/store"
        dist.init_process_group("gloo", store, rank=RANK, world_size=WORLD.size)
    else:
        init_process_group()
    torch.manual_seed(RANK)
    yield
    WORLD.Barrier()
    dist.destroy_process_group()


@pytest.mark.usefixtures("own_group")
def test_an_own_loop_may_share_a_norm_but_no_updates():
    def shares_norm(parameter, state):
        dist.all_reduce(norm := parameter.grad.norm())
        parameter -= 0.01 * parameter.grad / norm

    def train(update):
        model = network()
        with DistributedOptimizer(model, Custom(model, update), SPARSE) as optimizer:
            steps(model, optimizer, batches(5))

    train(shares_norm)
    for update in (sums_rows, shares_one_bias):
        with pytest.raises(ConfigurationError, match="Custom, which communicates.*bsp / allreduce"):
            train(update)


@pytest.mark.parametrize("variant", [SPARSE, "local:4 / gossip:path", "asp / ps"])
@pytest.mark.parametrize("saving_ranks", [{0}, {0, 1}])
def test_an_own_loop_trains_beside_the_collectives_of_a_thread(variant, saving_ranks, monkeypatch):
    """As with `async_save`, the default group counts calls that the optimizer has not made."""
    calls = count(step=RANK in saving_ranks)
    monkeypatch.setattr(step_checks, "collective_calls", lambda workers: next(calls))
    model = network()
    with DistributedOptimizer(model, adam(model), variant, timeout=60) as optimizer:
        steps(model, optimizer, batches(9))
    assert optimizer.steps == 9


@pytest.mark.filterwarnings("error:only some workers")
def test_an_own_loop_is_told_of_a_step_that_one_worker_skips():
    def train(skipping, calls_step):
        model = network()
        with DistributedOptimizer(model, adam(model), SPARSE) as optimizer:
            for x in batches(1 + RANK):
                loss(model, x).backward()
            if RANK in skipping:
                optimizer.zero_grad()
            if calls_step or RANK not in skipping:
                optimizer.step()
            steps(model, optimizer, batches(6))

    train([1], calls_step=True)
    train([0, 1], calls_step=False)
    with pytest.warns(UserWarning, match=r"call zero_grad\(\) and then step"):
        train([1], calls_step=False)


def test_gathered_statistics_are_no_updates_even_if_signs_agree(capsys):
    def signum(parameter, state):
        dist.all_gather([torch.zeros(200), torch.zeros(200)], parameter.grad.float().histc(200))
        momentum = state.setdefault("momentum", torch.zeros_like(parameter))
        parameter -= 0.01 * momentum.lerp_(parameter.grad, 0.1).sign()

    def script():
        model = DDP(network())
        steps(model, Custom(model, signum), batches(12))

    run(script, SPARSE)
    assert "per worker 12 steps" in printed(capsys)


@pytest.mark.parametrize("launches", [True, False])
def test_a_handler_runs_after_the_step_and_its_round(alarm, launches):
    def script(model, optimizer):
        saved = []
        steps(model, optimizer, batches(3))
        alarm(lambda *_: saved.append(optimizer.state_dict()["mpiddl"]))
        optimizer.register_step_post_hook(lambda *_: signal.raise_signal(signal.SIGALRM))
        steps(model, optimizer, batches(1))
        assert saved[0]["steps"] == 4
        same(saved[0]["arrays"], optimizer.state_dict()["mpiddl"]["arrays"])

    if launches:
        return run(lambda: script(*trained(0)), SPARSE)
    model = network()
    with DistributedOptimizer(model, adam(model), SPARSE) as optimizer:
        script(model, optimizer)


@pytest.mark.filterwarnings("error:load_state_dict does not")
@pytest.mark.parametrize(("meets", "code"), [(False, 143), (True, 143), (True, 0)])
def test_handlers_save_and_exit_although_one_rank_waits_in_a_round(alarm, meets, code):
    saved = []

    def script():
        model, optimizer = trained(6 if RANK else 7)

        def save_and_exit(*_):
            if meets:
                dist.barrier()
            saved.extend(deepcopy([model.state_dict(), optimizer.state_dict()]))
            sys.exit(code)

        alarm(save_and_exit)
        if RANK:
            WORLD.Barrier()
            signal.raise_signal(signal.SIGALRM)
        optimizer.register_step_post_hook(lambda *_: WORLD.Barrier())
        optimizer.register_step_post_hook(lambda *_: signal.raise_signal(signal.SIGALRM))
        steps(model, optimizer, batches(1))

    def resumed():
        model, optimizer = trained(0)
        model.load_state_dict(saved[0])
        optimizer.load_state_dict(saved[1])
        steps(model, optimizer, batches(1))
        return values([model])

    with pytest.raises(SystemExit, match=f"^{code}$"):
        run(script, SPARSE)
    assert_common(run(resumed, SPARSE))


def test_a_rank_that_exits_leaves_the_others_time_and_its_code(monkeypatch):
    def script():
        trained(1)
        if RANK:
            sys.exit(143)
        time.sleep(0.5)
        dist.barrier()

    monkeypatch.setattr(guard, "GRACE_PERIOD", 0.05)
    with pytest.raises(SystemExit, match="143"):
        run(script, "dense")


def test_a_server_outlives_a_warning_signal():
    pids = WORLD.allgather(os.getpid())

    def script():
        model, optimizer = trained(1)
        os.kill(pids[1], signal.SIGTERM)
        steps(model, optimizer, batches(2))
        return True

    assert run(script, "bsp / ps:servers=1") or RANK


@pytest.mark.parametrize("copies", [False, True])
def test_a_checkpoint_in_the_background_holds_one_model(copies, tmp_path):
    folder = WORLD.bcast(tmp_path)

    def script():
        model, _ = trained(6)
        weights = deepcopy(model.state_dict()) if copies else model.state_dict()
        dcp.async_save(weights, checkpoint_id=folder).result()
        stored = {name: torch.zeros_like(tensor) for name, tensor in weights.items()}
        dcp.load(stored, checkpoint_id=folder)
        return stored, weights  # the latter refers to the final model, unless it is a copy

    stored, weights = run(script, SPARSE)
    same(stored, WORLD.bcast(dict(weights)))


def test_a_script_may_number_the_ranks_itself():
    def script():
        dist.destroy_process_group()
        dist.init_process_group("gloo", rank=1 - RANK, world_size=2)
        trained(5)
        return dist.get_rank(), int(os.environ["RANK"])

    assert run(script, SPARSE) == (1 - RANK, 1 - RANK)


def test_a_model_without_rank_0_is_reported_by_its_own_workers(capsys):
    def script():
        group = dist.new_group([1])
        if RANK:
            model = DDP(network(), process_group=group)
            steps(model, adam(model), batches(2))

    run(script, SPARSE)
    (line,) = printed(capsys).splitlines()
    assert "per worker 2 steps" in line


@pytest.mark.parametrize("tasks", [2, 1])
def test_lightning_sees_slurm_if_its_tasks_are_the_workers(tasks, monkeypatch, capsys):
    def script():
        DDP(network())
        return dist.is_torchelastic_launched()

    monkeypatch.setitem(sys.modules, "pytorch_lightning", sys)
    for name, value in {"NTASKS": tasks, "NTASKS_PER_NODE": tasks, "STEP_ID": 0}.items():
        monkeypatch.setenv(f"SLURM_{name}", str(value))
    is_hidden = run(script, "dense")
    assert is_hidden == ("will not requeue" in printed(capsys)) == (tasks == 1)
