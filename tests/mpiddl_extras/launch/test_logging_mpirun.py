"""`launch --log`, and the worked example of docs/logs.md at a small size."""

import json
import math

import numpy as np
import pytest

from tests.code_blocks import commands
from tests.launcher import ROOT, launch, mpirun
from tests.logs import read
from theory.__main__ import main

pytest.importorskip("torch")
pytestmark = [pytest.mark.slow, pytest.mark.skipif(mpirun() is None, reason="no mpirun")]
SCRIPT = str(ROOT / "tests/mpiddl_extras/launch/scripts/digits_ddp.py")


@pytest.fixture(scope="module")
def example(tmp_path_factory):
    """Run the page's launches on two ranks; return their folder and the arguments of `theory`."""
    folder, questions = tmp_path_factory.mktemp("example"), []
    for words in commands((ROOT / "docs/logs.md").read_text("utf-8")):
        words = [str(folder / word) if word.endswith(".csv") else word for word in words]
        if "launch" in words:
            job = launch(2, [*words[words.index("-m") : -1], SCRIPT, "600"], 300)
            assert job.code == 0, job.all
        elif words[1:4] == ["-m", "mpiddl", "theory"] and str(folder / "bsp.csv") in words:
            questions.append(words[4:])
    return folder, questions


def test_the_example_gives_the_cost_in_steps_and_the_saving_in_bytes(example, capsys):
    (check,) = (words for words in example[1] if words[0] == "check")
    assert main([*check, "--no-plot", "--format", "json"]) == 0
    ratios = json.loads(capsys.readouterr().out)["ratios"]
    assert ratios["steps"]["value"] == pytest.approx(1, abs=0.2)
    assert 0.2 < ratios["bytes"]["value"] < 0.32  # one byte of four, and the scales


def test_the_example_gives_the_useful_workers(example, capsys):
    (ask,) = (words for words in example[1] if words[0] == "ask")
    assert main([*ask, "--format", "json"]) == 0
    found = json.loads(capsys.readouterr().out)["log"]
    assert found["constants"]["n"] == 2
    assert found["constants"]["Delta"] == pytest.approx(math.log(10), rel=0.05)
    value, low, high = found["workers"]
    assert 1 < low < value < high < 100 * low


def test_accumulation_and_loss_scaling_give_the_same_log(example):
    path = example[0] / "accumulated.csv"
    job = launch(2, ["-m", "mpiddl", "launch", "--log", str(path), SCRIPT, "60", "accumulate"], 300)
    assert job.code == 0, job.all
    plain, accumulated = read(example[0] / "bsp.csv")[:51], read(path)[:51]
    assert (plain["lr"] == 0.1).all()
    assert np.isfinite(plain["grad_variance"]).all()
    for name in ("step", "lr", "loss", "grad_norm2", "grad_variance"):
        np.testing.assert_allclose(accumulated[name], plain[name], rtol=1e-3, err_msg=name)
    assert accumulated["bytes"][-1] == 2 * plain["bytes"][-1]
