"""Averaged gradients that a loop clips, scales, drops or holds back.

tests/mpiddl_extras/launch/scripts/rejected_gradients.py has the cases under `launch`.
"""

from contextlib import nullcontext

import pytest

from mpiddl.errors import ConfigurationError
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


@pytest.mark.parametrize("clips", [False, True])
def test_clipping_beside_a_rank_without_gradients_is_refused(comm, clips):
    model = network()
    refusal = pytest.raises(ConfigurationError, match="in step 0, some ranks had no gradient")
    with refusal if clips else nullcontext(), distributed(model) as opt:
        if comm.rank != 1:
            loss_of(model).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 0.01 if clips else 1e9)
        opt.step()
    assert replicas_are_equal(comm, model) != clips


def test_the_flag_of_ddp_holds_gradients_back(comm):
    found = []
    for flag in (True, False):
        with distributed(model := network()) as opt:
            model.require_backward_grad_sync = not flag
            with nullcontext() if flag else opt.no_sync():
                loss_of(model).backward()
            assert opt.bytes_sent == 0
            model.require_backward_grad_sync = True
            loss_of(model).backward()
            opt.step()
        found.append(weights(model))
    assert torch.equal(*found)


def scaled_run(channel, scales, clips=False, overflow=None):
    model, scaler = network(), torch.amp.GradScaler("cpu", scales[0], enabled=scales[0] != 1)
    with distributed(model, f"bsp / allreduce:auto / {channel} / layerwise") as opt:
        for step, scale in enumerate([*scales[1:], 1.0]):
            opt.zero_grad()
            with opt.no_sync():
                scaler.scale([loss_of(model)])[0].backward()
            spike = overflow is not None and step == 2
            hook = model[0].weight.register_hook(lambda g, s=spike: g * torch.inf if s else g)
            scaler.scale(loss_of(model) * (overflow if spike else 1)).backward()
            hook.remove()
            if clips:
                scaler.unscale_(opt)
                nn.utils.clip_grad_norm_(model.parameters(), 0.1)
            scaler.step(opt)
            scaler.update(scale)
    return weights(model)


@pytest.mark.parametrize("clips", [False, True])
@pytest.mark.parametrize(
    "channel", ["ef+topk:0.1", "ef+powersgd:1", "diff+sign", "mc:clip=1+topk:0.1", "threshold:0.05"]
)
def test_results_do_not_depend_on_the_loss_scale(comm, channel, clips):
    changing = scaled_run(channel, [1024.0, 1024.0, 16.0, 16.0, 4096.0, 2.0], clips)
    assert torch.equal(changing, scaled_run(channel, [1.0] * 6, clips))


@pytest.mark.parametrize("channel", ["ef+topk:0.1", "ef+powersgd:1"])
def test_no_part_of_a_skipped_step_returns_through_other_buckets(comm, channel):
    runs = [scaled_run(channel, [8.0] * 6, overflow=size) for size in (1, 1000)]
    assert torch.equal(*runs)
    before_overflow = scaled_run(channel, [8.0] * 2)
    assert runs[0].isfinite().all()
    assert not torch.equal(runs[0], before_overflow)  # a NaN residual would skip all later steps


@pytest.mark.parametrize(("channel", "reported"), [("ef+sign", 1), ("diff+sign", 1), ("sign", 0)])
def test_a_dropped_gradient_is_reported_by_a_stateful_channel(comm, channel, reported):
    with distributed(model := network(), f"bsp / allreduce:auto / {channel}") as opt:
        with opt.no_sync():  # the remedy
            loss_of(model).backward()
        train(model, opt, 2)

        def drop_and_step():
            opt.zero_grad()
            loss_of(model).backward()
            train(model, opt, 1)

        drop_and_step()  # a single drop is not reported
        with pytest.warns(UserWarning, match="as in a GAN") if reported else nullcontext():
            drop_and_step()
            drop_and_step()


@pytest.mark.parametrize("channel", ["mc+topk:0.5", "ef+topk:0.5"])
def test_gradients_zeroed_without_a_new_version_are_not_an_old_mean(comm, channel):
    found = []
    for by_data in (True, False):
        with distributed(model := network(), f"bsp / allreduce:auto / {channel}") as opt:
            for _ in range(3):
                loss_of(model).backward()
                opt.step()
                for parameter in model.parameters():
                    (parameter.grad.data if by_data else parameter.grad).zero_()
        found.append(weights(model))
    assert torch.equal(*found)


def test_a_gradient_hook_that_is_added_later_runs_before_the_average(comm):
    def overwrite(parameter):
        parameter.grad.fill_(comm.rank)

    model = network()
    with distributed(model, "bsp / allreduce / identity / layerwise") as opt:
        bias = model[2].bias
        bias.register_post_accumulate_grad_hook(overwrite)
        for _ in range(3):
            train(model, opt, 1)
            assert bias.grad.tolist() == [(comm.size - 1) / 2] * 8
