"""A log of workers with unequal weights, whose mean has more noise than that of equal ones."""

import numpy as np
import pytest

from mpiddl_extras.logs.check import check
from mpiddl_extras.logs.reading.reader import read_log
from mpiddl_extras.logs.verdict import Verdict
from mpiddl_extras.logs.workers import scaling
from tests.logs import SimulatedLog, read
from theory.common.errors import InputError

D = 100
EQUAL = [1] * 16
UNEQUAL = [60] + [1] * 15  # as much noise as 1.56 equal workers


def train(path, weights, steps=300, first_step=0):
    """Log SGD on |x|^2 / 2 with sigma2 = 1."""
    rng = np.random.default_rng(0)
    x = np.full(D, 0.1)
    log = SimulatedLog(path, x)
    log.file.shares = weights
    for step in range(first_step, steps):
        gradients = x + rng.normal(size=(len(weights), D)) / D**0.5
        log.add(step, gradients, loss=x @ x / 2, lr=0.5)
        x = x - 0.5 * np.average(gradients, axis=0, weights=weights)
    return read_log([path])


@pytest.mark.slow
def test_a_correct_run_meets_the_bound_for_its_effective_workers(tmp_path):
    log = train(tmp_path / "log.csv", UNEQUAL)
    finding, evidence = check(log, "bsp-nonconvex", L=1, f_star=0)
    assert finding.verdict is not Verdict.FAILS
    assert evidence.comparison.status == "met"
    assert scaling(log).constants["n"] == 1
    assert check(log, "bsp-nonconvex", L=1, f_star=0, n=16)[0].verdict is Verdict.FAILS


@pytest.mark.slow
@pytest.mark.parametrize("first_step", [0, 30])
def test_a_theorem_that_counts_gradients_needs_equal_weights(tmp_path, first_step):
    check(train(tmp_path / "log.csv", EQUAL, 60), "async-convex")
    with pytest.raises(InputError, match="equal weight"):
        check(train(tmp_path / "log.csv", UNEQUAL, 60, first_step), "async-convex")


def test_a_new_run_decides_whether_the_file_has_effective_workers(tmp_path):
    path = tmp_path / "log.csv"
    train(path, [3, 0, 1], steps=2)
    assert read(path)["effective_workers"].tolist() == [1.6, 1.6]
    train(path, EQUAL, steps=2)
    assert "effective_workers" not in read(path).dtype.names


def test_a_run_that_resumes_with_unequal_weights_logs_its_effective_workers(tmp_path):
    path = tmp_path / "log.csv"
    train(path, [1, 1, 1], steps=3)
    train(path, [3, 0, 1], steps=4, first_step=2)
    assert read(path)["workers"].tolist() == [3, 3, 1.6, 1.6]


@pytest.mark.slow
@pytest.mark.parametrize("step", [10, 60])
def test_a_correct_run_that_resumes_with_unequal_weights_does_not_fail(tmp_path, step):
    train(tmp_path / "log.csv", EQUAL, steps=step)
    log = train(tmp_path / "log.csv", UNEQUAL, first_step=step)
    assert check(log, "bsp-nonconvex", L=1, f_star=0)[0].verdict is not Verdict.FAILS
