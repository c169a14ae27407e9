"""The estimates of a training log against exact values, and its file."""

import csv
import resource
import warnings
from contextlib import contextmanager

import numpy as np
import pytest

import mpiddl
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.log_file import HEADER, LogFile
from mpiddl.runtime.sketch import BLOCK, SIZE, Sketch
from tests.logs import SimulatedLog, read

SKETCH_ERROR = 4 * np.sqrt(2 / SIZE)  # four standard deviations


def covers(values, exact, systematic=0.0):
    """Return whether `exact` is within 3.5 standard errors of the mean of `values`."""
    values = values[~np.isnan(values)]
    return abs(values.mean() - exact) <= 3.5 * values.std() / len(values) ** 0.5 + systematic


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["random", "constant", "low rank", "periodic", "sparse"])
def test_the_sketch_keeps_the_norm_of_structured_vectors(kind):
    rng = np.random.default_rng(0)
    d = 1024 * 768
    v = {
        "random": rng.normal(size=d),
        "constant": np.ones(d),
        "low rank": np.outer(rng.normal(size=1024) + 1, rng.normal(size=768)).ravel(),
        "periodic": np.resize(rng.normal(size=SIZE), d),
        "sparse": rng.normal(size=d) * (rng.random(d) < 1e-3),
    }[kind].astype(np.float32)
    sketch, norm2 = Sketch(v), v.astype(float) @ v
    layers = sum(sketch(v[start : start + 768], start) for start in range(0, d, 768))
    for found in (sketch(v), layers):
        assert found @ found == pytest.approx(norm2, rel=SKETCH_ERROR)
    if kind in ("constant", "periodic"):  # negative control: no signs
        sketch._signs[...] = 1
        assert sketch(v) @ sketch(v) > 100 * norm2


@pytest.mark.parametrize("d", [1, SIZE, SIZE + 1, BLOCK, 2 * BLOCK + 5])
def test_the_sketch_is_linear_and_loses_no_entry(d):
    u, v = np.random.default_rng(0).normal(size=(2, d))
    sketch = Sketch(u)
    np.testing.assert_allclose(sketch(u + 2 * v), sketch(u) + 2 * sketch(v), atol=1e-9)
    for index in {0, d // 2, d - 1}:
        assert np.abs(sketch(np.eye(1, d, index)[0])).sum() == 1


@pytest.mark.slow
@pytest.mark.parametrize("n", [2, 8])
@pytest.mark.parametrize("differ", [False, True])
@pytest.mark.parametrize("d", [30, 3 * SIZE])
def test_the_estimates_cover_the_exact_values(tmp_path, n, differ, d):
    """Least squares at a fixed model: all moments are sums over the shards' examples."""
    rng = np.random.default_rng(n)
    a = rng.normal(size=(n, 20, d)) + 0.2 + differ * 0.5 * rng.normal(size=(n, 1, d))
    examples = a if differ else np.broadcast_to(a[0], a.shape)  # gradients, with residuals of 1
    shards, batch = examples.mean(1), 2
    norm2, zeta2 = np.sum(shards.mean(0) ** 2), shards.var(0).sum()
    sigma2 = examples.var(1).sum(1).mean() / batch
    log = SimulatedLog(tmp_path / "log.csv", shards[0])
    for step in range(300):
        log.add(step, [own[rng.integers(20, size=batch)].mean(0) for own in examples])
    rows, error = read(tmp_path / "log.csv"), SKETCH_ERROR * (d > SIZE)
    mixed = rows["heterogeneity"] / (n - 1)
    assert covers(rows["grad_norm2"] + mixed, norm2, error * norm2)
    assert covers(rows["grad_variance"] - n * mixed, sigma2, error * sigma2)
    assert covers(rows["heterogeneity"], zeta2, error * zeta2)
    # Negative controls: the norm of the mean; no correction for shards that differ.
    assert not covers(rows["grad_norm2"] + rows["grad_variance"] / n, norm2, error * norm2)
    assert covers(rows["grad_variance"], sigma2, error * sigma2) != differ


@pytest.mark.slow
def test_the_estimate_follows_the_full_gradient_of_a_training_run(tmp_path):
    problem = mpiddl.problem("nc", 4, seed=0)
    x, gradients, exact = problem.start(), np.zeros((4, problem.layout.size)), []
    log = SimulatedLog(tmp_path / "log.csv", x)
    for step in range(600):
        for worker, g in enumerate(gradients):
            list(problem.gradient(x, problem.batch(worker, step), g))
        if step % 2 == 0:
            log.add(step, gradients)
            exact.append(np.sum(problem.full_gradient(x) ** 2))
        x -= 0.02 * gradients.mean(0)
    rows = read(tmp_path / "log.csv")
    assert covers(rows["grad_norm2"] + rows["heterogeneity"] / 3 - exact, 0)
    assert not covers(rows["grad_norm2"] + rows["grad_variance"] / 4 - exact, 0)


def written(path, steps):
    log = SimulatedLog(path, np.zeros(2))
    for step in steps:
        log.add(step, np.eye(2), loss=steps[0])
    return [(row["step"], row["loss"]) for row in read(path)]


def test_a_row_replaces_those_from_its_step_on(tmp_path):
    path = tmp_path / "new" / "log.csv"
    assert written(path, [1, 2, 3]) == [(1, 1), (2, 1), (3, 1)]
    assert written(path, [2]) == [(1, 1), (2, 2)]
    with path.open("a") as file:
        file.write("3,0.5")  # the job was killed here
    assert written(path, [4, 5]) == [(1, 1), (2, 2), (4, 4), (5, 4)]
    path.write_bytes(path.read_bytes().replace(b"\n", b"\r\n"))
    assert written(path, [5]) == [(1, 1), (2, 2), (4, 4), (5, 5)]
    assert written(path, [0]) == [(0, 0)]
    assert path.read_bytes().startswith(HEADER.rstrip())


def test_a_new_run_decides_whether_the_file_marks_a_shared_model(tmp_path):
    path = tmp_path / "log.csv"

    def marks(steps, has_shared_model):
        log = SimulatedLog(path, np.zeros(2))
        log.file.has_shared_model = has_shared_model
        for step in steps:
            log.add(step, np.eye(2))
        return [row.get("shared_model") for row in csv.DictReader(path.read_text().splitlines())]

    assert marks([0, 1], False) == [None, None]
    assert marks([2], True) == [None, None, None]
    assert marks([0, 1], True) == ["1", "1"]
    assert marks([2], False) == ["1", "1", ""]
    assert marks([0], False) == [None]


def test_another_file_is_not_overwritten(tmp_path):
    path = tmp_path / "data.csv"
    path.write_text("step,loss\n1,2\n")
    for wrong, cause in ((path, "not a training log"), (tmp_path, "regular"), (path / "x", "")):
        with pytest.raises(ConfigurationError, match=f"cannot write the log .*{cause}"):
            LogFile(wrong)
    assert path.read_text() == "step,loss\n1,2\n"


@contextmanager
def disk_of(size):
    """Let no file grow beyond `size` bytes, and collect the warnings."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, limits[1]))
    try:
        with warnings.catch_warnings(record=True, action="always") as caught:
            yield caught
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


@pytest.mark.parametrize("later", [[], [3]], ids=["on closing", "with a row"])
@pytest.mark.parametrize("size", [0, 20, len(HEADER) + 20, len(HEADER) + 70])
def test_rows_that_met_a_full_disk_are_written_later(size, later, tmp_path):
    """The disk fills before or within the new header, or within a row."""

    def content(path, size):
        written(path, range(9))
        log = SimulatedLog(path, np.zeros(2))
        log.file.has_shared_model = True
        with disk_of(size) as caught:
            for step in 0, 1, 2, 1, 2:  # as after a load
                log.add(step, np.eye(2), loss=step)
        assert path.read_bytes()[-1:] in (b"", b"\n")
        for step in later:
            log.add(step, np.eye(2))
        if not later:
            log.file.close()
        return path.read_bytes(), len(caught)

    whole, _ = content(tmp_path / "control.csv", 10_000)
    assert content(tmp_path / "log.csv", size) == (whole, 1)


def test_rows_that_never_find_space_are_reported_on_closing(tmp_path):
    log = SimulatedLog(tmp_path / "log.csv", np.zeros(2))
    with disk_of(len(HEADER)) as caught:
        for step in range(3):
            log.add(step, np.eye(2))
        log.file.close()
    assert "3 rows are missing" in str(caught[-1].message)
