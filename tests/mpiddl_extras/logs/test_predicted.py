"""`theory check` and `theory ask` with --problem, and the manual's examples of them."""

import json
import runpy
import shlex
from contextlib import redirect_stdout
from pathlib import Path

import numpy as np
import pytest

from tests.bench.experiment.scripts import FEATURES, LABELS, LOGGED_STEPS, runs
from tests.code_blocks import blocks
from tests.launcher import ROOT, launch, mpirun
from theory.__main__ import main

pytestmark = pytest.mark.slow

EXPERIMENT = "--problem data.csv --variant local:2 --workers 4 --features raw"
CHECK = f"check run.csv {EXPERIMENT} --lr 0.2 --batch 4"
TRAINER = """
import numpy as np, mpiddl
table = np.loadtxt("data.csv", delimiter=",")
signed = np.column_stack((table[:, :-1], np.ones(90))) * (2 * table[:, -1:] - 1)
with mpiddl.Trainer(np.zeros(6), "local:2 / sgd:0.05", log="run.csv", log_every=10) as trainer:
    rng = np.random.default_rng(trainer.rank)
    for step in range(200):
        batch, x = rng.choice(signed[trainer.rank :: 2], 16), trainer.params
        trainer.log_loss(np.logaddexp(0, -batch @ x).mean())
        trainer.step(0.01 * x - batch.T @ (1 / (1 + np.exp(batch @ x))) / 16)
"""


def write_log(losses, steps=LOGGED_STEPS, header="seed,step,loss"):
    rows = [
        f"{seed},{step},{loss}"
        for seed, run in enumerate(losses)
        for step, loss in zip(steps, run, strict=False)
    ]
    Path("run.csv").write_text("\n".join([header, *rows, ""]))


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    np.savetxt("data.csv", np.column_stack((FEATURES, LABELS)), delimiter=",")
    write_log(runs(3))


@pytest.fixture
def theory(capsys):
    def run(line):
        return main(shlex.split(line)), *capsys.readouterr()

    return run


def test_a_correct_log_holds_and_is_drawn(theory):
    code, out, _ = theory(CHECK)
    assert code == 0
    assert "sampling replacement" in out.partition("assumed")[2].splitlines()[0]
    assert "NumPy reference" in out
    assert Path("out/run-predicted.png").stat().st_size


def test_a_broken_log_fails_with_its_windows(theory):
    write_log(runs(3, lr=0.05))
    code, out, _ = theory(f"{CHECK} --format json --no-plot")
    record = json.loads(out)
    assert (code, record["verdict"]) == (1, "FAILS")
    assert "0.05" in record["advice"]
    assert record["windows"]["logged"][-1] > record["windows"]["high"][-1]


def test_a_divergence_after_the_other_runs_end_is_seen(theory):
    short, long = runs(2)
    write_log([short[:-4], [*long[:-1], np.nan]])
    assert theory(f"{CHECK} --no-plot")[0] == 1
    assert theory(f"{CHECK} --no-plot --steps 40")[0] == 0


@pytest.mark.parametrize("option", ["", "--steps 60"])
def test_empty_values_rule_out_a_pass(theory, option):
    write_log([[*runs(1)[0][:-8], *[""] * 8]])
    code, out, _ = theory(f"{CHECK} --no-plot {option}")
    assert code == 3
    assert "write nan" in out


def test_the_number_after_an_optimizer_is_shown_as_its_step_size(theory):
    line = CHECK.replace("local:2", "'local:2 / momentum:0.9'")
    assert "first number" in theory(line)[2]
    out = theory(f"{line.replace('--lr 0.2', '')} --no-plot --steps 4")[1]
    assert "workers, step size 0.9\n" in out


def test_rounds_need_their_length(theory):
    write_log(runs(3)[:, 1:], range(32), "seed,round,loss")
    code, _, error = theory(CHECK)
    assert code == 2
    assert "--steps-per-count" in error
    assert theory(f"{CHECK} --steps-per-count 2 --no-plot")[0] == 0


@pytest.mark.skipif(mpirun() is None, reason="no mpirun")
def test_a_file_of_the_trainer_is_judged(theory, tmp_path):
    Path("run.csv").unlink()
    job = launch(2, ["-c", f"import os; os.chdir({str(tmp_path)!r})\n{TRAINER}"], limit=600)
    assert job.code == 0, job.all
    line = f"{CHECK} --workers 2 --batch 16 --sharding strided --no-plot --lr"
    code, out, _ = theory(f"{line} 0.05")
    assert code == 0
    assert "logged batches" in out
    assert "averaged" in out
    assert theory(f"{line} 0.4")[0] == 1


def test_ask_compares_with_the_first_variant(theory):
    line = f"ask {EXPERIMENT} --variant local:8 --sharding sorted --epsilon 0.03 --format json"
    code, out, _ = theory(line)
    first, second = json.loads(out)["variants"]
    assert code == 0
    assert second["ratio"] == pytest.approx(second["steps"] / first["steps"])
    assert 1 < second["ratio_interval"][0] < second["ratio"] < second["ratio_interval"][1]

    code, out, _ = theory(f"ask {EXPERIMENT} --epsilon 1e-9 --steps 8")
    assert code == 1
    assert "over 8" in out


def test_a_check_by_a_theorem_points_to_the_prediction(theory):
    assert "--problem" in theory("check run.csv --theorem bsp-convex --no-plot")[1]


@pytest.mark.parametrize(
    ("line", "word"),
    [
        (f"check run.csv {EXPERIMENT}", "step size"),
        ("check run.csv --problem data.csv --variant bsp --lr 1", "--workers"),
        ("check run.csv --theorem bsp-convex --workers 4", "--problem"),
        (f"{CHECK} --variant bsp", "one --variant"),
        (f"{CHECK} --set L=1", "--theorem"),
        (f"{CHECK} --slowdown 2", "--baseline"),
        (f"{CHECK} --lr -1", "above 0"),
        (f"{CHECK} --batch many", "batch"),
        (f"{CHECK} --steps 0", "--steps"),
        (f"{CHECK} --start 1,2", "parameters"),
        (f"{CHECK} --sharding none.json", "none.json"),
        (f"{CHECK} --problem none.csv", "none.csv"),
        (f"{CHECK} --steps-per-count 1000", "limit"),
        (f"{CHECK} --steps-per-count 0", "above 0"),
        (f"{CHECK} --steps-per-count nan", "above 0"),
        (f"{CHECK} --batch 100000", "rows"),
        (f"ask {EXPERIMENT}", "--epsilon"),
        (f"ask {EXPERIMENT} --epsilon 10", "already"),
        (f"ask bsp-convex {EXPERIMENT} --epsilon 0.1", "THEOREM"),
        ("ask bsp-convex --variant bsp", "--problem"),
    ],
)
def test_bad_options_get_one_error(theory, line, word):
    code, out, error = theory(line)
    assert (code, out, error.count("\n")) == (2, "", 1)
    assert word in error


def examples():
    """Yield the commands of each of the manual's examples with --problem, and their output."""
    for page in "README.md", "docs/predict.md", "docs/course/2-local-sgd.md":
        text = (ROOT / page).read_text("utf-8")
        for number, code in enumerate(blocks(text, "bash")):
            if "theory" in code and "--problem" in code:
                output = blocks(text.partition(code)[2].partition("```")[2], "text")[0]
                yield pytest.param(code, output, id=f"{Path(page).stem}-{number}")


def run_example(code, theory, monkeypatch):
    """Run a page's scripts and its command of `theory`, and return what that prints."""
    *scripts, command = code.replace("\\\n", " ").splitlines()
    for script in scripts:
        _, path, *arguments, _, log = shlex.split(script)
        monkeypatch.setattr("sys.argv", [path, *arguments])
        with open(log, "w") as file, redirect_stdout(file):
            runpy.run_path(str(ROOT / path))
    return theory(command.removeprefix("python -m mpiddl theory"))[1]


@pytest.mark.parametrize(("code", "output"), [*examples()])
def test_the_manual_shows_the_real_output(code, output, theory, monkeypatch):
    printed = run_example(code, theory, monkeypatch)
    assert {*output.splitlines()} <= {*printed.splitlines()}


def test_the_bug_of_the_lesson_shows_on_sorted_shards(theory, monkeypatch):
    (code,) = (example.values[0] for example in examples() if "local_sgd.py" in example.values[0])
    assert "\nFAILS" in run_example(code.replace("iid", "sorted"), theory, monkeypatch)

    mended = (
        (ROOT / "docs/course/local_sgd.py").read_text().replace("x = mean.copy()", "x[:] = mean")
    )
    Path("mended.py").write_text(mended)
    code = code.replace("docs/course/local_sgd.py", str(Path("mended.py").resolve()))
    assert "\nHOLDS" in run_example(code.replace("iid", "sorted"), theory, monkeypatch)
