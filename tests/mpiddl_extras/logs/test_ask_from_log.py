"""`ask --from`: intervals against exact values, the answer against a sweep, and bad input."""

import json

import numpy as np
import pytest

from mpiddl.runtime.training_log import probe_interval
from mpiddl_extras.logs import workers
from mpiddl_extras.logs.reading.reader import read_log
from mpiddl_extras.logs.workers import scaling
from tests.logs import SimulatedLog
from tests.mpiddl_extras.logs import worker_sweep
from tests.sampling import sweep
from theory.__main__ import main


def write(path, norms2, sigma2=20.0, zeta2=0.0, seed=0):
    """Log four workers with these exact moments, and a loss of 3."""
    rng, log = np.random.default_rng(seed), SimulatedLog(path, np.zeros(100))
    shifts = np.sqrt(zeta2) * np.outer([1, -1, 1, -1], np.eye(100)[1])
    for step, norm2 in enumerate(norms2):
        noise = np.sqrt(sigma2 / 100) * rng.normal(size=(4, 100))
        log.add(step, np.sqrt(norm2) * np.eye(100)[0] + shifts + noise, loss=3.0)
    return str(path)


@pytest.mark.slow
@pytest.mark.parametrize("zeta2", [0, 2])
def test_the_intervals_cover_the_exact_values(tmp_path, zeta2, monkeypatch):
    monkeypatch.setattr(workers, "MODEL_ERROR", 1)  # the model is exact here
    covered = []
    for seed in range(20):
        found = scaling(read_log([write(tmp_path / "log", [1] * 40, 20, zeta2, seed)]))
        last = found.phases[-1]
        pairs = ((found.workers, 20), (last.grad_norm2, 1), (last.sigma2, 20), (found.workers, 40))
        covered.append([interval.low <= exact <= interval.high for interval, exact in pairs])
    *right, wrong = np.sum(covered, axis=0)
    assert min(right) >= 17
    assert wrong <= 2


def test_the_default_probes_are_dense_at_first():
    probes = np.array([step for step in range(3000) if step % probe_interval(step) == 0])
    assert (probes < 400).sum() == 180
    assert (np.diff(probes, 2) >= 0).all()
    assert np.diff(probes)[[0, -1]].tolist() == [1, 50]


def test_a_probe_counts_for_the_steps_that_it_stands_for(tmp_path):
    """N is 0 for 80 steps and then 8. Most probes are early, but most steps are not."""
    steps = [step for step in range(4000) if step % probe_interval(step) == 0]
    rows = [f"{step},1,{8 * (step >= 80)},2" for step in steps]
    (tmp_path / "log").write_text("\n".join(["step,grad_norm2,grad_variance,workers", *rows]))
    share = 0.02 * 1 + 0.98 * 0.2
    found = scaling(read_log([tmp_path / "log"])).workers
    assert found.value == pytest.approx(2 / share - 2, rel=0.02)


@pytest.mark.parametrize(
    ("estimates", "answer"),
    [
        ([0.5] * 8, "unknown"),
        ([-0.05, -0.1, -0.02, -0.08] * 2, "unknown"),
        ([-0.05] * 40, "unknown"),
        ([-0.05, -0.1, -0.02, -0.08] * 10, "unknown"),
        ([-0.1, 0.08] * 20, "at least"),
        ([0.3, -0.2, 0.1, -0.1] * 10, "at least"),
    ],
)
def test_probes_that_support_no_estimate_give_none(tmp_path, capsys, estimates, answer):
    rows = [f"{50 * k},{estimate},1,2" for k, estimate in enumerate(estimates)]
    (tmp_path / "log").write_text("\n".join(["step,grad_norm2,grad_variance,workers", *rows]))
    assert main(["ask", "--from", str(tmp_path / "log")]) == 0
    output = capsys.readouterr().out
    assert output.startswith(f"useful workers   {answer}")
    assert "inf" not in output
    assert "log_every=1" in output
    assert "Adam" in output


def test_the_useful_workers_grow_as_the_gradient_falls(tmp_path):
    found = scaling(read_log([write(tmp_path / "log", np.repeat([20, 5, 2, 1], 50))]))
    assert [one.workers.value for one in found.phases] == pytest.approx([1, 4, 10, 20], rel=0.25)


@pytest.mark.slow
@pytest.mark.parametrize("model", sweep(quick=["softmax"], full=["softmax", "network"]))
def test_the_answer_agrees_with_a_sweep_over_workers(tmp_path, model):
    fitted, best = worker_sweep.sweep(model, [0], workers=(2, 4, 16, 64, 256))
    for seed in range(300, 303):
        found = worker_sweep.estimate(model, 4, best[4][1], tmp_path / "log", seed).workers
        assert 1 <= found.low <= fitted <= found.high
    # Negative control: workers with 16 times the batch have another answer.
    other = worker_sweep.estimate(model, 4, best[4][1] / 2, tmp_path / "log", batch=16).workers
    assert other.high < fitted


@pytest.mark.slow
def test_a_theorem_takes_the_constants_that_are_not_given(tmp_path, capsys):
    def answer(*arguments):
        assert main(["ask", "bsp-nonconvex", "--epsilon=0.1", "--format=json", *arguments]) == 0
        return json.loads(capsys.readouterr().out)

    path = write(tmp_path / "log.csv", [1] * 400, zeta2=2)
    found = answer("--from", path, "--set", "L=1", "n=8", "f_star=1")
    constants = found["log"]["constants"]
    assert constants == pytest.approx(
        {"sigma2": 20, "zeta2": 2, "G2": 23, "Delta": 2, "n": 4}, rel=0.2
    )
    given = answer("--set", "L=1", "n=8", "Delta=2", f"sigma2={constants['sigma2']}")
    assert found["iterations"] == given["iterations"]
    assert any("worst case" in note for note in given["notes"])


def test_bad_input_names_the_remedy(tmp_path, capsys):
    (tmp_path / "plain.csv").write_text("step,loss\n0,2\n1,1\n")
    for arguments, remedy in (
        ([], "name a THEOREM"),
        (["--from", str(tmp_path / "plain.csv")], "log=FILE"),
        (["--from", write(tmp_path / "short.csv", [1] * 4)], "log_every"),
        (["bsp-nonconvex", "--from", write(tmp_path / "log.csv", [1] * 9)], "--set L=..."),
    ):
        assert main(["ask", *arguments]) == 2
        assert remedy in capsys.readouterr().err
