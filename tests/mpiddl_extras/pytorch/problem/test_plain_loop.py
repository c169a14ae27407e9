"""TorchProblem does what a plain PyTorch loop does, or refuses by name."""

# ruff: noqa: NPY002 - users' modules draw from the global generator

import io
import json
import random
import sys
import threading
from collections import Counter, deque
from contextlib import nullcontext
from functools import partial
from itertools import count, islice
from types import ModuleType, SimpleNamespace

import numpy as np
import pytest

from mpiddl import Run, Variant, simulate
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.agreement import DATA_KEY, digests
from tests.sampling import FULL

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install mpiddl[torch]")

from torch import nn  # noqa: E402
from torch.nn import functional  # noqa: E402
from torch.nn.utils import parametrizations, prune  # noqa: E402
from torch.utils import data  # noqa: E402
from torch.utils.checkpoint import checkpoint  # noqa: E402

from mpiddl.pytorch import TorchProblem  # noqa: E402
from mpiddl_extras.pytorch.problem.seeding import seeded  # noqa: E402

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::FutureWarning", "ignore::DeprecationWarning"),
]

CE = functional.cross_entropy
INPUTS = torch.from_numpy(np.random.default_rng(0).normal(size=(22, 8)))
LABELS = INPUTS[:, :3].argmax(1)
SAMPLES = data.TensorDataset(INPUTS, LABELS)
LOADER = data.DataLoader(SAMPLES, 6)
BSP = "bsp / allreduce / identity / layerwise / sgd:0.1"
STEPS = 4
LAZILY_IMPORTED = sys.modules["lazily_imported"] = ModuleType("lazily_imported")
NET = None  # a module that reads itself as a global variable


@pytest.fixture(autouse=True)
def float64():
    torch.set_default_dtype(torch.float64)
    torch.manual_seed(0)
    yield
    torch.set_default_dtype(torch.float32)


class Layer(nn.Module):
    """A module with the given forward function and attributes."""

    def __init__(self, function, **attributes):
        super().__init__()
        self.function = function
        for name, value in attributes.items():
            setattr(self, name, value)

    def forward(self, *args, **kwargs):
        return self.function(self, *args, **kwargs)


def net(*layers):
    return nn.Sequential(nn.Linear(8, 8), *layers, nn.Flatten(), nn.Tanh(), nn.Linear(8, 3))


def sequence(*layers):
    return net(nn.Unflatten(1, (2, 4)), *layers)


def linear():
    return nn.Linear(8, 8)


def checkpointed(reentrant):
    def forward(self, a):
        for _ in range(3):
            a = a + checkpoint(self.block, a, use_reentrant=reentrant and torch.is_grad_enabled())
        return a

    return net(Layer(forward, block=nn.Sequential(linear(), nn.Dropout(), nn.Tanh())))


def stateful():
    def forward(self, a):
        if self.training:
            self.calls += 1
            self.schedule.scale *= 0.9
            self.recent.append(a.mean().item())
            self.mean = a.detach().mean(0) + (0 if self.mean is None else self.mean / 2)
            self.teacher.weight.data.lerp_(self.student.weight.data, 0.5)
            a = a + torch.rand(8, generator=self.noise) + self.numpy.random()
        a = self.student(a) + self.teacher(a) * self.schedule.scale + sum(self.recent)
        return a / self.calls - (0 if self.mean is None else self.mean)

    layer = Layer(forward, student=linear(), teacher=linear().requires_grad_(False), calls=1)
    layer.schedule, layer.recent = SimpleNamespace(scale=1.0), deque(maxlen=2)
    layer.noise, layer.numpy = torch.Generator().manual_seed(1), np.random.default_rng(1)
    layer.register_buffer("mean", None, persistent=False)
    return net(layer)


def changed(change):
    module = net(linear())
    change(module)
    return module


def derivative(self, a):
    a = a.detach().requires_grad_()
    return torch.autograd.grad(self.energy(a).tanh().sum(), a, create_graph=True)[0]


def detached():
    def forward(self, a):
        return self.last(self.first(a) @ self.last.weight.detach())

    return Layer(forward, first=linear(), last=linear())


def penalized():
    module = net()
    return module, lambda z, y: CE(z, y) + sum(one.square().sum() for one in module.parameters())


def penalized_by_global():
    module = net()
    return module, eval("lambda z, y: CE(z, y) + m[0].weight.norm()", {"m": module, "CE": CE})


def penalized_by_frozendict():
    module = net()
    parts = frozendict(first=module[0])
    module.settings = frozendict(factor=0.5)
    return module, lambda z, y: CE(z, y) + module.settings["factor"] * parts["first"].weight.norm()


def penalized_by_lazy_import():
    module = LAZILY_IMPORTED.m = net()
    scope = {"CE": CE}
    exec(f"lazy from {LAZILY_IMPORTED.__name__} import m", scope)
    return module, eval("lambda z, y: CE(z, y) + m[0].weight.norm()", scope)


def penalized_by_object():
    class Penalty:
        def __call__(self, z, y):
            return CE(z, y) + sum(one.abs().sum() for one in self.weights.values())

    module, loss = net(), Penalty()
    loss.weights = dict(module.named_parameters())
    return module, loss


def activation_penalty():
    module, kept = net(), {}
    module[0].register_forward_hook(lambda _, a, z: kept.update(z=z))
    return module, lambda z, y: CE(z, y) + kept["z"].square().mean()


def auxiliary_loss():
    module = net(Layer(lambda self, a: setattr(self, "extra", a.square().mean()) or a))
    module(INPUTS)
    return module, partial(lambda z, y, of: CE(z, y) + of.extra, of=module[1])


def temperature():
    return Layer(lambda self, z, y: CE(z * self.scale, y), scale=nn.Parameter(torch.tensor(2.0)))


def annealed(self, z, y):
    self.weight *= 0.5 if self.training else 1
    return CE(z, y) * self.weight


CASES = {
    "convolution": lambda: sequence(nn.Conv1d(2, 2, 3, padding=1), nn.ReLU(True), nn.PReLU()),
    "channels last": lambda: net(nn.Unflatten(1, (2, 2, 2)), nn.Conv2d(2, 2, 3, padding=1)).to(
        memory_format=torch.channels_last
    ),
    "lstm": lambda: sequence(Layer(lambda s, a: s.rnn(a)[0], rnn=nn.LSTM(4, 4, batch_first=True))),
    "transformer": lambda: sequence(nn.TransformerEncoderLayer(4, 2, 8, batch_first=True)),
    "sparse embedding": lambda: net(
        Layer(lambda s, a: a + s.bag((a > 0).long()), bag=nn.EmbeddingBag(2, 8, sparse=True))
    ),
    "dropout": lambda: net(nn.Dropout(), nn.RReLU()),
    "evaluation mode": lambda: net(nn.Dropout()).eval(),
    "global generators": lambda: net(
        Layer(lambda s, a: a + s.training * (random.random() + np.random.rand()))
    ),
    "batch norm": lambda: net(nn.BatchNorm1d(8)),
    "frozen batch norm": lambda: net(nn.BatchNorm1d(8).eval(), nn.Dropout()),
    "instance norm": lambda: sequence(nn.InstanceNorm1d(2, track_running_stats=True)),
    "spectral norm": lambda: net(parametrizations.spectral_norm(linear())),
    "spectral norm hook": lambda: net(nn.utils.spectral_norm(linear())),
    "weight norm": lambda: net(parametrizations.weight_norm(linear())),
    "weight norm hook": lambda: net(nn.utils.weight_norm(linear())),
    "orthogonal": lambda: net(parametrizations.orthogonal(linear())),
    "pruned": lambda: net(prune.l1_unstructured(linear(), "weight", 0.5)),
    "fx": lambda: torch.fx.symbolic_trace(net(nn.BatchNorm1d(8))),
    "compiled": lambda: torch.compile(net(nn.BatchNorm1d(8)), backend="eager"),
    "tied": lambda: changed(lambda m: setattr(m[1], "weight", m[0].weight)),
    "skipped at random": lambda: net(
        Layer(lambda s, a: a if s.training and torch.rand(()) < 0.5 else s.f(a), f=linear())
    ),
    "stateful": stateful,
    "checkpoint": partial(checkpointed, False),
    "reentrant checkpoint": partial(checkpointed, True),
    "derivative in forward": lambda: net(Layer(derivative, energy=linear())),
    "detached weight": detached,
    "zero_grad in forward": lambda: net(Layer(lambda s, a: s.zero_grad() or s.f(a), f=linear())),
    "gradient mask": lambda: changed(lambda m: m[0].weight.register_hook(torch.triu)),
    "gradient noise": lambda: changed(lambda m: m[0].bias.register_hook(torch.randn_like)),
    "activation gradient noise": lambda: net(
        Layer(lambda s, a: (s.training and a.register_hook(torch.randn_like), a)[1])
    ),
    "decay in a hook": lambda: changed(
        lambda m: m[0].bias.register_hook(lambda g: g + m[0].bias.data)
    ),
    "hook that replaces grad": lambda: changed(
        lambda m: m[0].bias.register_post_accumulate_grad_hook(
            lambda p: setattr(p, "grad", p.grad.sign())
        )
    ),
    "forward hook": lambda: changed(
        lambda m: m[0].register_forward_hook(lambda _, a, z: z * m[1].bias)
    ),
    "backward hook": lambda: changed(
        lambda m: m[1].register_full_backward_hook(lambda _, g, e: (-g[0],))
    ),
    "patched forward": lambda: changed(
        lambda m: setattr(m[1], "forward", lambda a, old=m[1].forward: old(a) + a)
    ),
    "summed loss": lambda: (net(), nn.CrossEntropyLoss(reduction="sum")),
    "weighted loss": lambda: (net(), nn.CrossEntropyLoss(torch.rand(3), label_smoothing=0.1)),
    "trainable loss": lambda: (net(), temperature()),
    "method of a trainable loss": lambda: (net(), temperature().forward),
    "stateful loss": lambda: (net(), Layer(annealed, weight=1.0)),
    "loss that holds the module": lambda: (
        m := net(),
        Layer(lambda s, z, y: CE(z, y) + s.m[0].bias.norm(), m=m),
    ),
    "penalty by closure": penalized,
    "penalty by global": penalized_by_global,
    "penalty by frozendict": penalized_by_frozendict,
    "penalty by lazy import": penalized_by_lazy_import,
    "penalty by object": penalized_by_object,
    "activation penalty": activation_penalty,
    "auxiliary loss": auxiliary_loss,
}


def build(case):
    torch.manual_seed(0)
    made = CASES[case]()
    return made if isinstance(made, tuple) else (made, nn.CrossEntropyLoss())


def parameters(module, loss):
    owner = getattr(loss, "__self__", loss)
    found = [*module.parameters(), *getattr(owner, "parameters", list)()]
    return [one for one in dict.fromkeys(found) if one.requires_grad]


def flat(module, loss=None):
    return torch.cat([one.detach().flatten() for one in parameters(module, loss)]).numpy()


def plain_loop(replicas, loader=LOADER, context=nullcontext):
    """Train the (module, loss) pairs by SGD on their mean gradient; they take batches in turn."""
    batches = (batch for _ in count() for batch in loader)
    for step in range(STEPS):
        for worker, (module, loss) in enumerate(replicas):
            inputs, targets = next(batches)
            with seeded(0, worker, step):
                with context():
                    value = loss(module(inputs), targets)
                value.backward()
        for copies in zip(*(parameters(*one) for one in replicas), strict=True):
            total = sum(one.grad.to_dense() for one in copies if one.grad is not None)
            for one in copies:
                one.data -= 0.1 * total / len(copies)
                one.grad = None
    return replicas[0]


def train(problem, line=BSP, steps=STEPS, every=STEPS):
    return simulate(Run(Variant.parse(line), problem, steps, eval_every=every))[0]


def step_once(problem, x, step):
    out = np.empty_like(x)
    for _ in problem.gradient(x, problem.batch(0, step), out):
        pass
    return x - 0.1 * out


@pytest.mark.parametrize("overlap", [True, False])
@pytest.mark.parametrize("case", [case for case in CASES if FULL or case != "compiled"])
def test_training_equals_a_plain_loop(case, overlap):
    given = build(case)
    problem = TorchProblem(*given, LOADER, 2, order="loader", batch_norm="running", overlap=overlap)
    result = train(problem, BSP + ">sgd:1")  # the inner optimizer writes x during backward
    module, loss = plain_loop([build(case), build(case)])
    np.testing.assert_allclose(result.x, flat(module, loss), atol=1e-12, rtol=0)
    assert np.array_equal(flat(*given), problem.start())
    assert all(one.grad is None for one in parameters(*given))
    held = problem.to_module(result.x)
    torch.testing.assert_close(held.state_dict(), module.state_dict())
    torch.testing.assert_close(held(INPUTS), module.eval()(INPUTS))
    getattr(loss, "eval", list)()
    sums = [loss(module(a), y).item() * (6 if "summed" in case else len(y)) for a, y in LOADER]
    assert result.curve["loss"][-1] == pytest.approx(sum(sums) / 22, rel=1e-10)


@pytest.mark.parametrize("case", ["detached weight", "reentrant checkpoint", "decay in a hook"])
def test_no_layer_is_sent_while_backward_may_still_use_it(case):
    problem = TorchProblem(*build(case), LOADER, 1)
    problem._thread = SimpleNamespace(submit=lambda _: pytest.fail("overlapped"))
    assert not np.array_equal(step_once(problem, problem.start(), 0), problem.start())


@pytest.mark.parametrize("context", [torch.no_grad, torch.inference_mode])
def test_autograd_may_be_disabled_around_a_run(context):
    problem = TorchProblem(*build("batch norm"), LOADER, 1, order="loader")
    with context():
        x = train(problem).x
        assert not torch.is_grad_enabled()
    np.testing.assert_allclose(x, flat(*plain_loop([build("batch norm")])), atol=1e-12)


def test_autocast_around_a_run_casts_the_current_weights():
    torch.set_default_dtype(torch.float32)
    loader = data.DataLoader(data.TensorDataset(INPUTS.float(), LABELS), 6)
    autocast = partial(torch.autocast, "cpu", torch.bfloat16)
    with autocast():
        x = train(TorchProblem(*build("tied"), loader, 1, order="loader")).x
    np.testing.assert_allclose(x, flat(*plain_loop([build("tied")], loader, autocast)), atol=1e-6)
    assert not np.allclose(x, flat(*plain_loop([build("tied")], loader)), atol=1e-6)


def test_full_gradient_of_a_large_float32_module():
    module = nn.Sequential(nn.Linear(8, 30_000), nn.Linear(30_000, 3)).float()
    loader = data.DataLoader(data.TensorDataset(INPUTS.float(), LABELS), 6)
    problem = TorchProblem(module, CE, loader, 1)
    CE(module(INPUTS.float()), LABELS).backward()
    expected = torch.cat([one.grad.flatten() for one in module.parameters()])
    np.testing.assert_allclose(problem.full_gradient(problem.start()), expected, atol=1e-5)


def test_a_run_leaves_the_global_generators_alone():
    def draws(between):
        with seeded(5):
            between()
            return torch.rand(()).item(), np.random.rand(), random.random()

    problem = TorchProblem(*build("global generators"), LOADER, 2, held_out=LOADER)
    assert draws(partial(train, problem)) == draws(list)


@pytest.mark.parametrize("case", ["stateful", "stateful loss", "spectral norm"])
def test_state_dict_resumes_bitwise(case):
    loader = data.DataLoader(SAMPLES, 6, sampler=data.WeightedRandomSampler(range(22), 12))
    first, resumed, reset = (TorchProblem(*build(case), loader, 1) for _ in range(3))
    x = first.start()
    for step in range(3):
        x = step_once(first, x, step)
    state, loss = first.state_dict(0), first.loss(x)
    json.dumps(state, default=np.ndarray.tolist, allow_nan=False)
    expected = step_once(first, x, 3)
    resumed.load_state_dict(0, state)
    assert np.array_equal(step_once(resumed, x, 3), expected)
    assert not np.array_equal(step_once(reset, x, 3), expected)
    assert first.loss(x) != loss
    with first.use_buffers(state):
        assert first.loss(x) == loss


def test_recomputing_batch_norm_changes_no_other_state():
    problem = TorchProblem(nn.Sequential(stateful(), nn.BatchNorm1d(3)), CE, LOADER, 2)
    assert problem.to_module(train(problem).x)[0][1].calls == 1 + STEPS


def test_training_continues_from_holding_in_the_former_modes():
    first = TorchProblem(*build("frozen batch norm"), LOADER, 2)
    held = first.to_module(first.start())
    assert not any(one.training for one in held.modules())
    assert np.array_equal(train(TorchProblem(held, CE, LOADER, 2)).x, train(first).x)


def test_holding_returns_an_ordinary_module():
    problem = TorchProblem(net(), temperature(), LOADER, 2)
    x = train(problem).x
    torch.save(held := problem.to_module(x), file := io.BytesIO())
    assert b"mpiddl.pytorch" not in file.getvalue()
    assert all(
        p.untyped_storage().nbytes() == p.nbytes and p.grad is None for p in held.parameters()
    )
    assert problem.layout.names[-1] == "loss.scale"
    assert problem.to_loss_fn(x).scale.item() == x[-1] != 2


class Curriculum(data.Sampler):
    def set_epoch(self, epoch):
        self.epoch = epoch

    def __iter__(self):
        return iter(range(4 + self.epoch % 9))


class Endless(data.Sampler):
    def __iter__(self):
        return (k % 7 for k in count())


def generator():
    return torch.Generator().manual_seed(3)


@pytest.mark.parametrize(
    ("order", "options"),
    [
        ("loader", lambda: {"drop_last": True}),
        ("loader", lambda: {"sampler": data.RandomSampler(range(22), generator=generator())}),
        ("loader", lambda: {"sampler": data.DistributedSampler(range(22), 1, 0)}),
        ("auto", lambda: {"sampler": data.WeightedRandomSampler(range(22), 9, True, generator())}),
        ("auto", lambda: {"sampler": Curriculum()}),
        ("auto", lambda: {"sampler": Endless()}),
        ("auto", lambda: {"batch_size": 1, "batch_sampler": [[3, 1], [4, 5, 9], [2]]}),
    ],
)
def test_workers_take_the_batches_of_the_loader_in_turn(order, options):
    def epochs():
        loader = data.DataLoader(range(22), **{"batch_size": 4} | options())
        for epoch in count():
            getattr(loader.sampler, "set_epoch", int)(epoch)
            yield from (batch.tolist() for batch in loader)

    loader = data.DataLoader(SAMPLES, **{"batch_size": 4} | options())
    problem = TorchProblem(net(), CE, loader, 2, order=order)
    train(problem)
    found = [problem.batch(k % 2, k // 2)[2].rows.tolist() for k in range(300)]
    assert found == [*islice(epochs(), 300)]


@pytest.mark.parametrize("sharding", ["replicated", "disjoint"])
@pytest.mark.parametrize("sampler", [data.SubsetRandomSampler, list, torch.tensor])
def test_samples_that_the_sampler_omits_are_not_used(sampler, sharding):
    rows = range(5, 20, 2)
    loaders = (
        data.DataLoader(SAMPLES, 4, sampler=sampler(rows)),
        data.DataLoader(data.Subset(SAMPLES, rows), 4),
    )
    a, b = (train(TorchProblem(*build("batch norm"), one, 2, sharding=sharding)) for one in loaders)
    assert np.array_equal(a.x, b.x)
    assert np.array_equal(a.curve["loss"], b.curve["loss"])


def test_a_module_may_rely_on_drop_last_for_its_batch_size():
    module, loader = (
        net(Layer(lambda s, a: a.view(6, 8))),
        data.DataLoader(SAMPLES, 6, drop_last=True),
    )
    curve = train(TorchProblem(module, CE, loader, 2)).curve
    (loss := sum(CE(module(a), y) for a, y in loader) / 3).backward()
    assert curve["loss"][0] == pytest.approx(loss.item())
    assert curve["grad_norm2"][0] == pytest.approx(
        sum(p.grad.square().sum().item() for p in module.parameters())
    )


def test_an_unseeded_weighted_sampler_keeps_its_weights():
    loader = data.DataLoader(SAMPLES, 10, sampler=data.WeightedRandomSampler([0, 1, 9], 20))
    problem = TorchProblem(net(), CE, loader, 2)
    drawn = Counter(row for step in range(100) for row in problem.batch(1, step)[2].rows)
    assert drawn == pytest.approx({1: 100, 2: 900}, abs=40)


DICTS = [{"a": a, "labels": y} for a, y in SAMPLES]


@pytest.mark.parametrize(
    ("samples", "forward"),
    [
        (DICTS, lambda s, a, labels: SimpleNamespace(loss=CE(s.net(a), labels))),
        (DICTS, lambda s, a, labels: {"loss": CE(s.net(a), labels)}),
        (data.TensorDataset(INPUTS, INPUTS, LABELS), lambda s, a, b, y: CE(s.net(b), y)),
        (INPUTS, lambda s, a: CE(s.net(a), a[:, :3].argmax(1))),
    ],
)
def test_a_module_that_returns_its_loss_takes_any_batch(samples, forward):
    module = Layer(forward, net=build("dropout")[0])
    x = train(TorchProblem(module, None, data.DataLoader(samples, 6), 1, order="loader")).x
    np.testing.assert_allclose(x, flat(*plain_loop([build("dropout")])), atol=1e-12)


SCORES = torch.tensor([[0.9, 0.1, 0], [0.2, 0.8, 0], [0.3, 0.1, 0.6], [0.7, 0.3, 0]]).double()
CLASSES = torch.tensor([0, 1, 2, 1])


@pytest.mark.parametrize(
    ("outputs", "targets", "loss", "expected"),
    [
        (SCORES, CLASSES, CE, 0.75),
        (SCORES, CLASSES[:, None], max, 0.75),
        (SCORES, functional.one_hot(CLASSES).double(), CE, 0.75),
        (SCORES, CLASSES, nn.CrossEntropyLoss(ignore_index=0), 2 / 3),
        (SCORES.view(2, 2, 3), CLASSES.view(2, 2), max, 0.75),
        (SCORES.view(2, 2, 3).mT, CLASSES.view(2, 2), CE, 0.75),
        (SCORES[:, :1], CLASSES[:, None] == 0, nn.BCELoss(), 0.75),
        (SCORES[:, 0], CLASSES == 0, nn.BCEWithLogitsLoss(), 0.25),
        (SCORES, functional.one_hot(CLASSES), nn.BCELoss(), 10 / 12),
        (SCORES[:, :1], CLASSES == 0, max, None),
        (SCORES, SCORES * 3, nn.MSELoss(), None),
    ],
)
def test_accuracy(outputs, targets, loss, expected):
    held_out = iter(data.DataLoader(data.TensorDataset(outputs, targets), 3))
    problem = TorchProblem(Layer(lambda s, a: a, f=linear()), loss, LOADER, 1, held_out=held_out)
    for _ in range(2):
        with nullcontext() if expected else pytest.warns(UserWarning, match="accuracy is NaN"):
            found = problem.test_accuracy(problem.start())
        assert found == pytest.approx(expected or np.nan, nan_ok=True)


class Stream(data.IterableDataset):
    def __iter__(self):
        return iter(SAMPLES)

    def __len__(self):
        return 22


class Mixup(data.DataLoader):
    def __iter__(self):
        yield from ()


class ReadsGlobal(nn.Linear):
    def forward(self, a):
        return a @ NET.weight


def reads_global():
    global NET
    NET = ReadsGlobal(8, 8)
    return NET


def assigns_global(z, y):
    global LAST
    LAST = NET.weight.norm()


def recompute(ctx, e):
    with torch.enable_grad():
        ctx.layer(a := ctx.a.detach().requires_grad_()).backward(e)
    return None, a.grad


class Recomputed(torch.autograd.Function):
    """Reentrant checkpointing that cannot be recognized in advance."""

    @staticmethod
    def forward(ctx, layer, a):
        ctx.layer, ctx.a = layer, a
        return layer(a)

    @staticmethod
    def backward(ctx, e):
        return recompute(ctx, e)


def writing(write):
    return {"module": net(Layer(lambda s, a: (write(s.f.weight), s.f(a))[1], f=linear()))}


def scaled_by(scale):
    return {"loss": lambda z, y: CE(z * scale, y)}


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (lambda: {"loader": data.DataLoader(Stream(), 2)}, "IterableDataset"),
        (lambda: {"loader": Mixup(SAMPLES, 2)}, "Mixup has its own __iter__"),
        (lambda: {"loader": data.DataLoader(DICTS, 2)}, "pair.*dict with the keys"),
        (lambda: {"loader": data.DataLoader(INPUTS, 2)}, "pair.*single Tensor"),
        (lambda: {"loader": data.DataLoader([(1, 2, 3)] * 4, 2)}, "pair.*length 3"),
        (lambda: {"held_out": data.DataLoader(DICTS, 2)}, "held_out must be a pair"),
        (lambda: {"loader": data.DataLoader(SAMPLES, sampler=(k for k in [1]))}, "sampler cannot"),
        (lambda: {"loader": data.DataLoader(SAMPLES, batch_sampler=[])}, "yields no batch"),
        (lambda: {"order": "loader", "sharding": "disjoint"}, "fixed shards"),
        (lambda: {"order": "random"}, "order = 'random'"),
        (lambda: {"loss": nn.CrossEntropyLoss}, "an instance"),
        (lambda: {"loss": lambda z, y: (CE(z, y), z)}, "scalar tensor, got tuple"),
        (lambda: scaled_by(nn.Parameter(torch.ones(3))), r"shape \(3,\).*register"),
        (lambda: scaled_by(torch.ones(3, requires_grad=True)), r"shape \(3,\).*register"),
        (lambda: {"module": reads_global()}, "original parameter module.weight"),
        (lambda: {"module": reads_global(), "loss": assigns_global}, "assigns the global LAST"),
        (lambda: {"module": nn.EmbeddingBag(4, 3, max_norm=1)}, "max_norm"),
        (lambda: writing(lambda w: w.data.abs_()), "modifies the parameter 1.f.weight"),
        (lambda: writing(lambda w: w.detach().clamp_(0)), "modifies the parameter 1.f.weight"),
        (lambda: writing(lambda w: setattr(w, "data", w / 2)), "modifies the parameter"),
        (
            lambda: {"module": changed(lambda m: setattr(m[1].weight, "data", m[0].weight.T))},
            "share memory",
        ),
        (lambda: {"module": net(Layer(None, lock=threading.Lock()))}, "deepcopy failed"),
        (
            lambda: {"module": net(Layer(lambda s, a: s.f(Recomputed.apply(s.f, a)), f=linear()))},
            "twice.*overlap=False",
        ),
    ],
)
def test_refusal_names_the_cause(change, cause):
    arguments = {"module": net(), "loss": CE, "loader": LOADER, "workers": 2} | change()
    with pytest.raises(ConfigurationError, match=cause):
        train(TorchProblem(**arguments))


class Augmented(data.Dataset):
    def __init__(self, noise, labels=LABELS):
        self.noise, self.labels = noise, labels

    def __len__(self):
        return 22

    def __getitem__(self, row):
        return INPUTS[row] + self.noise(), self.labels[row]


def test_ranks_compare_samples_but_not_their_augmentation():
    def of(samples, **options):
        return digests(TorchProblem(net(), CE, data.DataLoader(samples, 2, **options), 2))[DATA_KEY]

    for noise in (random.random, np.random.default_rng().random):
        assert of(Augmented(noise)) == of(Augmented(noise)) != of(Augmented(noise, LABELS.flip(0)))
    assert len({of(one) for one in data.random_split(SAMPLES, [11, 11])}) == 2
    assert of(SAMPLES, sampler=[1, 2]) == of(SAMPLES, sampler=[2, 1]) != of(SAMPLES, sampler=[1, 3])
    assert len({of(SAMPLES, sampler=data.DistributedSampler(SAMPLES, 2, k)) for k in (0, 1)}) == 1


def test_ranks_compare_the_settings_of_the_module_and_the_loss():
    def of(layer, **options):
        torch.manual_seed(0)
        return str(digests(TorchProblem(net(layer), nn.CrossEntropyLoss(**options), LOADER, 2)))

    layers = nn.Dropout(), nn.Dropout(0.1), nn.Dropout().eval(), nn.ReLU()
    losses = of(nn.ReLU(), reduction="sum"), of(nn.ReLU(), weight=torch.ones(3))
    assert len({*map(of, layers), *losses}) == 6
    assert of(nn.ReLU()) == of(nn.ReLU())


def test_each_run_and_curve_point_has_its_own_buffers():
    problem = TorchProblem(*build("stateful"), LOADER, 2)
    short, long = train(problem, steps=2, every=1), train(problem, every=1)
    assert np.array_equal(short.curve["loss"], long.curve["loss"][:3])
    assert [problem.to_module(one.x)[1].calls for one in (short, long)] == [3, 5]
