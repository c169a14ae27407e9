"""`DistributedOptimizer.mean_model` holds the saved mean, and leaves no trace in training."""

from copy import deepcopy

import pytest

import mpiddl
from mpiddl.errors import ConfigurationError
from tests.mpi.mpiddl_extras.pytorch.small_network import distributed, loss_of, nn, torch, train

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3), pytest.mark.slow]


class Statistics(nn.Module):
    """Has buffers of unusual kinds, and replaces some in each forward pass."""

    def __init__(self):
        super().__init__()
        self.register_buffer("total", torch.zeros(8))
        self.register_buffer("signs", torch.zeros(8, dtype=torch.bool))
        self.register_buffer("mask", torch.tensor([-torch.inf]).expand(3))

    def forward(self, x):
        self.total = self.total + x.detach()[0]
        self.signs = x[0] > 0
        return x


def network(dtype=torch.float32):
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8), nn.Linear(8, 8), Statistics())
    model[2].weight = model[0].weight
    model[0].bias.requires_grad_(False)
    return model.to(dtype)


def assert_same(found, expected):
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


def assert_holds_saved_mean(model, opt, folder):
    own = deepcopy(model.state_dict())
    with opt.mean_model():
        held = deepcopy(model.state_dict())
    assert_same(model.state_dict(), own)

    opt.save(folder)
    saved = mpiddl.load_model(folder, mean=True)
    assert_same(held, {name: torch.as_tensor(saved[name]).to(own[name]) for name in saved})


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.float64])
@pytest.mark.parametrize(
    "variant", ["bsp", "local:4 / ps", "ssp:1 / gossip:ring", "local:4 / ps:servers=1"]
)
def test_it_holds_the_mean_of_a_checkpoint(comm, tmp_path, monkeypatch, variant, dtype):
    monkeypatch.setattr("mpiddl_extras.pytorch.mean_model.COALESCE_BYTES", 1)  # several messages
    folder = comm.allgather(tmp_path)[0]
    model = network(dtype)
    with distributed(model, variant, comm=comm, broadcast_buffers=False) as opt:
        if opt.is_worker:
            train(model, opt, 7)
            model[2].bias.data.clamp_(min=0)
            assert_holds_saved_mean(model, opt, folder)
        else:
            opt.serve()


def test_it_leaves_out_a_closed_worker_and_counts_as_the_furthest(comm, tmp_path):
    folder = comm.allgather(tmp_path)[0]
    model = network()
    with distributed(model, "asp / ps", comm=comm) as opt:
        train(model, opt, 2 + opt.rank)
        if opt.rank:
            assert_holds_saved_mean(model, opt, folder)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize(
    "variant",
    [
        "bsp / allreduce / ef+sign",
        "local:3 / ps / ef+topk:0.3",
        "ssp:2 / allreduce",
        "bsp / gossip:path",
        "post_local:2,after=3",
    ],
)
def test_training_is_the_same_whatever_an_evaluation_does(comm, variant, dtype):
    def evaluate(model):
        assert not torch.is_grad_enabled()
        with torch.enable_grad():
            loss_of(model).backward()
        model[2].load_state_dict(nn.Linear(8, 8).state_dict())
        raise KeyError

    def final_model(evaluates):
        model = network(dtype)
        with distributed(model, variant, torch.optim.Adam(model.parameters()), comm=comm) as opt:
            for _ in range(7):
                loss_of(model).backward()
                opt.step()
                opt.zero_grad()
                if evaluates:
                    with pytest.raises(KeyError), torch.random.fork_rng([]), opt.mean_model():
                        evaluate(model)
        return model.state_dict()

    assert_same(final_model(evaluates=True), final_model(evaluates=False))


def test_an_enclosing_autocast_sees_the_mean_and_then_the_own_weights(comm):
    model = network()
    x = torch.ones(8)
    with distributed(model, "local:8", comm=comm) as opt:
        train(model, opt, 5)
        with torch.autocast("cpu"):
            own = model[2](x)
            with opt.mean_model():
                mean = model[2](x)
            assert_same(model[2](x), own)
    assert not torch.equal(mean, own)


def test_training_calls_inside_are_refused(comm):
    model = network()
    with distributed(model, "local:2", comm=comm) as opt:
        state = opt.state_dict()
        for call in (opt.step, opt.state_dict, lambda: opt.load_state_dict(state)):
            with opt.mean_model(), pytest.raises(ConfigurationError, match="after that block"):
                call()
        train(model, opt, 2)
