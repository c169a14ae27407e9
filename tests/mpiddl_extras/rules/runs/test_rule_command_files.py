"""`bench rule` on a file that registers a problem, and what an interrupted command leaves."""

import json
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROBLEM = """
import mpiddl.problems

def product(a, b, c):
    return a * b * c

BATCH = product(1, 2, 2)

@mpiddl.problems.problems.register("mine")
def mine(workers, seed, sharding="iid", batch=BATCH):
    return mpiddl.problem("breast_cancer", workers, seed, sharding=sharding, batch=batch)
"""
INTERRUPTED = """
import os

def first(worker, state, lr):
    state.x -= lr * worker.mean(worker.grad(state.x))

def second(worker, state, lr):
    if any("incomplete" in name for name in os.listdir("out")):
        raise KeyboardInterrupt
    first(worker, state, lr)
"""
FULL_DISK = """
import errno, os

def no_space(descriptor):
    raise OSError(errno.ENOSPC, "No space left on device")

os.fsync = no_space
"""
COMPARISON = "--against sgd --sweep lr=0.3 --runs 4 --rank-by final"


def bench_rule(folder, source, words):
    (folder / "mine.py").write_text(source)
    (folder / "out").mkdir(exist_ok=True)
    command = f"-m mpiddl bench rule mine.py --steps 8 --out out {words}".split()
    return subprocess.run([sys.executable, *command], cwd=folder, capture_output=True, text=True)


def test_baselines_run_on_a_files_problem_and_outlast_an_interrupted_comparison(tmp_path):
    out = tmp_path / "out"
    done = bench_rule(tmp_path, PROBLEM, f"{COMPARISON} --problem mine --sharding sorted")
    assert done.returncode == 0, done.stderr
    complete = (out / "comparison.json").read_text()
    assert json.loads(complete)["setting"]["problem_options"]["sharding"] == "sorted"
    assert not [*out.glob("*incomplete*")]

    stopped = bench_rule(tmp_path, INTERRUPTED, COMPARISON)
    assert stopped.returncode == 130
    assert "comparison.incomplete.json" in stopped.stderr
    saved = json.loads((out / "comparison.incomplete.json").read_text())
    assert [row["family"] for row in saved["rows"]] == ["first"]
    assert saved["missing"] == ["second(lr=0.3)", "sgd(lr=0.3)"]
    assert (out / "comparison.json").read_text() == complete


def test_an_interrupted_analysis_keeps_its_finished_rules(tmp_path):
    assert bench_rule(tmp_path, INTERRUPTED, "--budget 0.01").returncode == 130
    saved = json.loads((tmp_path / "out/rules.incomplete.json").read_text())
    assert [entry["rule"] for entry in saved] == ["first"]


def test_a_comparison_prints_its_table_on_a_full_disk(tmp_path):
    done = bench_rule(tmp_path, PROBLEM + FULL_DISK, COMPARISON)
    assert done.returncode == 74, done.stderr
    assert "sgd(lr=0.3)" in done.stdout


def test_baselines_are_not_refused_for_a_rule_that_nobody_named(tmp_path):
    words = f"bench rule {COMPARISON} --steps 8 --sharding dirichlet:1 --weighting average"
    subprocess.run([sys.executable, "-m", "mpiddl", *words.split()], cwd=tmp_path, check=True)


def test_a_file_with_neither_rules_nor_components_is_refused(tmp_path):
    refused = bench_rule(tmp_path, "def mine(worker, state): pass", COMPARISON)
    assert "no rule was found" in refused.stderr
