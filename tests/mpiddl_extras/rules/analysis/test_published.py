"""Proved rates and step sizes against published ones. L is 1 throughout."""

from functools import partial
from math import sqrt

import numpy as np
import pytest

from mpiddl.rules import gallery, survey
from mpiddl_extras.rules.checker import reading
from mpiddl_extras.rules.prover.search import best_rate
from mpiddl_extras.rules.runs.prove import question_of
from tests.mpiddl_extras.rules.prover.strongly_convex_checks import OPTIONS

pytestmark = pytest.mark.slow

RESOLUTION = 2e-4


def rate_of(rule, lr, resolution=RESOLUTION / 2, **options):
    claim = best_rate(question_of("rule", rule, OPTIONS | options), lr, resolution, 1)
    return claim and claim.rate


def converges(rule, lr, **options):
    return rate_of(rule, lr, resolution=1, **options) is not None


def is_tight(rate, published):
    return published <= rate <= published + RESOLUTION


def graph_with(*eigenvalues):
    """Return a symmetric matrix for 4 workers that has these eigenvalues besides 1."""
    hadamard = np.kron([[1, 1], [1, -1]], [[1, 1], [1, -1]]) / 2
    return hadamard @ np.diag([1, *eigenvalues]) @ hadamard


@pytest.mark.parametrize("lr", [0.5, 20 / 11, 1.95])
def test_gradient_descent(lr):
    """The tight contraction, as in PEPit's tutorial gradient_descent_contraction."""
    assert is_tight(rate_of(survey.sgd, lr), max(1 - lr / 10, lr - 1) ** 2)


@pytest.mark.parametrize(("kappa", "is_proved"), [(17, True), (18, False), (25, False)])
def test_heavy_ball_with_polyak_s_tuning(kappa, is_proved):
    """Badithela & Seiler 2019: it converges up to a condition number, and can cycle beyond."""
    root = sqrt(kappa)
    rule = partial(survey.momentum, beta=((root - 1) / (root + 1)) ** 2)
    assert converges(rule, 4 * kappa / (root + 1) ** 2, mu=1 / kappa) == is_proved


@pytest.mark.parametrize("rule", [survey.error_feedback, survey.ef21])
@pytest.mark.parametrize(("mu", "delta", "workers"), [(0.1, 0.75, 1), (0.25, 0.25, 32)])
def test_error_feedback(rule, mu, delta, workers, monkeypatch):
    """Berg Thomsen, Taylor & Dieuleveut 2025, arXiv:2506.05271, for one worker.

    Their rate is tight for all contractions. Top-k is also a projection, which can only help.
    """
    root = sqrt(1 - delta)
    lr = 2 / (1 + mu) * (1 - root) / (1 + root)
    radical = sqrt((1 - mu) ** 2 + 16 * mu * root / (1 + root) ** 2)
    multiplier = lr / (1 + mu) * ((1 - root) * (1 - mu) + (1 + root) * radical)
    published = root + (1 + root) * (1 - mu) * multiplier / 4
    options = {"mu": mu, "workers": workers, "compressor": f"topk:{delta}"}
    assert rate_of(rule, lr, **options) <= published + RESOLUTION
    monkeypatch.setattr(reading, "PROJECTIONS", ())
    assert is_tight(rate_of(rule, lr, **options), published)


def nids(worker, state, lr, graph):
    y = state.x - lr * worker.grad(state.x)
    state.x = worker.mix(y + state.correction, graph)
    state.correction = state.x - y


def extra(worker, state, lr, graph):
    mixed = worker.mix(state.x, graph)
    new = mixed - lr * worker.grad(state.x) + state.correction
    state.correction += (mixed - state.x) / 2
    state.x = new


def diging(worker, state, lr, graph):
    gradient = worker.grad(state.x)
    y = state.y + gradient - state.gradient
    state.x = worker.mix(state.x, graph) - lr * y
    state.y = worker.mix(y, graph)
    state.gradient = gradient


@pytest.mark.parametrize(("lr", "gap"), [(1, 0.5), (1.9, 0.5), (1, 0.05)])
def test_nids_has_the_slower_of_two_rates(lr, gap):
    """Li, Shi & Yan 2019, arXiv:1704.07807: that of gradient descent, or that of gossip."""
    descent = max(1 - lr / 10, lr - 1) ** 2
    rate = rate_of(partial(nids, graph=graph_with(1 - gap, 0, 0)), lr)
    assert descent <= rate <= max(descent, 1 - gap) + RESOLUTION


@pytest.mark.parametrize("p", [0.2, 0.5])
def test_proxskip(p):
    """Its rate is at most max((1 - lr mu)², 1 - p²)."""
    assert 0.81 <= rate_of(partial(gallery.proxskip, p=p), 1) <= max(0.81, 1 - p * p) + RESOLUTION


@pytest.mark.parametrize(
    ("rule", "least", "limit"),
    [
        (nids, -0.25, 2),  # as for gradient descent: Li & Yan 2021, arXiv:1906.07225
        (extra, -0.5, (5 + 3 * -0.5) / 4),
        (diging, -0.5, (1 - 0.5) ** 2 / 2),
    ],
)
def test_the_step_size_limits_of_decentralized_methods(rule, least, limit):
    """`least` is the graph's smallest eigenvalue. Each limit is attained on a quadratic."""
    on_graph = partial(rule, graph=graph_with(0.5, 0, least))
    assert converges(on_graph, 0.995 * limit)
    assert not converges(on_graph, 1.001 * limit)
