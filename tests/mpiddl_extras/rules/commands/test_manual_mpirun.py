"""The page on rules shows what its commands print, and its exercises give their answers."""

import re

import pytest

from tests.code_blocks import has_numbers
from tests.launcher import ROOT, launch
from tests.test_exercises import run
from tests.test_readme import block, missing
from tests.test_readme import run as run_shown

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/rules.md").read_text("utf-8")
CORRECT = block("python", "def corrected", PAGE)
FAULTY = block("python", "def scaffold", PAGE)


def test_the_rule_gets_the_verdict_that_is_shown(tmp_path):
    for code, name, verdict in (CORRECT, "corrected", "no bias"), (FAULTY, "mine", "BIASED"):
        file = tmp_path / f"{name}.py"
        file.write_text(code, "utf-8")
        printed = run(4, "bench", "rule", file, "--out", tmp_path / name)
        shown = block("text", verdict, PAGE)
        assert not missing(shown, printed)
        assert missing(shown.replace("step size 6.", "step size 5."), printed)


def test_small_steps_do_not_cure_the_wrong_divisor(tmp_path):
    file = tmp_path / "mine.py"
    file.write_text(CORRECT.replace("(period * lr)", "lr"))
    printed = run(1, "bench", "rule", file, "--workers", 4, "--out", tmp_path, code=1)
    assert "UNSTABLE at step size 0.3; small step sizes are unstable" in printed
    stable = re.search(r"unlike lr = (\S+),", printed)[1]
    assert has_numbers(PAGE.partition("## Answers")[2], stable)


def test_equal_data_hide_the_slip_but_a_proof_shows_it(tmp_path):
    faulty, correct = tmp_path / "faulty.py", tmp_path / "correct.py"
    faulty.write_text(FAULTY)
    correct.write_text(CORRECT)
    printed = run(4, "bench", "rule", faulty, "--sharding", "replicated", "--out", tmp_path)
    assert "no bias on these data" in printed
    assert "sigma² no bias" not in run(1, "theory", "prove", faulty)
    assert "sigma² no bias" in run(1, "theory", "prove", correct)


def test_scaffold_gains_nothing_on_equal_data_and_fails_at_a_large_step():
    pytest.importorskip("torch")

    def losses(options):
        job = launch(4, ["-m", "mpiddl.examples.torch_rule", *options.split()], 900)
        assert job.code == 0, job.all
        return [float(row.split()[2]) for row in job.out.splitlines()[1:]]

    equal_data, large_step = re.findall(r"`([^`\n]*--lr \S+)`", PAGE)
    assert losses(equal_data) == pytest.approx([0.03, 0.03], abs=0.015)
    fedavg, scaffold = losses(large_step)
    assert not scaffold < 3 * fedavg  # or it is NaN


def test_the_lesson_with_pytorch_gets_its_theorem_and_its_first_rows():
    pytest.importorskip("torch")
    assert not missing(block("text", "zeta²", PAGE), run_shown("theory prove", page=PAGE))

    def losses(table):
        return [float(loss) for loss in re.findall(r"^\w+ +0\.1 +(\S+)", table, re.MULTILINE)]

    printed = run_shown("torch_rule", "--lr", "0.1", page=PAGE)
    fedavg, scaffold = losses(block("text", "accuracy", PAGE))
    assert losses(printed) == pytest.approx([fedavg, scaffold], abs=0.015)
