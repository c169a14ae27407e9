"""What a TorchProblem reports on its held-out data."""

from itertools import product

import pytest

pytest.importorskip("torch")

import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset

from mpiddl.errors import ConfigurationError
from mpiddl.pytorch import TorchProblem
from mpiddl_extras.pytorch.problem.accuracy import rewards_labels

TOKENS = torch.tensor([[1, 2, 0, 0], [2, 1, 1, 0], [1, 0, 0, 0]])
SCORES = torch.eye(3)[[1, 1, 2]]  # right for every token but the padding, 0


def score(loss, tokens=TOKENS, label_type=torch.long, **options):
    module = nn.Embedding.from_pretrained(SCORES, freeze=False)
    loader = DataLoader(TensorDataset(tokens, tokens.to(label_type)), 2)
    problem = TorchProblem(module, loss, loader, 1, held_out=loader, **options)
    return problem.test_metric(problem.start())


def plain(scores, tags, **options):
    return cross_entropy(scores.reshape(-1, 3), tags.flatten().long(), **options)


def padded(scores, tags):
    return plain(scores, tags, ignore_index=0, reduction="none").mean()


def shifted(scores, tags):
    return plain(scores[:, :-1], tags[:, 1:])


@pytest.mark.parametrize(
    ("loss", "tokens"), [(padded, TOKENS), (padded, TOKENS.flatten()), (shifted, TOKENS)]
)
def test_the_loss_is_reported_if_it_skips_or_shifts_labels(loss, tokens):
    with pytest.warns(UserWarning, match="skips or shifts"):
        assert score(loss, tokens) == pytest.approx(loss(SCORES[tokens], tokens).item())


@pytest.mark.filterwarnings("error")
def test_a_plain_loss_or_a_given_metric_gets_no_warning():
    assert score(plain) == score(padded, metric="accuracy") == 0.5
    assert score(padded, metric=lambda scores, tags: (scores.argmax(-1) == tags)[tags != 0]) == 1
    assert score(plain, metric="loss") == pytest.approx(plain(SCORES[TOKENS], TOKENS).item())


@pytest.mark.parametrize("metric", ["f1", nn.L1Loss, lambda scores, tags: {"f1": 1}])
def test_an_unfit_metric_is_refused(metric):
    with pytest.raises(ConfigurationError, match="metric"):
        score(plain, metric=metric)


@pytest.mark.parametrize("label_type", [torch.uint8, torch.uint16, torch.uint32, torch.uint64])
def test_labels_may_be_unsigned(label_type):
    assert score(plain, TOKENS.flatten(), label_type, sharding="sorted") == 0.5


def test_a_class_without_weight_is_skipped():
    loss = nn.CrossEntropyLoss(torch.tensor([0.0, 1, 1]))
    with pytest.warns(UserWarning, match="skips or shifts"):
        assert score(loss, torch.tensor([0, 1])) == pytest.approx(0.55144, rel=1e-4)


def hardest(scores, tags):
    return plain(scores, tags, reduction="none").topk(1).values.mean()


def truncated(scores, tags):
    return plain(scores, tags, reduction="none").clamp(max=1).mean()


def smoothed(scores, tags):
    return plain(scores, tags, weight=torch.tensor([0.02, 1, 1]), label_smoothing=0.1)


@pytest.mark.filterwarnings("error")
def test_a_loss_that_prefers_some_samples_keeps_the_accuracy():
    for loss in (hardest, truncated):
        assert score(loss) == score(loss, TOKENS.flatten()) == 0.5
    assert score(smoothed, TOKENS.flatten()) == 0.5


def each(scores, labels, **options):
    return cross_entropy(scores.flatten(0, -2), labels.flatten(), reduction="none", **options)


def asserting(scores, labels):
    assert torch.allclose(scores.exp().sum(-1), torch.ones(())), "expected log-probabilities"
    return -scores.gather(-1, labels[..., None]).mean()


def perceptron(scores, labels):
    return (scores.amax(-1) - scores.gather(-1, labels[..., None])[..., 0]).mean()


def refusing(scores, labels):
    raise KeyError("any error")


def guarded(fallback):
    """Return a masked loss that calls `fallback` for a batch of padding alone."""
    return lambda s, y: each(s[y != 0], y[y != 0]).mean() if y.any() else fallback(s, y)


CORRECT_LOSSES = {
    "asserting": asserting,
    "perceptron": perceptron,
    "refusing": refusing,
    "trimmed": lambda s, y: each(s, y).topk(y.numel() // 2, largest=False).values.mean(),
    "hardest": lambda s, y: each(s, y).topk(2).values.mean(),
    "hardest of each sample": lambda s, y: each(s, y).view(len(y), -1).amax(1).mean(),
    "median": lambda s, y: each(s, y).median(),
    "truncated": lambda s, y: each(s, y).clamp(max=2.5).mean(),
    "standardised": lambda s, y: each(s / s.std(-1, keepdim=True), y).mean(),
    "standardised batch": lambda s, y: each((s - s.mean(0)) / s.std(0), y).mean(),
    "hinge": lambda s, y: nn.functional.multi_margin_loss(s.flatten(0, -2), y.flatten()),
    "focal": lambda s, y: ((1 - (-each(s, y)).exp()) ** 2 * each(s, y)).mean(),
    "smoothed": lambda s, y: each(s, y, label_smoothing=0.2).mean(),
    "by position": lambda s, y: (each(s, y) * torch.linspace(1, 2, y.numel())).mean(),
}
SKIPPING_LOSSES = {
    "padding": lambda s, y: each(s, y, ignore_index=0).mean(),
    "masked": lambda s, y: (each(s, y) * (y != 0).flatten()).sum() / (y != 0).sum(),
    "guarded by a leaf": guarded(lambda s, y: torch.tensor(0.0, requires_grad=True)),
    "guarded by a number": guarded(lambda s, y: 0.0),
    "guarded by a product": guarded(lambda s, y: 0 * s.sum()),
    "guarded by an error": guarded(refusing),
    "trimmed padding": lambda s, y: each(s, y, ignore_index=0).topk(4).values.mean(),
}
SEQUENCE_LOSSES = {
    "shifted": lambda s, y: each(s[:, :-1], y[:, 1:]).mean(),
    "rolled": lambda s, y: each(s, y.roll(-1, 1)).mean(),
    "last": lambda s, y: each(s[:, -1], y[:, -1]).mean(),
    "inner": lambda s, y: each(s[:, 1:-1], y[:, 1:-1]).mean(),
    "penalised padding": lambda s, y: each(s, y, ignore_index=0).mean() + 1e-3 * s.exp().mean(),
}


def verdicts(loss, shape):
    """Return those for batches with rare classes, of untrained and of trained modules."""
    found = set()
    for seed, skill in product(range(5), (0, 8)):
        torch.manual_seed(seed)
        labels = torch.distributions.Categorical(0.5 ** torch.arange(5.0)).sample(shape)
        scores = torch.randn(*shape, 5) + skill * nn.functional.one_hot(labels, 5)
        found.add(rewards_labels(scores.log_softmax(-1), labels, loss))
    return found


@pytest.mark.parametrize("shape", [(32,), (8, 7)])
@pytest.mark.parametrize("name", [*CORRECT_LOSSES, *SKIPPING_LOSSES])
def test_only_a_loss_that_skips_a_class_loses_the_accuracy(name, shape):
    assert verdicts((CORRECT_LOSSES | SKIPPING_LOSSES)[name], shape) == {name in CORRECT_LOSSES}


@pytest.mark.parametrize("name", SEQUENCE_LOSSES)
def test_a_loss_that_skips_or_shifts_positions_loses_the_accuracy(name):
    assert verdicts(SEQUENCE_LOSSES[name], (8, 7)) == {False}
