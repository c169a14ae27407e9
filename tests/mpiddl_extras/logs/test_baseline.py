"""`python -m mpiddl theory check RUN --baseline BASE` on curves whose slowdown is known."""

import json

import numpy as np
import pytest

from mpiddl_extras.logs.baseline import against_baseline
from tests.mpiddl_extras.logs.array_logs import logged, t
from theory.__main__ import main

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")


def loss(slowdown=1.0, seed=0):
    noise = 0.01 * np.random.default_rng(seed).normal(size=len(t))
    return 1 + 3 / (1 + t / slowdown / 10) ** 0.5 + noise


BASE = logged(loss=loss(seed=1))


@pytest.mark.parametrize(
    ("slowdown", "expected"), [(0.5, "HOLDS"), (1, "HOLDS"), (1.5, "UNDECIDED"), (2.5, "FAILS")]
)
def test_the_interval_covers_the_slowdown(slowdown, expected):
    finding, costs = against_baseline(logged(loss=loss(slowdown)), BASE)
    ratio = costs.ratios["steps"]
    assert finding.verdict.name == expected
    assert ratio.low < slowdown < ratio.high
    assert ratio.value == pytest.approx(slowdown, rel=0.1)
    assert ("one seed cannot decide" in finding.reason) == (expected == "UNDECIDED")


RUNS = {
    "higher floor": (np.maximum(loss(), loss(seed=2) - loss() + 1.6), "FAILS"),
    "does not stay": (np.r_[loss()[:1700], loss()[:300]], "FAILS"),
    "overflow": (np.r_[loss(), np.nan], "FAILS"),
    "stopped early": (loss()[:200], "UNDECIDED"),
    "short": (loss()[:5], "UNDECIDED"),
}


@pytest.mark.parametrize("name", RUNS)
def test_a_run_that_does_not_get_there(name):
    values, expected = RUNS[name]
    assert against_baseline(logged(loss=values), BASE)[0].verdict.name == expected


@pytest.mark.slow
def test_a_run_that_is_cut_short_above_the_target_never_holds():
    falling = 1 + 3 * np.exp(-t / 100)
    base = logged(loss=falling)
    for steps in range(200, 700, 20):
        finding, costs = against_baseline(logged(loss=falling[:steps]), base)
        assert finding.verdict.name != "HOLDS" or costs.curves[0].y[-1] <= costs.target, steps
    assert finding.verdict.name == "HOLDS"


def test_a_baseline_that_does_not_learn_decides_nothing():
    for values in (loss(1e9), t**0, np.r_[loss(), np.inf]):
        assert against_baseline(BASE, logged(loss=values))[0].verdict.name == "UNDECIDED"


@pytest.mark.slow
def test_the_command_compares_bytes_and_seconds(tmp_path, capsys):
    pytest.importorskip("matplotlib")
    for name, slowdown, size in (("run", 2.5, 10), ("base", 1, 100)):
        table = np.c_[t, loss(slowdown), size * t, t / 100]
        np.savetxt(tmp_path / name, table, header="step loss bytes seconds")
    command = ["check", str(tmp_path / "run"), "--baseline", str(tmp_path / "base")]
    assert main([*command, "--format", "json", "--plot", str(tmp_path / "plot.svg")]) == 1
    ratios = {k: x["value"] for k, x in json.loads(capsys.readouterr().out)["ratios"].items()}
    assert ratios == pytest.approx({"steps": 2.5, "seconds": 2.5, "bytes": 0.25}, rel=0.1)
    assert "<!-- baseline -->" in (tmp_path / "plot.svg").read_text()
    for options, status in (("--slowdown 4", 0), ("--slowdown 0.5", 2), ("--set L=1", 2)):
        assert main([*command, "--no-plot", *options.split()]) == status
