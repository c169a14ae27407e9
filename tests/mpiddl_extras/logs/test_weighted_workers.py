"""A log of workers with unequal weights, whose mean has more noise than that of equal ones."""

import numpy as np
import pytest

from mpiddl.runtime.log_file import WorkerRecord
from mpiddl_extras.logs.ask import add_measured_constants
from mpiddl_extras.logs.bound import Bound
from mpiddl_extras.logs.check import check
from mpiddl_extras.logs.reading.reader import read_log
from mpiddl_extras.logs.verdict import Verdict
from mpiddl_extras.logs.workers import scaling
from tests.logs import SimulatedLog, read
from theory import catalogue
from theory.common.errors import InputError
from theory.common.statistics import mean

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
    assert scaling(log).constants["n"] == pytest.approx(75**2 / 3615)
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


@pytest.mark.slow
@pytest.mark.parametrize("weights", [(4, 1), (5, 2, 1), (1, 1, 1)])
@pytest.mark.parametrize("spread", [0, 1])
def test_the_estimates_suit_unequal_batches_and_shards(tmp_path, weights, spread):
    rng = np.random.default_rng(0)
    shares = np.array(weights) / sum(weights)
    shards = 0.6 * (1 + spread * np.arange(len(weights)))[:, None] * np.ones(D)
    deviations = np.arange(1.0, len(weights) + 1)[:, None]
    log = SimulatedLog(tmp_path / "log.csv", shards[0])
    log.file.shares = weights
    for step in range(400):
        log.add(step, shards + deviations * rng.normal(size=shards.shape))

    columns = read_log([tmp_path / "log.csv"]).columns
    exact = {
        "grad_norm2": np.sum((shares @ shards) ** 2),
        "grad_variance": D * np.average(deviations[:, 0] ** 2, weights=shares**2),
    }
    for name, value in exact.items():
        estimate = mean(columns[name][0].values[1:])
        assert estimate.low < value < estimate.high < 1.3 * value, name


@pytest.mark.slow
def test_the_bound_is_that_of_the_fractional_number_of_workers(tmp_path):
    log = train(tmp_path / "log.csv", [78, 22])
    n = 100**2 / (78**2 + 22**2)
    constants = {"L": 1, "mu": 1, "R2": 1, "sigma2": 1}
    finding, evidence = check(log, "bsp-sc-const", f_star=0, **constants)
    values = evidence.bound.values
    assert values["sigma2"] / values["n"] == pytest.approx(1 / n)
    assert evidence.comparison.status != "violated", finding

    values = add_measured_constants("bsp-sc-const", constants, scaling(log).constants)
    assert values["sigma2"] / values["n"] == pytest.approx(1 / n)
    values = add_measured_constants("bsp-sc-const", constants | {"n": 8}, scaling(log).constants)
    assert (values["sigma2"], values["n"]) == (1, 8)


@pytest.mark.slow
def test_effective_workers_never_understate_the_noise_in_any_theorem():
    for theorem in catalogue.THEOREMS.values():
        values = {"sigma2": 1} | Bound(theorem, {"sigma2": 1}).for_effective_workers(2.5)
        assert values in ({"sigma2": 1, "n": 2}, {"sigma2": 1.2, "n": 3}), theorem.name


@pytest.mark.slow
@pytest.mark.parametrize("has_loss", [False, True])
def test_a_negative_norm_gives_no_verdict(tmp_path, has_loss):
    """The true squared norm levels off at 9, far above the bound."""
    steps = np.arange(0, 2000, 10)
    norms = 9 + 400 * 0.5**steps
    noise = np.random.default_rng(0).normal(size=len(steps))

    def verdict(bias):
        rows = np.column_stack(
            [steps, norms + noise + bias, np.ones_like(norms), norms / 2 + noise / 9]
        )
        header = "step,grad_norm2,grad_variance," + ("loss" if has_loss else "other")
        np.savetxt(tmp_path / "log.csv", rows, "%g", ",", header=header, comments="")
        constants = {"L": 1, "Delta": 200, "sigma2": 1, "f_star": 0, "n": 2, "gam": 0.3}
        finding, evidence = check(read_log([tmp_path / "log.csv"]), "bsp-nonconvex", **constants)
        return finding.verdict, "biased" in " ".join([finding.reason, *evidence.notes])

    assert verdict(0) == (Verdict.FAILS, False)
    assert verdict(-74) == (Verdict.UNDECIDED, True)
    assert not verdict(-9)[1]  # half of these are negative, by noise alone


def test_the_closing_row_is_no_missing_value(tmp_path):
    path = tmp_path / "log.csv"
    log = SimulatedLog(path, np.zeros(2))
    for step in range(20):
        log.add(step, np.eye(2), loss=1 + 0.5**step)
    log.file.add(dict.fromkeys(range(2), WorkerRecord(20, 20.0, 0, None, (0.0, 0), None)))
    assert read_log([path]).objection is None

    # pandas writes the NaN of a divergence as an empty cell.
    log.add(20, np.eye(2), loss=1 + 0.5**20)
    log.file.end_diverged(21, 21.0, 0, 2)
    path.write_text(path.read_text().replace("nan", ""))
    assert "empty" in read_log([path]).objection.reason
