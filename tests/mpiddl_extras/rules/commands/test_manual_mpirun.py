"""The two lessons on rules print what they show, and their exercises give their answers."""

import re

import pytest

from tests.code_blocks import answers_to, blocks, has_numbers
from tests.launcher import ROOT, launch
from tests.test_exercises import run
from tests.test_readme import block, missing
from tests.test_readme import run as run_shown

pytestmark = pytest.mark.slow

OWN_RULE = (ROOT / "docs/course/7-your-own-rule.md").read_text("utf-8")
NETWORK = (ROOT / "docs/course/11-proof-to-network.md").read_text("utf-8")


def test_small_steps_do_not_cure_the_wrong_divisor(tmp_path):
    file = tmp_path / "mine.py"
    file.write_text(blocks(OWN_RULE, "python")[1].replace("(period * lr)", "lr"))
    printed = run(1, "bench", "rule", file, "--workers", 4, "--out", tmp_path, code=1)
    assert "UNSTABLE at step size 0.3; small step sizes are unstable" in printed
    stable = re.search(r"unlike lr = (\S+),", printed)[1]
    assert has_numbers(answers_to("Your own rule"), stable)


def test_equal_data_hide_the_slip_but_a_proof_shows_it(tmp_path):
    faulty, correct = tmp_path / "faulty.py", tmp_path / "correct.py"
    faulty.write_text(blocks(OWN_RULE, "python")[0])
    correct.write_text(blocks(OWN_RULE, "python")[1])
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

    equal_data, large_step = re.findall(r"`(.*?--lr \S+)`", NETWORK)
    assert losses(equal_data) == pytest.approx([0.03, 0.03], abs=0.015)
    fedavg, scaffold = losses(large_step)
    assert not scaffold < 3 * fedavg  # or it is NaN


def test_the_lesson_with_pytorch_gets_its_theorem_and_its_first_rows():
    pytest.importorskip("torch")
    page = NETWORK
    assert not missing(block("text", "zeta²", page), run_shown("theory prove", page=page))

    def losses(table):
        return [float(loss) for loss in re.findall(r"^\w+ +0\.1 +(\S+)", table, re.MULTILINE)]

    printed = run_shown("torch_rule", "--lr", "0.1", page=page)
    fedavg, scaffold = losses(block("text", "accuracy", page))
    assert losses(printed) == pytest.approx([fedavg, scaffold], abs=0.015)
