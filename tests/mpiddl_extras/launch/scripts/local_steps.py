"""Where updates are sent, a launched script is never silently wrong.

These tests share the job of checks.py.
"""

import io
import pickle
import re
import time
import warnings
from contextlib import nullcontext
from copy import deepcopy
from functools import partial

import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.nn.parallel import DistributedDataParallel as DDP

from mpiddl.runtime.replicas import CHECK_INTERVAL
from mpiddl_extras.launch import final_save
from tests.mpiddl_extras.launch.scripts.checks import (
    DILOCO,
    RANK,
    WORLD,
    adam,
    options,
    seeded,
    values,
)
from tests.mpiddl_extras.launch.scripts.features import batches, loss, network
from tests.mpiddl_extras.launch.scripts.in_process import call
from tests.sampling import sweep

SPARSE = "local:4 / allreduce:auto,reduce=gather / ef:0.7+topk:0.1*sign"
SAVED_ALONE = "took the model's state dict"


def same(found, expected):
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


def steps(model, optimizer, inputs, after_step=lambda step: None):
    for step, x in enumerate(inputs, 1):
        model.zero_grad()
        loss(model, x).backward()
        optimizer.step()
        after_step(step)


def run(script, variant, outer=None, *arguments):
    return call(seeded(partial(script, *arguments)), *options(variant, outer))


@pytest.mark.parametrize(
    ("variant", "outer"),
    [
        (SPARSE, "sgd:1.5"),
        ("ssp:1,period=2 / allreduce:auto / int8", DILOCO),
        ("local:2 / gossip:path", None),
        ("local:4 / ps:servers=1 / ef+topk:0.2", DILOCO),
        *sweep(
            quick=[],
            full=[
                ("local:4 / allreduce:auto", None),
                ("local:4 / allreduce / ef+powersgd:2 / layerwise", None),
                ("local:4 / shared", DILOCO),
                ("local:4 / ps", None),
                ("local:4 / easgd", None),
                ("local:4 / dynamic:0.1", None),
                ("local:4 / push_sum:ring", None),
                ("post_local:4,after=3", None),
            ],
        ),
    ],
)
def test_a_barrier_shows_the_final_model_without_changing_training(variant, outer, capsys):
    def script(meets):
        model = DDP(network())
        steps(model, adam(model), batches(7), lambda step: meet(meets and step % 3 == 0))
        meet(meets)
        return model, meets and values([model])

    def meet(meets):
        if meets:
            dist.barrier()

    undisturbed = run(script, variant, outer, False)
    found = run(script, variant, outer, True)
    if found:
        same(found[1], values(undisturbed[:1]))
        same(values(found[:1]), found[1])
    assert SAVED_ALONE not in capsys.readouterr().err


@pytest.mark.parametrize(
    "variant",
    ["asp / ps:servers=1", "asp / pairwise:path", "ssp:1,period=2 / allreduce:quorum=2"]
    + sweep(quick=[], full=["ssp:1,period=3 / ps", "ssp:1 / gossip:ring", "local:2 / ps:backup=1"]),
)
def test_asynchronous_workers_see_the_final_model_after_unequal_numbers_of_steps(variant):
    def script():
        model = DDP(network())
        optimizer = adam(model)
        for _ in range(2):
            steps(model, optimizer, batches(3 + 2 * RANK))
            dist.barrier()
        return model, values([model])

    found = run(script, variant)
    shown = [result[1] for result in WORLD.allgather(found and (None, found[1])) if result]
    same(shown, shown[:1] * len(shown))
    if found and "period" not in variant and "backup" not in variant:  # no round is unfinished
        same(values(found[:1]), found[1])


def test_collectives_of_every_step_and_of_logging_leave_the_steps_local(capsys):
    def script():
        model = DDP(network())

        def log(step):
            dist.barrier()
            if step % 3 == 0:
                dist.all_reduce(torch.ones(1))

        steps(model, adam(model), batches(14), log)
        own = values([model])
        dist.all_reduce(torch.ones(1))  # a new place, as at the end of a framework's training
        return own, values([model]), model

    own, shown, model = run(script, "local:8")
    assert not torch.equal(own[0], shown[0])
    same(values([model]), shown)
    line = capsys.readouterr().err
    assert (
        RANK or "in 19 collectives of the script; extra exchanges for the common model: 4" in line
    )


def test_the_last_of_periodic_saves_is_the_final_model_of_both_networks():
    def script():
        generator, discriminator = models = torch.nn.Sequential(DDP(network()), DDP(network()))
        optimizers = adam(generator), adam(discriminator)
        for step, x in enumerate(batches(5), 1):
            discriminator.requires_grad_(True)
            steps(discriminator, optimizers[1], [x])
            discriminator.requires_grad_(False)
            steps(models, optimizers[0], [x])
            if step % 2 == 0 or step == 5:
                dist.barrier()
                saved = values([models])
        return saved, models

    saved, models = run(script, "local:4")
    same(saved, values([models]))


def test_a_collective_before_an_evaluation_shows_the_common_model_each_time():
    def script():
        model = DDP(network())
        outputs = []

        def evaluate(step):
            if step % 3 == 0:
                dist.all_reduce(torch.ones(1))
                outputs.append(model.eval()(torch.ones(8).double()).tolist())
                model.train()

        steps(model, adam(model), batches(9), evaluate)
        return outputs

    outputs = run(script, "local:8")
    assert WORLD.allgather(outputs) == [outputs] * WORLD.size


def test_what_the_script_does_to_the_shown_model_is_kept_or_undone():
    def script(meets):
        model = DDP(network())
        optimizer = adam(model)
        steps(model, optimizer, batches(3))
        if meets:
            dist.barrier()
        model.module[0].bias.data.fill_(1)
        if RANK == 0:  # as for evaluating a moving average
            current = deepcopy(model.state_dict())
            model.load_state_dict({name: 0 * tensor for name, tensor in current.items()})
            model.load_state_dict(current)
        steps(model, optimizer, batches(3))
        return [model]

    same(values(run(script, "local:4", None, True)), values(run(script, "local:4", None, False)))


@pytest.fixture
def patient(monkeypatch):
    """Let a save meet its peers, however busy the machine is."""
    monkeypatch.setattr(final_save, "GRACE", 60.0)


def saved_weights(saved):
    file = io.BytesIO()
    torch.save(saved, file)
    file.seek(0)
    loaded = torch.load(file, weights_only=False)
    return list((loaded if isinstance(loaded, dict) else loaded.state_dict()).values())


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("peers", ["close", "barrier"])
@pytest.mark.parametrize(
    "variant",
    [SPARSE, "local:2 / gossip:path", "local:4 / ps", "asp / ps", "asp / pairwise:path"]
    + ["asp / buffered:4"]
    + sweep(quick=[], full=["local:4 / easgd", "ssp:1,period=2", "ssp:1 / gossip:ring"]),
)
def test_a_save_after_the_last_step_gets_the_final_model(variant, peers, capsys):
    def script():
        count = 1 if variant.startswith(("asp", "ssp")) else 2
        models = torch.nn.Sequential(*(DDP(network()) for _ in range(count)))
        last = models[-1]
        steps(models, adam(models), batches(7))
        saved = RANK == 0 and saved_weights(last.module if peers == "close" else last.state_dict())
        if peers == "barrier":
            dist.barrier()
        return saved, last

    saved, model = run(script, variant)
    same(WORLD.bcast(saved), values([model]))
    assert SAVED_ALONE not in capsys.readouterr().err


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("variant", ["local:2 / ps", "asp / ps", "asp / gossip:ring"])
@pytest.mark.parametrize("peer_steps", [0, 3])
def test_a_save_gets_the_final_model_after_the_peers_have_closed_early(variant, peer_steps):
    def script():
        model = DDP(network())
        steps(model, adam(model), batches(9)[: peer_steps if RANK else 9])
        return RANK == 0 and saved_weights(model.state_dict()), model

    saved, model = run(script, variant)
    same(WORLD.bcast(saved), values([model]))


@pytest.mark.parametrize("variant", [SPARSE, "asp / ps"])
def test_a_save_during_training_depends_on_nobody(variant):
    def script():
        model = DDP(network())

        def save(step):
            if step % 3 == 0:
                WORLD.bcast(RANK == 0 and saved_weights(model.state_dict()))

        steps(model, adam(model), batches(7), save)

    run(script, variant)


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("variant", [SPARSE, "local:2 / gossip:path", "local:4 / ps"])
def test_a_save_before_a_barrier_does_not_change_training(variant):
    def script(saves):
        model = DDP(network())

        def save(step):
            if saves and step == 3:
                if RANK == 0:
                    saved_weights(model.state_dict())
                dist.barrier()

        steps(model, adam(model), batches(7), save)
        return [model]

    same(values(run(script, variant, None, True)), values(run(script, variant, None, False)))


@pytest.mark.parametrize(
    ("writers", "with_optimizer", "fails"),
    [("first", True, True), ("all", False, True), ("all", True, False), ("none", False, False)],
)
def test_own_final_models_fail_the_job_unless_they_are_checkpoints(writers, with_optimizer, fails):
    def script():
        model = DDP(network())
        steps(model, optimizer := adam(model), batches(3))
        state = [model.state_dict(), with_optimizer and optimizer.state_dict()]
        if writers == "all" or (writers == "first" and RANK == 0):
            torch.save(state, io.BytesIO())

    with pytest.raises(SystemExit, match="2") if fails else nullcontext():
        run(script, "local:2")


def test_own_checkpoints_may_precede_an_export_of_the_common_model():
    def script():
        model = DDP(network())
        steps(model, optimizer := adam(model), batches(3))
        torch.save([model.state_dict(), optimizer.state_dict()], io.BytesIO())
        dist.barrier()
        return RANK == 0 and saved_weights(model.state_dict()), model

    saved, model = run(script, "local:2")
    same(WORLD.bcast(saved), values([model]))


def test_an_export_after_own_checkpoints_may_have_any_format():
    def script():
        model = DDP(network())
        steps(model, optimizer := adam(model), batches(3))
        torch.save([model.state_dict(), optimizer.state_dict()], io.BytesIO())
        dist.barrier()
        return RANK == 0 and [one.clone() for one in model.state_dict().values()], model

    exported, model = run(script, "local:2")
    same(WORLD.bcast(exported), values([model]))


def test_a_look_after_an_export_of_the_common_model_changes_nothing():
    def script():
        model = DDP(network())
        steps(model, adam(model), batches(3))
        saved_weights(model.state_dict())
        dist.barrier()
        saved = RANK == 0 and saved_weights(model.state_dict())
        if RANK == 0:
            model.state_dict()
        return saved, model

    saved, model = run(script, "local:2")
    same(WORLD.bcast(saved), values([model]))


def test_a_look_at_the_common_model_excuses_no_own_final_model():
    def script():
        model = DDP(network())
        steps(model, adam(model), batches(3))
        if RANK == 0:
            saved_weights(model.state_dict())
        WORLD.Barrier()  # where the launcher cannot ask the others
        dist.barrier()
        if RANK == 1:
            model.state_dict()
        else:
            torch.save({"losses": []}, io.BytesIO())

    with pytest.raises(SystemExit, match="2"):
        run(script, "local:2")


def test_torch_save_can_be_sent_to_another_process():
    assert run(lambda: pickle.loads(pickle.dumps(torch.save)) is torch.save, "local:2")


def test_a_stale_worker_may_skip_the_step_after_which_replicas_are_compared():
    def script():
        model = DDP(network())
        optimizer = adam(model)
        for step, x in enumerate(batches(CHECK_INTERVAL + 4), 1):
            model.zero_grad()
            loss(model, x).backward()
            if (RANK, step) != (1, CHECK_INTERVAL):
                optimizer.step()
            if step == CHECK_INTERVAL:
                dist.all_reduce(torch.zeros(1))
        return [model]

    found = values(run(script, "ssp:1,period=4 / allreduce"))
    same(found, WORLD.bcast(found))


@pytest.mark.parametrize("case", ["at once", "beside checkpoints", "after a barrier"])
def test_a_final_model_that_safetensors_writes_is_common_or_fails(case, tmp_path):
    safetensors = pytest.importorskip("safetensors.torch")
    file = tmp_path / "model.safetensors"

    def script():
        model = DDP(network())
        steps(model, optimizer := adam(model), batches(3))
        state = model.state_dict()
        if case == "beside checkpoints":  # as Accelerate's save_state
            torch.save(optimizer.state_dict(), io.BytesIO())
        elif case == "after a barrier":
            dist.barrier()
        if RANK == 0:
            safetensors.save_file({name: tensor.clone() for name, tensor in state.items()}, file)

    with nullcontext() if case == "after a barrier" else pytest.raises(SystemExit, match="2"):
        run(script, "local:2")


def test_saving_alone_fails_the_job_and_an_option_writes_the_final_model(tmp_path, capsys):
    def script():
        model = DDP(network())
        steps(model, adam(model), batches(3))
        if RANK == 0:
            model.module.state_dict()
        WORLD.Barrier()  # where the launcher cannot ask the others
        return model

    with pytest.raises(SystemExit, match="2"):
        run(script, "local:2")
    assert capsys.readouterr().err.count(f"{SAVED_ALONE} after step 3") == (RANK == 0)
    folder = WORLD.bcast(tmp_path)
    model = call(seeded(script), *options("local:2"), "--save", str(folder / "final.pt"))
    assert capsys.readouterr().err.count(SAVED_ALONE) == (RANK == 0)  # its own file is no better
    (file,) = folder.glob("final*.pt")
    same(torch.load(file), model.module.state_dict())
    if RANK == 0:  # later models get a number
        for name in ("link", *(f"link-{number}" for number in range(2, 100))):
            (folder / f"{name}.pt").symlink_to(folder / "target.pt")
    call(seeded(script), *options("local:2"), "--save", str(folder / "link.pt"))
    assert any(path.exists() for path in folder.glob("link*.pt"))
    assert not (folder / "target.pt").exists()
    for bad in (folder, folder / "missing" / "final.pt"):
        with pytest.raises(SystemExit, match="2"):
            call(pytest.fail, "--save", str(bad))


@pytest.mark.parametrize("barrier_first", [True, False])
def test_own_state_dicts_resume_bitwise_beside_the_common_model(barrier_first):
    def script(first, last, saved=None):
        model = DDP(network())
        optimizer = adam(model)
        if saved:
            model.load_state_dict(saved[0])
            optimizer.load_state_dict(saved[1])
        steps(model, optimizer, batches(7)[first:last])
        if barrier_first:
            dist.barrier()
        state_dicts = model.state_dict(), optimizer.state_dict()
        dist.barrier()
        return deepcopy(state_dicts)

    saved = run(script, SPARSE, DILOCO, 0, 3)
    same(WORLD.bcast(saved[0]), saved[0])
    same(run(script, SPARSE, DILOCO, 3, 7, saved)[0], run(script, SPARSE, DILOCO, 0, 7)[0])


@pytest.mark.parametrize("inner", [partial(torch.optim.SGD, lr=0.1), torch.optim.Adam])
def test_torchs_distributed_checkpoint_resumes_bitwise(inner, tmp_path):
    folder = WORLD.bcast(tmp_path)

    def script(first, last):
        model = DDP(network())
        optimizer = inner(model.parameters())
        state = dict(enumerate(dcp.state_dict.get_state_dict(model, optimizer)))
        if first:
            dcp.load(state := {"model": state[0], "optimizer": state[1]}, checkpoint_id=folder)
            dcp.state_dict.set_state_dict(
                model,
                optimizer,
                model_state_dict=state["model"],
                optim_state_dict=state["optimizer"],
            )
        steps(model, optimizer, batches(9)[first:last])
        if last < 9:
            model.zero_grad()
            weights, optimizer_state = dcp.state_dict.get_state_dict(model, optimizer)
            dcp.save({"model": weights, "optimizer": optimizer_state}, checkpoint_id=folder)
        return [model]

    run(script, SPARSE, DILOCO, 0, 6)
    same(values(run(script, SPARSE, DILOCO, 6, 9)), values(run(script, SPARSE, DILOCO, 0, 9)))
    if inner is torch.optim.Adam:
        run(script, "bsp", None, 0, 6)  # it has no entries of mpiddl, like one of torchrun
        with pytest.warns(UserWarning, match="does not restore"):
            run(script, SPARSE, DILOCO, 6, 9)


class Custom(torch.optim.Optimizer):
    """An optimizer that calls `update(parameter, state)` for each parameter."""

    def __init__(self, model, update):
        super().__init__(model.parameters(), {})
        self.update = update

    @torch.no_grad()
    def step(self, closure=None):
        for parameter in self.param_groups[0]["params"]:
            self.update(parameter, self.state[parameter])


def broadcasts(parameter, state):
    parameter -= 0.1 * parameter.grad
    dist.broadcast(parameter, 0)


def gathers_updates(parameter, state):
    updates = [torch.empty_like(parameter) for _ in range(WORLD.size)]
    dist.all_gather(updates, parameter.grad)
    parameter -= 0.1 * updates[0]


def follows_an_iterate(parameter, state):
    iterate = state.setdefault("z", parameter.clone())
    iterate -= 0.1 * parameter.grad
    parameter.lerp_(iterate, 0.5)


def master_parameters(model):
    masters = [parameter.detach().clone() for parameter in model.parameters()]
    optimizer = torch.optim.SGD(masters, 0.1)

    def copy_gradients(*arguments):
        for master, parameter in zip(masters, model.parameters(), strict=True):
            master.grad = parameter.grad

    def copy_weights(*arguments):
        for master, parameter in zip(masters, model.parameters(), strict=True):
            parameter.data.copy_(master)

    optimizer.register_step_pre_hook(copy_gradients)
    optimizer.register_step_post_hook(copy_weights)
    return optimizer


@pytest.mark.parametrize(
    ("build", "cause"),
    [
        (partial(Custom, update=broadcasts), "Custom, which communicates weights"),
        (partial(Custom, update=gathers_updates), "Custom, which communicates weights"),
        (partial(Custom, update=follows_an_iterate), "keeps its own weights in state['z']"),
        (master_parameters, "trains copies of the weights"),
    ],
)
def test_an_optimizer_that_defeats_the_exchange_is_refused_in_the_first_round(build, cause, capsys):
    def script():
        model = DDP(network())
        steps(model, build(model), batches(2))

    with pytest.raises(SystemExit, match="2"):
        run(script, "local:4", DILOCO)
    assert RANK or re.search(f"{re.escape(cause)}.*bsp / allreduce", capsys.readouterr().err)


def test_plain_local_sgd_averages_an_optimizers_own_iterate():
    def script():
        model = DDP(network())
        optimizer = Custom(model, follows_an_iterate)
        weight = model.module[0].weight
        for _ in range(2):
            steps(model, optimizer, batches(1))
            model.zero_grad()
            loss(model, batches()[0]).backward()
            local = optimizer.state[weight]["z"] - 0.1 * weight.grad
            optimizer.step()
            mean = sum(WORLD.allgather(local)) / WORLD.size
            torch.testing.assert_close(optimizer.state[weight]["z"], mean, rtol=0, atol=1e-12)

    run(script, "local:2 / allreduce:auto")


def test_master_weights_in_the_optimizers_state_are_averaged_too():
    def with_master(parameter, state):
        master = state.setdefault("master", parameter.clone())
        master -= 0.125 * parameter.grad
        parameter.copy_(master)

    def without(parameter, state):
        parameter -= 0.125 * parameter.grad

    def script(update):
        model = DDP(network())
        steps(model, Custom(model, update), batches(5))
        return [model]

    found = values(run(script, "local:2", None, with_master))
    same(found, values(run(script, "local:2", None, without)))


def test_harmless_optimizers_and_moving_averages_get_no_message(capsys):
    def averages(parameter, state):
        state.setdefault("initial", parameter.clone())
        state["previous"] = parameter.clone()
        dist.all_reduce(norm := parameter.grad.norm())
        parameter -= 0.01 * parameter.grad / norm
        state.setdefault("average", parameter.clone()).lerp_(parameter, 0.1)

    def script():
        model = DDP(network())
        matrices = [parameter for parameter in model.parameters() if parameter.dim() == 2]
        first = Custom(model, averages)
        resumed = Custom(model, averages)
        resumed.state = first.state
        optimizers = [
            first,
            resumed,
            torch.optim.AdamW(model.parameters(), fused=True),
            torch.optim.Muon(matrices),
            torch.optim.ASGD(model.parameters()),
            torch.optim.SGD(model.parameters(), 0.1, momentum=0.9, weight_decay=0.1),
        ]
        for optimizer in optimizers:
            steps(model, optimizer, batches(3), lambda step: model.state_dict())

        def closure():  # as Lightning runs a training step
            loss(model, batches()[0]).backward()
            dist.all_gather([torch.ones(200) for _ in range(WORLD.size)], torch.ones(200))

        optimizer.step(closure)
        optimizer.step(closure=closure)

    with warnings.catch_warnings(action="error", category=UserWarning):
        run(script, "local:4", "momentum:0.7,beta=0.5")
    assert len(capsys.readouterr().err.splitlines()) == (RANK == 0)


@pytest.mark.filterwarnings("ignore:the (parameters have changed|replicas of)")
@pytest.mark.parametrize("variant", ["local:2", "bsp / allreduce / fp16"])
def test_training_that_exchanges_nothing_is_an_error(variant, capsys):
    def script():
        model = DDP(network())
        if variant != "local:2":
            return steps(model.module, adam(model), batches(2))
        loss(model, batches()[0]).backward()
        model.module[0].bias.data -= model.module[0].bias.grad

    with pytest.raises(SystemExit, match="2"):
        run(script, variant)
    assert RANK or "exchanged nothing" in capsys.readouterr().err


def test_the_closing_line_has_the_time_in_the_scripts_collectives(capsys):
    def script():
        model = DDP(network())
        time.sleep(0.3 * (RANK == 0))
        dist.barrier()
        return model

    run(script, "asp / ps")
    found = re.search(r"([0-9.]+) s in 1 collective ", capsys.readouterr().err)
    assert RANK or float(found[1]) > 0


def test_advice_on_resuming_is_given_once_and_can_be_followed():
    variant = "bsp/allreduce/ef+topk:0.1"

    def script():
        model = DDP(network())
        optimizer = adam(model)
        steps(model, optimizer, batches(2))
        optimizer.load_state_dict(WORLD.bcast(optimizer.state_dict()))
        steps(model, optimizer, batches(1))

    with warnings.catch_warnings(record=True) as caught:
        warnings.resetwarnings()
        run(script, variant)
    own = [str(warning.message) for warning in caught if "restore" in str(warning.message)]
    (advice,) = sum(WORLD.allgather(own), [])
    assert variant in advice
    assert "save(folder)" not in advice
