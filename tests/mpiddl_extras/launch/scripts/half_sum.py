"""`--variant fp16` and `bf16` on four ranks; test_launch.py starts it."""

import re
from copy import deepcopy
from functools import partial

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP

import mpiddl
from mpiddl_extras.launch.forms import HALF_PRECISION
from tests.mpiddl_extras.launch.scripts import groups
from tests.mpiddl_extras.launch.scripts.checks import RANK, WORLD, seeded
from tests.mpiddl_extras.launch.scripts.groups import are_equal, launched
from tests.mpiddl_extras.launch.scripts.in_process import call

pytestmark = pytest.mark.filterwarnings("error:the replicas", "error:load_state_dict does not")
place = groups.place
SUM = "allreduce:auto,reduce=sum"
both_names = pytest.mark.parametrize("name", ["fp16", "bf16"])


def train(dtype=torch.float32, models=1, steps=range(3), saved=None):
    """Return the last model's weights and state dicts."""
    for _ in range(models):
        model = DDP(nn.Linear(256, 256, dtype=dtype))
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        if saved:
            model.load_state_dict(saved[0])
            optimizer.load_state_dict(deepcopy(saved[1]))
        for step in steps:
            x = torch.randn(8, 256, generator=torch.Generator().manual_seed(4 * step + RANK))
            optimizer.zero_grad()
            model(x.to(dtype)).square().mean().backward()
            optimizer.step()
    return model.module.weight.detach(), deepcopy([model.state_dict(), optimizer.state_dict()])


def trained(*options, **arguments):
    return call(seeded(partial(train, **arguments)), "--variant", *options)


@both_names
@pytest.mark.parametrize("hosts", ["0000", "0011", "0001", "0012", "0101", "0123"])
def test_the_name_sends_half_of_dense(place, capsys, recwarn, name, hosts):
    place(hosts)
    trained(name)
    output = WORLD.bcast(capsys.readouterr().err)
    group = ",group=2" if hosts == "0011" else ""
    assert f"{SUM}{group} / {name}" in output
    *_, percentage = re.findall(r"\((\S+) % of dense", output)  # between hosts, if there are any
    assert 50 <= float(percentage) <= 51
    assert "no group size" not in output
    assert not [one for one in recwarn if "Traffic" in one.category.__name__]


@both_names
@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16, torch.float64])
def test_any_model_follows_dense_training(name, dtype):
    start, _ = trained("dense", dtype=dtype, steps=())
    dense, _ = trained("dense", dtype=dtype)
    summed, _ = trained(name, dtype=dtype)
    assert (summed - dense).norm() < 0.1 * (start - dense).norm()


@both_names
def test_a_grad_scaler_skips_the_same_steps(name):
    def scales():
        model = DDP(nn.Linear(16, 16, dtype=torch.float32))
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        scaler = torch.amp.GradScaler("cpu", init_scale=2.0**17, growth_interval=2)
        history = []
        for x in torch.randn(24, 4, 16, generator=torch.Generator().manual_seed(RANK)):
            optimizer.zero_grad()
            with torch.autocast("cpu", torch.float16):
                loss = model(x.float()).float().square().mean()
            scaler.scale(loss).backward()
            scaler.step(optimizer)
            scaler.update()
            history.append(scaler.get_scale())
        return history

    dense = call(seeded(scales), "--variant", "dense")
    assert {-1, 1} <= set(np.sign(np.diff(dense)))
    assert call(seeded(scales), "--variant", name) == dense


@both_names
@pytest.mark.filterwarnings("error:backward")
@pytest.mark.parametrize("hosts", ["0000", "0011", "0012"])
@pytest.mark.parametrize("size", [1e-30, 1.0, 1e38])
def test_long_gradients_of_any_size_accumulate(place, name, hosts, size):
    x = torch.linspace(0.5, 1, 300_001, dtype=torch.float32) * size

    def gradient():
        model = DDP(nn.Linear(len(x), 1, bias=False, dtype=torch.float32))
        for _ in range(2):
            model(x * (RANK / 3)).backward()
        return model.module.weight.grad[0]

    place(hosts)
    tolerance = 4 * torch.finfo(HALF_PRECISION[name]).eps
    torch.testing.assert_close(call(gradient, "--variant", name), x, rtol=tolerance, atol=0)


@pytest.mark.parametrize("outer", [(), ("--outer", "momentum:1,0.5")])
@pytest.mark.parametrize("form", ["allreduce", SUM, f"{SUM},group=2"])
def test_a_state_resumes_in_its_own_form(capsys, form, outer):
    variant = f"bsp / {form} / fp16"
    whole, _ = trained(variant, *outer, steps=range(6))
    _, saved = trained(variant, *outer)
    resumed, _ = trained("fp16", *outer, steps=range(3, 6), saved=saved)
    assert torch.equal(resumed, whole)

    advice = f'pass --variant "bsp / {SUM} / fp16"'
    assert (advice in WORLD.bcast(capsys.readouterr().err)) == (form != SUM)
    assert torch.equal(trained("fp16", *outer, steps=range(6))[0], whole) == (form == SUM)


def test_the_adaptive_outer_step_still_gets_each_message():
    by_name, _ = trained("fp16", "--outer", "adaptive:1")
    assert torch.equal(by_name, trained("bsp / allreduce / fp16", "--outer", "adaptive:1")[0])


@pytest.mark.parametrize("sync", ["local:2", "ssp:1"])
def test_summed_updates_follow_dense_ones_and_resume_exactly(sync):
    variant = f"{sync} / {SUM} / fp16 / layerwise"
    whole, _ = launched(variant)
    _, saved = launched(variant, stop=3)
    assert are_equal(launched(variant, start=3, saved=saved)[0], whole)
    torch.testing.assert_close(trained(variant)[0], trained(sync)[0], rtol=0, atol=1e-5)


@pytest.mark.parametrize(
    ("variant", "hosts", "dtype", "advised"),
    [
        ("dense", "0011", torch.bfloat16, ["bf16"]),
        ("dense", "0123", torch.float16, ["fp16"]),
        ("dense", "0000", torch.bfloat16, []),
        ("dense", "0011", torch.float32, []),
        ("bf16", "0011", torch.bfloat16, []),
        ("auto:int8", "0011", torch.bfloat16, []),
    ],
)
def test_dense_says_once_what_halves_a_16_bit_model(place, capsys, variant, hosts, dtype, advised):
    place(hosts)
    trained(variant, dtype=dtype, models=2)
    output = WORLD.allreduce(capsys.readouterr().err)
    assert re.findall(r"To halve .* --variant (\w+)", output) == advised


@both_names
def test_a_run_equals_its_simulation(name):
    variant = f"ssp:2 / {SUM} / {name} / layerwise"
    job = mpiddl.Run(variant, mpiddl.problem("nc", 4, layers=3, zeta2=0.5), 8)
    assert np.array_equal(mpiddl.run(job).x, mpiddl.simulate(job)[RANK].x)


@pytest.mark.parametrize("start", [f"bsp / {SUM}", f"ssp:1 / {SUM}", f"local:2 / {SUM},group=2"])
def test_a_trainer_resumes_on_any_number_of_ranks(tmp_path, start):
    folder = WORLD.bcast(tmp_path)
    variant = f"{start} / bf16 / sgd:1"
    gradient = np.full(9, 1 + 2 * (RANK % 2), np.float32)
    with mpiddl.Trainer(np.zeros_like(gradient), variant) as trainer:
        for _ in range(4):
            trainer.step(gradient)
        trainer.save(folder)

    pair = WORLD.Split(RANK // 2)
    for comm in WORLD, pair:
        x = np.zeros_like(gradient)
        with mpiddl.Trainer(x, variant, comm=comm) as trainer:
            trainer.load(folder)
            for _ in range(2):
                trainer.step(gradient)
        assert (trainer.params == -12).all()
        WORLD.Barrier()
    pair.Free()
