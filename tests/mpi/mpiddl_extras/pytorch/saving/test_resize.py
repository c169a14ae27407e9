"""`DistributedOptimizer` resumes on other sizes, learning rates and buckets, or changes nothing."""

import numpy as np
import pytest

from mpiddl.errors import CheckpointError
from tests.mpi.resizing import DATA, Counter
lazy from mpiddl.pytorch import DistributedOptimizer

torch = pytest.importorskip("torch")

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


@pytest.mark.sampled
@pytest.mark.parametrize("grows", [False, True])
@pytest.mark.parametrize(
    ("variant", "outer"),
    [
        ("bsp / allreduce:auto", None),
        ("bsp / allreduce / ef+powersgd:1", None),
        ("post_local:3,after=9", None),
        ("local:3 / allreduce", "momentum:0.7,nesterov=yes"),
        ("ssp:1 / allreduce / ef+randk:0.5,mask=shared", None),
        ("local:3 / ps", "torch"),
        ("local:3 / gossip:ring", None),
    ],
)
def test_a_pytorch_loop_continues_on_a_fixed_global_batch(comm, on, folder, variant, outer, grows):
    """It saves between the two backward passes of a step, with a sparse gradient pending."""
    before, after = sorted([comm.size, comm.size - 1], reverse=not grows)

    def train(comm):
        torch.manual_seed(comm.size)
        model = torch.nn.Sequential(torch.nn.Embedding(6, 5, sparse=True), torch.nn.Linear(5, 5))
        model.double().register_buffer("mask", torch.tensor([0, -torch.inf]))
        inner = torch.optim.SGD(model.parameters(), 0.1, 0.9)
        rule = (lambda parameters: torch.optim.Adam(parameters, 0.1)) if outer == "torch" else outer
        samples, x = torch.arange(6)[comm.rank :: comm.size], torch.ones(5).double()

        def backward():
            targets = torch.from_numpy(DATA[opt.steps])[samples]
            fit = (model[1](x) - targets).square().mean()
            (fit + (model[0](samples) * targets).mean()).backward()

        with DistributedOptimizer(model, inner, variant, comm, outer=rule) as opt:
            extra = {"scheduler": torch.optim.lr_scheduler.StepLR(opt, 4, 0.5)}
            if comm.size == after:
                opt.load(folder, extra)
            while opt.steps < 16:
                if comm.size == before or opt.steps != 7:
                    opt.zero_grad()
                    with opt.no_sync():
                        backward()
                if comm.size == before and opt.steps == 7:
                    opt.save(folder, extra)
                backward()
                opt.step()
                extra["scheduler"].step()
        assert model.mask.tolist() == [0, -np.inf]
        return np.concatenate([one.detach().numpy().ravel() for one in model.parameters()])

    expected = np.mean(on(before, train), 0)
    np.testing.assert_allclose(np.mean(on(after, train), 0), expected, rtol=0, atol=1e-11)


@pytest.mark.parametrize("scheduled", [False, True])
def test_a_pytorch_loop_resumes_with_other_learning_rates(comm, on, folder, scheduled):
    def moves(comm, rate, outer_rate, call):
        model = torch.nn.Linear(1, 1, bias=False).double()
        inner = torch.optim.SGD(model.parameters(), rate)
        outer, found = torch.optim.SGD(model.parameters(), outer_rate), []
        with DistributedOptimizer(model, inner, "bsp", comm, outer=outer) as opt:
            halving = scheduled and torch.optim.lr_scheduler.LambdaLR(opt, lambda t: 0.5**t)
            if call == "load":
                opt.load(folder, {"scheduler": halving})
            for _ in range(2):
                before, model.weight.grad = model.weight.item(), torch.ones(1, 1).double()
                opt.step()
                found.append(before - model.weight.item())
                if scheduled:
                    halving.step()
                else:
                    opt.param_groups[0]["lr"] /= 2
            if call == "save":
                opt.save(folder, {"scheduler": halving})
        return found

    assert on(comm.size, lambda comm: moves(comm, 8, 1, "save"))[0] == pytest.approx([8, 4])
    assert on(comm.size, lambda comm: moves(comm, 8, 1, "load"))[0] == pytest.approx([2, 1])
    assert on(comm.size, lambda comm: moves(comm, 4, 0.1, "load"))[0] == pytest.approx([0.1, 0.05])


def test_uncompressed_gradients_resume_with_other_buckets(comm, on, folder):
    def train(comm, variant, call):
        torch.manual_seed(call == "load")
        model = torch.nn.Linear(5, 5).double()
        inner = torch.optim.AdamW(model.parameters(), 0.1)
        with DistributedOptimizer(model, inner, f"bsp / allreduce / {variant}", comm) as opt:
            while opt.steps < 6:
                if opt.steps == (3 if call == "save" else 0):
                    getattr(opt, call)(folder)
                opt.zero_grad()
                model(
                    torch.from_numpy(DATA[opt.steps, comm.rank :: comm.size])
                ).sin().mean().backward()
                opt.step()
        return model.weight.detach().numpy()

    expected = on(comm.size, lambda comm: train(comm, "identity / whole", "save"))[0]
    for ranks in (comm.size, comm.size - 1):
        found = on(ranks, lambda comm: train(comm, "identity / layerwise", "load"))[0]
        np.testing.assert_allclose(found, expected, rtol=1e-10)
    on(comm.size, lambda comm: train(comm, "ef+sign / whole", "save"))
    with pytest.raises(CheckpointError, match="buckets '1 "):
        on(comm.size, lambda comm: train(comm, "ef+sign / layerwise", "load"))


def test_a_failed_load_changes_no_pytorch_state(comm, on, folder):
    def train(comm, steps, call):
        torch.manual_seed(steps)
        model = torch.nn.Sequential(torch.nn.Linear(5, 5), torch.nn.BatchNorm1d(5))
        inner = torch.optim.AdamW(model.parameters(), 0.1)
        with DistributedOptimizer(model, inner, "local:2 / allreduce / ef+sign", comm) as opt:
            scheduler = torch.optim.lr_scheduler.StepLR(opt, 2, 0.5)
            extra = {"scheduler": scheduler, "counter": Counter(steps, comm.rank != 1)}
            for step in range(steps + 4):
                if step == steps and call == "save":
                    opt.save(folder, extra)
                elif step == steps and call == "load":
                    with pytest.raises(CheckpointError, match="too small"):
                        opt.load(folder, extra)
                opt.zero_grad()
                model(torch.rand(4, 5) + comm.rank).sin().sum().backward()
                opt.step()
                scheduler.step()
        return [one.tolist() for one in model.state_dict().values()]

    on(comm.size, lambda comm: train(comm, 2, "save"))
    found = on(comm.size, lambda comm: train(comm, 11, "load"))
    assert found == on(comm.size, lambda comm: train(comm, 11, None))
