"""PyTorch modules as problems: parameter vectors, events, training and validation."""

import threading

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, problem
from mpiddl.problems.digits import digits_rows
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install mpiddl[torch]")

from torch import nn  # noqa: E402
from torch.utils.data import DataLoader, TensorDataset  # noqa: E402

from mpiddl.pytorch import TorchProblem  # noqa: E402


def loader(dtype=torch.float64, size=16, samples=None):
    rows = torch.tensor(digits_rows()[0][:samples])
    return DataLoader(TensorDataset(rows[:, :-1].to(dtype), rows[:, -1].long()), size)


def make_problem(module, workers=2, seed=5, **options):
    dtype = next(module.parameters()).dtype
    return TorchProblem(module, nn.CrossEntropyLoss(), loader(dtype, samples=208), workers, seed)


def run_step(one, worker=0, step=0, x=None):
    """Make one step; return the gradient, and the events in order."""
    x = one.start() if x is None else x
    out = np.full_like(x, np.nan)
    return out, [*one.gradient(x, one.batch(worker, step), out)]


class Dense(nn.Module):
    """A dense layer with the parameter layout of the built-in networks."""

    def __init__(self, weights, bias):
        super().__init__()
        self.weights = nn.Parameter(torch.from_numpy(weights.copy()))
        self.bias = nn.Parameter(torch.from_numpy(bias.copy()))

    def forward(self, a):
        return a @ self.weights + self.bias


@pytest.mark.parametrize("sharding", ["replicated", "disjoint"])
def test_module_trains_like_the_builtin_network(sharding):
    own = problem("digits_mlp", 3, seed=7, sharding=sharding, zeta2=0.1)
    spans = (own.layout.span(layer) for layer in range(4))
    parts = [own.start()[span].reshape(s) for span, s in zip(spans, own.layout.shapes, strict=True)]
    module = nn.Sequential(Dense(*parts[:2]), nn.Tanh(), Dense(*parts[2:]))
    options = {"sharding": sharding, "zeta2": 0.1}
    theirs = TorchProblem(module, nn.CrossEntropyLoss(), loader(), 3, 7, **options)
    assert theirs.layout.shapes == own.layout.shapes
    assert theirs.constants == own.constants
    for line in (
        "bsp / allreduce / identity / layerwise / sgd:1",
        "local:2 / gossip:ring / identity / whole / momentum:0.3",
        "ssp:1 / ps / ef+topk:0.2 / fused:4KB / sgd:0.3",
    ):
        ours, other = (
            simulate(Run(Variant.parse(line), each, 6, eval_every=3)) for each in (own, theirs)
        )
        for a, b in zip(ours, other, strict=True):
            assert np.allclose(a.x, b.x, rtol=1e-9, atol=1e-12)
        for column in ("loss", "grad_norm2", "consensus2", "bytes"):
            assert np.allclose(ours[0].curve[column], other[0].curve[column], rtol=1e-7)


def test_parameters_share_memory_and_become_ready_in_reverse_order():
    one = make_problem(nn.Sequential(nn.Linear(64, 8), nn.Tanh(), nn.Linear(8, 10)))
    x = one.start()
    out, events = run_step(one, x=x)
    assert events == [(PARAMS_NEEDED, k) for k in range(4)] + [
        (GRAD_READY, k) for k in (3, 2, 1, 0)
    ]
    parameters = [*one._copies[0].module.parameters()]
    for k, parameter in enumerate(parameters):
        span = one.layout.span(k)
        assert np.shares_memory(parameter.detach().numpy(), x[span])
        assert np.shares_memory(parameter.grad.numpy(), out[span])
    assert all(p.grad is None for p in one._module.parameters())  # the original is untouched


def test_layer_is_ready_while_the_backward_pass_continues():
    received, in_time = threading.Event(), []

    class BlockingBackward(torch.autograd.Function):
        @staticmethod
        def forward(ctx, a):
            return a.clone()

        @staticmethod
        def backward(ctx, e):
            in_time.append(received.wait(5))  # until the loop sees the last layer's READY
            return e

    class Between(nn.Module):
        def forward(self, a):
            return BlockingBackward.apply(a)

    one = make_problem(nn.Sequential(nn.Linear(64, 8), Between(), nn.Linear(8, 10)))
    x = one.start()
    for event in one.gradient(x, one.batch(0, 0), np.empty_like(x)):
        if event == (GRAD_READY, 2):
            received.set()
    assert in_time == [True]


class Odd(nn.Module):
    """A module with dropout and shared, frozen, unused and sparse parameters."""

    def __init__(self):
        super().__init__()
        self.unused = nn.Linear(3, 3)
        self.first = nn.Linear(64, 64)
        self.frozen = nn.Linear(64, 64).requires_grad_(False)
        self.words = nn.Embedding(10, 64, sparse=True)
        self.again = self.first
        self.drop = nn.Dropout(0.5)
        self.last = nn.Linear(64, 10)

    def forward(self, a):
        a = self.frozen(torch.tanh(self.first(a))) + self.words(torch.arange(len(a)) % 10)
        return self.last(self.drop(self.again(a)))


def test_shared_frozen_unused_and_sparse_parameters():
    torch.manual_seed(1)
    module = Odd().double()
    one = make_problem(module)
    assert one.layout.names == tuple(
        f"{name}.{kind}" for name in ("unused", "first") for kind in ("weight", "bias")
    ) + ("words.weight", "last.weight", "last.bias")
    out, events = run_step(one, worker=1, step=3)
    assert [layer for event, layer in events if event is GRAD_READY] == [6, 5, 4, 3, 2, 1, 0]
    torch.manual_seed(99)
    assert np.array_equal(run_step(one, worker=1, step=3)[0], out)  # whatever torch drew before
    assert not np.array_equal(run_step(one, worker=1, step=4)[0], out)
    with one._seeded(1, 3):
        inputs, targets = one._fetch(one.batch(1, 3)[2].rows)
        one._loss(module(inputs), targets).backward()
    found = [p.grad for p in module.parameters() if p.requires_grad]
    assert found[0] is None
    assert not out[one.layout.span(0)].any()
    for k in range(2, 7):
        right = found[k].to_dense() if found[k].is_sparse else found[k]
        assert np.allclose(out[one.layout.span(k)], right.numpy().ravel(), rtol=1e-12)


@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16])
def test_frozen_parameters_may_have_any_dtype_and_enter_the_signature(dtype):
    head, bodies = nn.Linear(64, 10), [nn.Linear(64, 64).to(dtype).requires_grad_(False)] * 2
    bodies.append(nn.Linear(64, 64).to(dtype).requires_grad_(False))
    first, same, other = (make_problem(nn.ModuleList([head, body])).options for body in bodies)
    assert first == same != other


def test_full_gradient_matches_finite_differences_with_batch_norm():
    torch.manual_seed(2)
    layers = nn.Linear(64, 4), nn.BatchNorm1d(4), nn.Tanh(), nn.Linear(4, 10)
    past = nn.Sequential(*layers).double()
    past(torch.randn(9, 64, dtype=torch.float64) + 5)
    one = make_problem(past)
    x = one.start()
    module = one.to_module(x)
    means = one._fetch(np.arange(208))[0] @ module[0].weight.T + module[0].bias
    assert torch.allclose(module[1].running_mean, means.mean(0))  # recomputed for this model
    run_step(one)
    assert one.loss(x) == one.loss(x)
    gradient, k = one.full_gradient(x), one.layout.span(5).start
    nudge = np.zeros_like(x)
    nudge[k] = 1e-6
    slope = (one.loss(x + nudge) - one.loss(x - nudge)) / 2e-6
    assert gradient[k] == pytest.approx(slope, rel=1e-5)


def test_error_in_the_backward_pass_is_raised_by_the_loop():
    one = make_problem(nn.Linear(64, 10))
    one._loss = lambda outputs, targets: outputs  # no scalar
    with pytest.raises(RuntimeError, match="scalar"):
        run_step(one)


@pytest.mark.parametrize(
    ("change", "remedy"),
    [
        ({"module": nn.Linear(64, 10).requires_grad_(False)}, "set requires_grad"),
        ({"module": nn.LazyLinear(10)}, "one forward pass first"),
        ({"module": nn.Linear(64, 10).half()}, r"float16.*module\.float\(\)"),
        ({"module": nn.Sequential(nn.Linear(64, 9), nn.Linear(9, 10).double())}, "float32 and flo"),
        ({"module": nn.Linear(64, 10, device="meta")}, r"module\.cpu\(\)"),
        ({"loader": [(1, 2)]}, "DataLoader with a batch_size"),
        ({"loader": DataLoader([1], batch_size=None)}, "DataLoader with a batch_size"),
        ({"workers": 1000}, "use fewer"),
    ],
)
def test_unsupported_input_is_rejected_with_a_remedy(change, remedy):
    module, loss = nn.Linear(64, 10), nn.CrossEntropyLoss()
    whole = {"module": module, "loss": loss, "loader": loader(samples=50), "workers": 2}
    with pytest.raises(ConfigurationError, match=remedy):
        TorchProblem(**(whole | change))


@pytest.mark.parametrize(("shuffle", "drop_last"), [(True, False), (False, True)])
def test_batch_norm_statistics_are_right_for_rows_stored_by_class(shuffle, drop_last):
    torch.manual_seed(0)
    labels = torch.arange(390) // 130
    inputs = 3.0 * labels[:, None] + torch.randn(390, 4)
    batches = DataLoader(TensorDataset(inputs, labels), 32, shuffle, drop_last=drop_last)
    module = nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 3))
    one = TorchProblem(module, nn.CrossEntropyLoss(), batches, 2)
    norm = one.to_module(one.start())[0]
    torch.testing.assert_close(norm.running_var, inputs.var(0), rtol=0.1, atol=0)  # 7, not 1
    torch.testing.assert_close(norm.running_mean, inputs.mean(0), rtol=0.05, atol=0)


def test_the_metrics_of_a_snapshot_share_one_pass_for_batch_norm():
    modes = []
    module = nn.Sequential(nn.Linear(64, 10), nn.BatchNorm1d(10))
    module.register_forward_pre_hook(lambda copy, _: modes.append(copy.training))
    one = make_problem(module)
    x = one.start()
    expected = [one.loss(x), one.loss(2 * x)]
    training_batches = sum(modes)

    modes.clear()
    with one.use_buffers({}):
        one.full_gradient(x)
        assert [one.loss(x), one.loss(2 * x)] == expected
    assert sum(modes) == training_batches > 0
