"""`DistributedOptimizer(log=...)` measures each worker's own gradient, whatever the loop does."""

from contextlib import nullcontext, suppress
from copy import deepcopy

import numpy as np
import pytest

import mpiddl
from tests.logs import ends_diverged, exact_columns, read

torch = pytest.importorskip("torch")
nn = torch.nn
pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]
LOOPS = ["plain", "no_sync", "accumulate", "discard", "scaler", "clip", "assign", "closure"]
VARIANTS = ["bsp", "bsp / allreduce / ef+topk:0.3", "local:3", "post_local:2,after=4"]


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


def network(width=8):
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(4, width), nn.Tanh(), nn.Linear(width, 4)).double()
    model.unused = nn.Parameter(torch.ones(2).double())
    return model


def flat(tensors):
    return torch.cat([one.detach().reshape(-1) for one in tensors]).numpy()


def take_step(loop, model, opt, data, scaler):
    def loss(part=slice(None)):
        return (model(data[part]) - data[part]).square().sum()

    def closure():
        loss().backward()

    model.zero_grad(set_to_none=opt.steps % 4 == 0)
    opt.log_loss(loss())
    if loop in ("no_sync", "accumulate"):
        with opt.no_sync() if loop == "no_sync" else nullcontext():
            loss(slice(2)).backward()
        loss(slice(2, None)).backward()
    elif loop == "scaler":
        scaler.scale(loss()).backward()
        if opt.steps % 4:
            scaler.unscale_(opt)
        scaler.step(opt)
        scaler.update()
        return
    elif loop == "assign":
        used = [*model.parameters()][1:]
        for parameter, gradient in zip(used, torch.autograd.grad(loss(), used), strict=True):
            parameter.grad = gradient
    elif loop != "closure":
        if loop == "discard":
            (3 * loss()).backward()
            model.zero_grad(set_to_none=False)
        closure()
        torch.autograd.grad(loss(), model[0].weight)  # does not reach `.grad`
    if loop == "clip":
        nn.utils.clip_grad_norm_(model.parameters(), 0.01)
    opt.step(closure if loop == "closure" else None)


def train(comm, text, loop, until=7, model=None, folder=None, **options):
    """Return the final parameters, and each step's loss, gradient and model from a copy."""
    model, seen = model or network(), []
    twin, sgd = deepcopy(model), torch.optim.SGD(model.parameters(), 0.01, momentum=0.5)
    scaler = torch.amp.GradScaler("cpu", growth_interval=1, enabled=loop == "scaler")
    with mpiddl.pytorch.DistributedOptimizer(model, sgd, text, comm, **options) as opt:
        if folder and (folder / "saved").exists():
            opt.load(folder / "saved")
        while opt.steps < until:
            rng = np.random.default_rng([comm.rank, opt.steps])
            data = torch.from_numpy(rng.normal(size=(4, 4)))
            twin.load_state_dict(model.state_dict())
            loss = (twin(data) - data).square().sum()
            gradient = torch.autograd.grad(loss, [*twin.parameters()][1:])
            seen.append((loss.item(), flat(gradient), flat(twin.parameters())))
            opt.param_groups[0]["lr"] = 0.01 / (1 + opt.steps)
            take_step(loop, model, opt, data, scaler)
        if folder:
            opt.save(folder / "saved")
    columns = (
        np.array([[one[k] for one in own] for own in comm.allgather(seen)]) for k in range(3)
    )
    return flat(model.parameters()), *columns


@pytest.mark.filterwarnings("ignore:backward.. added to an averaged gradient")
@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("text", VARIANTS)
def test_rows_are_exact_and_results_unchanged(comm, folder, text, loop):
    x, losses, gradients, models = train(comm, text, loop, log=folder / "log.csv", log_every=2)
    rows = read(folder / "log.csv")
    assert rows["step"].tolist() == [0, 2, 4, 6, 7]
    for row, step in zip(rows, range(0, 7, 2), strict=False):
        found = row["grad_norm2"], row["grad_variance"]
        assert found == pytest.approx(exact_columns(gradients[:, step]))
        assert row["consensus2"] == pytest.approx(models[:, step].var(0).sum(), 1e-7, 1e-20)
        assert row["loss"] == pytest.approx(losses[:, max(step - 1, 0) : step + 1].mean())
        assert row["lr"] == pytest.approx(0.01 / (1 + step))
    assert x.tobytes() == train(comm, text, loop)[0].tobytes()


def test_a_large_model_is_sketched_and_resumed(comm, folder):
    options = {"folder": folder, "log": folder / "log.csv", "log_every": 2}
    parts = [train(comm, "bsp", "plain", until, network(999), **options)[2] for until in (2, 5)]
    gradients, rows = np.concatenate(parts, axis=1), read(folder / "log.csv")
    assert rows["step"].tolist() == [0, 2, 4, 5]
    for row, step in zip(rows, (0, 2, 4), strict=False):
        norm2, variance = exact_columns(gradients[:, step])
        assert row["grad_variance"] == pytest.approx(variance, rel=0.09)
        assert row["grad_norm2"] == pytest.approx(norm2, abs=0.09 * (abs(norm2) + variance))


@pytest.mark.parametrize("text", ["bsp", "local:2"])
def test_an_overflow_leaves_no_wrong_number(comm, folder, text):
    """The gradient is 1 + rank in each of two entries; the first scaled ones overflow."""
    model = nn.Linear(2, 1, bias=False)
    sgd, scaler = torch.optim.SGD(model.parameters(), 0.1), torch.amp.GradScaler("cpu", 2.0**127)
    options = {"log": folder / "log.csv", "log_every": 1}
    with mpiddl.pytorch.DistributedOptimizer(model, sgd, text, comm, **options) as opt:
        for _ in range(24):
            opt.zero_grad()
            scaler.scale(model(torch.ones(2)).sum() * (1 + comm.rank)).backward()
            scaler.step(opt)
            scaler.update()
    variance = read(folder / "log.csv")["grad_variance"][:-1]
    assert np.isnan(variance[0]) == (text != "bsp")  # where updates are sent, the step counts
    assert variance[-10:] == pytest.approx(2 * np.arange(comm.size).var(ddof=1))
    assert "nan" not in (folder / "log.csv").read_text().partition("\n")[2]


@pytest.mark.parametrize("text", ["bsp", "local:3"])
@pytest.mark.parametrize("bad_step", [None, 0, 5, 6])
def test_a_diverged_run_ends_with_a_row_that_says_so(comm, folder, text, bad_step):
    model = network()
    sgd = torch.optim.SGD(model.parameters(), 0.01)
    options = {"comm": comm, "log": folder / "log.csv", "log_every": 4}
    with suppress(mpiddl.Diverged):
        with mpiddl.pytorch.DistributedOptimizer(model, sgd, text, **options) as opt:
            for step in range(7):
                is_bad = step == bad_step and comm.rank == step % comm.size
                opt.zero_grad()
                model(torch.full((4,), np.nan if is_bad else 1.0).double()).sum().backward()
                opt.step()
    assert comm.rank or ends_diverged(options["log"]) == (bad_step is not None)
