"""The optimum of a large model is as accurate without the dense Hessian as with it."""

import numpy as np
import pytest

from mpiddl.problems import minimum
from mpiddl.problems.logistic import LogisticRegression
from mpiddl.problems.tabular import SoftmaxRegression


def problem_of(loss, lam, scales=1.0):
    random = np.random.default_rng(0)
    features = random.normal(size=(200, 30)) * scales
    features[:, 1] = features[:, 0]
    if loss == "logistic":
        return LogisticRegression(features, 2, 0, lam=lam)
    return SoftmaxRegression("", 2, 0, np.column_stack((features, np.arange(200) % 3)), lam=lam)


@pytest.mark.parametrize("loss", ["logistic", "softmax"])
def test_conjugate_gradients_find_the_same_optimum(loss, monkeypatch):
    expected = problem_of(loss, 0.01).optimum
    monkeypatch.setattr(minimum, "MAX_DENSE_SIZE", 0)
    problem = problem_of(loss, 0.01)
    problem._hessian = lambda x: pytest.fail("the dense Hessian was built")
    assert np.abs(problem.optimum - expected).max() < 1e-13


@pytest.mark.parametrize("loss", ["logistic", "softmax"])
def test_a_badly_conditioned_problem_keeps_its_minimum(loss, monkeypatch):
    arguments = loss, 1e-9, np.logspace(-4, 1, 30)
    expected = problem_of(*arguments).constants.f_star
    monkeypatch.setattr(minimum, "MAX_DENSE_SIZE", 0)
    assert problem_of(*arguments).constants.f_star == pytest.approx(expected, abs=1e-14)
