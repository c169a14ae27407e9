"""`peers --only text` with given times: its runs, limits and picture; and the table's steps."""

from math import inf

import pytest

pytest.importorskip("torch")

from mpiddl_extras.measuring.peers import step_costs, text
from mpiddl_extras.measuring.peers.tasks import TASKS
from mpiddl_extras.measuring.peers.text_script import CEILING
from tests.launcher import launch, mpirun

LOCAL = text.LOCAL_STEPS
SECONDS = {  # every ratio just meets its limit
    text.ONE_MACHINE: {"default": 30, "auto": 34},
    "1gbit": {LOCAL: 55, "DDP": 35},
    "100mbit": {"auto": 63, LOCAL: 40, "DDP": 161, "PowerSGD": 64, "fp16": 45, CEILING: 28.5},
    "10mbit": {LOCAL: 60, "post-local 8": 103},
}


def runs(monkeypatch, changed=(), weights=0, part=text.run_seed):
    """Return one seed's results and jobs; a method without a given time needs 500 s."""
    jobs = {}

    def run_job(link, job):
        jobs[link, job.method] = job
        seconds = dict(changed).get((link, job.method), SECONDS[link].get(job.method, 500))
        reached = seconds if seconds <= job.max_seconds else inf
        curve = [(8, 1.0, 3.0), (304, min(seconds, job.max_seconds), 2.0)]
        return text.Result(link, job.method, reached, curve, weights * (job.method == "auto"))

    monkeypatch.setattr(text, "run_job", run_job)
    monkeypatch.setattr(text, "limit_bandwidth", lambda *_: None)
    return list(part(0)), jobs


def failed(results):
    return [row.label for row in text.rows([results] * 3) if not row.holds]


@pytest.mark.filterwarnings("ignore:invalid value", "ignore:divide by zero")
@pytest.mark.parametrize(
    ("link", "method", "seconds", "failures"),
    [
        ("1gbit", LOCAL, 55, []),
        (text.ONE_MACHINE, "auto", 35, ["auto vs default"]),
        ("1gbit", "fp16", 34, [f"{LOCAL} vs best of all"]),
        ("1gbit", LOCAL, inf, [f"{LOCAL} vs best of all"]),
        ("100mbit", "DDP", 159, [f"{LOCAL} vs DDP"]),
        ("100mbit", "DDP", 157, ["auto vs DDP", f"{LOCAL} vs DDP"]),
        ("100mbit", "PowerSGD", 62, ["auto vs PowerSGD"]),
        ("100mbit", "auto", inf, ["auto vs DDP", "auto vs PowerSGD"]),
        ("100mbit", "post-local 32", 43, [f"{LOCAL} vs best hook"]),
        ("100mbit", CEILING, 27, [f"{LOCAL} vs {CEILING}"]),
        ("100mbit", LOCAL, inf, [f"{LOCAL} vs {name}" for name in ("DDP", "best hook", CEILING)]),
        ("10mbit", "fp16", 101, [f"{LOCAL} vs best hook"]),
    ],
)
def test_each_limit_fails_its_own_row(monkeypatch, link, method, seconds, failures):
    results, _ = runs(monkeypatch, {(link, method): seconds})
    assert failed(results) == [f"{link}: {name}" for name in failures]


@pytest.mark.slow
def test_the_short_part_runs_four_methods_to_the_loss_of_ddp(monkeypatch, tmp_path):
    results, jobs = runs(monkeypatch, {("100mbit", "auto"): 64.2}, part=text.run_short)
    assert [job.target for job in jobs.values()] == [inf, 2, 2, 2]
    assert {job.max_seconds for job in jobs.values()} == {inf}
    times = [row.median for row in text.rows([results]) if row.unit == "s"]
    assert times == [161, 64, 64.2, 40]
    assert failed(results) == ["100mbit: auto vs PowerSGD"]
    text.draw(results, tmp_path / "text.png")


def test_other_weights_on_one_machine_fail(monkeypatch):
    assert failed(runs(monkeypatch, weights=1)[0]) == ["one machine: weights differ"]


@pytest.mark.slow
def test_only_runs_that_cannot_be_the_best_stop_early(monkeypatch, tmp_path):
    results, jobs = runs(monkeypatch)
    limits = [jobs["100mbit", method].max_seconds for method in text.LINKS["100mbit"]]
    assert limits == [inf, 500, inf, 64, inf]
    assert {job.target for (_, name), job in jobs.items() if name not in ("default", CEILING)} == {
        2
    }
    text.draw(results, tmp_path / "text.png")
    assert (tmp_path / "text.png").read_bytes().startswith(b"\x89PNG")


def test_the_cost_in_steps_compares_equal_losses(monkeypatch):
    def final_loss(task, rung, workers, seed):
        return rung if isinstance(rung, float) else 192 / task.steps

    monkeypatch.setattr(step_costs, "final_loss", final_loss)
    found = step_costs.relative_steps(TASKS["cnn"], [0.5, 1.25, 2.0, 3.1, float("nan")], 2, 0)
    assert list(found) == [1, 1.25, 2, inf, inf]


ON_RANK_0 = """
import subprocess, sys
from mpiddl_extras.measuring.peers import text

def start_a_job(command, env):
    assert not {{"PMI_RANK", "PMIX_RANK", "OMPI_COMM_WORLD_RANK"}} & set(env)
    job = [{mpirun!r}, "-np", "3", sys.executable, "-c", "import mpiddl; print(mpiddl.size())"]
    sizes = subprocess.run(job, env=env | {allow}, capture_output=True, text=True, timeout=100)
    print("sizes", *sizes.stdout.replace("\\n", ""), sizes.stderr)
    return b"[[]]"

text.subprocess = type("Stub", (), {{"check_output": staticmethod(start_a_job)}})
text.unsupported_reason = text.draw = lambda *_: None
text.rows = lambda _: [text.summarize("a row", "x", [1])]
from mpiddl.bench import main
sys.exit(main(["peers", "--only", "text", "--json", {out!r}]))
"""


@pytest.mark.slow
@pytest.mark.skipif(mpirun() is None, reason="no mpirun")
def test_under_mpirun_rank_0_starts_jobs_of_their_own(tmp_path):
    allow = {
        "OMPI_ALLOW_RUN_AS_ROOT": "1",
        "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
        "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",
    }
    code = ON_RANK_0.format(mpirun=mpirun(), allow=allow, out=str(tmp_path / "text.json"))
    job = launch(2, ["-c", code])
    assert job.code == 0, job.all
    assert job.out.count("sizes 3 3 3") == 1, job.all
    assert "a row" in (tmp_path / "text.json").read_text()
    assert (tmp_path / "text.runs.json").read_text() == "[[]]"
