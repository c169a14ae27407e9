"""The default run as users type it: verdicts, exit codes, own data and code, interruption."""

import json
import re
import signal
import subprocess
import sys

import numpy as np
import pytest

from bench.harness.families import DESCRIPTIONS, MEANING_OF_HOLDS
from bench.run.report import write_report
from tests.launcher import HANG, ROOT, environment, launch, launch_commands, mpirun

pytestmark = pytest.mark.skipif(mpirun() is None, reason="no mpirun beside Python nor on PATH")
QUICK = ("-m", "mpiddl.bench", "--quick")
CANCER = ("--problem", "breast_cancer")
BUGS = """
from mpiddl.architecture import easgd, stale_gossip

def pushed_away(self, right=easgd.ElasticClient.pull):
    before = self.x.copy()
    right(self)
    self.x[...] = 2 * before - self.x

def own_model(self, *arguments, right=stale_gossip.StaleGossipExchange._take):
    right(self, *arguments)
    return self.state.decompressed()

easgd.ElasticClient.pull, stale_gossip.StaleGossipExchange._take = pushed_away, own_model
"""
MODES = [(), ("--full", "--grid", "0.3")]
PLUGIN = """
from dataclasses import dataclass
from mpiddl.compression import BaseCompressor, Contractive, compressors
from mpiddl.compression.wire import WireFormat

@compressors.register("single")
@dataclass(frozen=True)
class Single(BaseCompressor):
    factor: float = 1.0

    def wire_format(self, b, dtype):
        return WireFormat(values=("float32", b))

    def error_bound(self, b):
        return Contractive(0.99)

    def encode(self, v, payload, key):
        payload.view("float32")[...] = self.factor * v
        return 4 * v.size

    def decode(self, payload, out, key):
        out[...] = payload.view("float32")

@compressors.register("checked")
class Checked(Single):
    def reference(self, v, key):
        return v.astype("float32")
"""


def variants(*names):
    return [part for name in names for part in ("--variant", name)]


def rows_of(folder):
    return json.loads((folder / "table.json").read_text("utf-8"))


def started(folder, *options):
    command = [mpirun(), "-np", "2", sys.executable, *QUICK, *options]
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.Popen(command, cwd=folder, env=environment(), text=True, **streams)


def test_a_quick_bench_holds_and_writes_its_report(tmp_path):
    job = launch(3, [*QUICK, *CANCER, *variants("bsp", "asp"), "--out", str(tmp_path)])
    assert job.code == 0, job.all
    assert [row["verdict"] for row in rows_of(tmp_path)] == ["HOLDS", "HOLDS"]
    first, second, *lines = (line for line in job.out.splitlines() if not line.startswith("  ["))
    assert first == "Training 2 SGD variants on breast_cancer (logistic regression)."
    assert second == MEANING_OF_HOLDS
    at = next(number for number, line in enumerate(lines) if line.startswith("asp "))
    assert lines[at - 1].startswith("-- Stale gradients")
    assert lines[at].split()[:3] == ["asp", "1", "0.3"]
    error, limit = re.search(r"([\d.]+)%/([\d.]+)%", lines[at]).groups()
    assert max(float(error), 5) <= float(limit)
    assert lines[at + 1].startswith(f"  ASP: asp / ps:servers=2 ({DESCRIPTIONS['asp']}) ")
    assert lines[at + 1].endswith(f" see {rows_of(tmp_path)[1]['theorem']}")
    assert "minimum 0.1004\n" in job.out
    assert job.out.count("\n  [") == 2  # before the table, and before the summary
    assert "\n  [" not in job.out[job.out.index("\nbsp ") : job.out.index("\nasp ")]

    # Only the evidence that occurs is explained, once.
    explained = [line.split()[0] for line in lines if "independent NumPy version" in line]
    assert explained == ["theory:"]

    page = (tmp_path / "report.html").read_text("utf-8")
    for text in (
        "against simulated bytes",
        "MPI bytes",
        "against steps",
        "2 variants on breast_cancer",
        "curves at step size 0.3;",
    ):
        assert text in page
    assert page.index(MEANING_OF_HOLDS) < page.index("Stale gradients") < page.index("no worker w")
    assert "step sizes tuned" not in page
    assert "ASP</a><small>asp / ps:servers=2</small></th>" in page


@pytest.mark.slow
def test_own_data_gets_every_check_and_can_be_replayed(tmp_path):
    samples = np.random.default_rng(0).standard_normal((80, 3))
    data, out = tmp_path / "[red]<b>.csv", tmp_path / "out"
    lines = (f"{'yes' if a + c > 0 else 'no'},{a},{b}\n" for a, b, c in samples)
    data.write_text("ill,a,b\n" + "".join(lines))
    chosen = variants("local-4", "easgd-4", "stale-gossip-3", "ssp-3", "asp")
    options = ["--problem", str(data), "--label", "ill", "--features", "raw"]
    job = launch(6, [*QUICK, *options, *chosen, "--out", str(out)])
    assert job.code == 0, job.all
    local, *_, ssp, asp = rows = rows_of(out)
    assert [row["verdict"] for row in rows] == ["HOLDS"] * 5
    assert all(row["reference_error"] < 1e-8 and row["gap_high"] < 1.1 * row["gap"] for row in rows)
    assert (local["theorem"], local["rate_predicted"]) == ("local-sgd-nonconvex", -0.5)
    assert local["predicted_gap"] == pytest.approx(local["gap"], rel=0.15)
    assert 0 < local["bound_ratio"] < 1
    assert asp["predicted_gap_over_bsp"] == pytest.approx(asp["gap_over_bsp"], rel=0.15)
    assert {(row["evidence"], row["step_size"]) for row in rows} == {("theory", asp["step_size"])}
    assert asp["simulated_seconds"] < ssp["simulated_seconds"]
    assert data.name in job.out
    assert max(map(len, job.out.splitlines()[:-1])) <= 100
    page = (out / "report.html").read_text("utf-8")
    assert data.name not in page
    assert page.index("against steps") < page.index("<table") < page.index("with tolerance")
    data.unlink()
    replay = launch(1, ["-m", "mpiddl.bench", "replay", str(out)])
    assert (replay.code, replay.out.count(" yes ")) == (0, 3), replay.all
    for text in job.out, page, replay.out:
        assert "80 rows and 2 features, used raw. The label is column 1" in " ".join(text.split())


@pytest.fixture(scope="module")
def runs_with_bugs(tmp_path_factory):
    """The output and the result folder of each mode, from one MPI job."""
    chosen = ["--quick", *CANCER, *variants("easgd-4", "stale-gossip-3", "asp"), "--claims", "none"]
    folders = {mode: tmp_path_factory.mktemp("bugs") for mode in MODES}
    commands = [[*chosen, *mode, "--out", str(folders[mode])] for mode in MODES]
    jobs = launch_commands(4, commands, prelude=BUGS)
    return {mode: (job, folders[mode]) for mode, job in zip(MODES, jobs, strict=True)}


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_a_flipped_sign_and_ignored_neighbours_fail_their_rows(runs_with_bugs, mode):
    job, folder = runs_with_bugs[mode]
    assert job.code == 1, job.all
    assert [row["verdict"] for row in rows_of(folder)] == ["FAILS", "FAILS", "HOLDS"]
    assert job.out.count("FAILS") == 2, job.all


@pytest.mark.slow
def test_plugins_hold_only_with_a_reference_and_a_true_guarantee(tmp_path):
    expected = {
        "ef+checked / whole": "HOLDS",
        "ef+checked:0.999 / whole": "FAILS",
        "ef+single / whole": "UNDECIDED",
        "ef+single:0.5 / whole": "FAILS",
        "my_random_k:8 / whole": "HOLDS",
        "identity / whole / lars:0.1": "UNDECIDED",
    }
    (tmp_path / "mine.py").write_text(PLUGIN)
    files = tmp_path / "mine.py", ROOT / "mpiddl" / "examples" / "my_compressor.py"
    chosen = variants(*(f"bsp / allreduce / {text}" for text in expected))
    plugins = (f"--plugin={file}" for file in files)
    job = launch(2, [*QUICK, *CANCER, *chosen, *plugins, "--out", str(tmp_path)])
    assert job.code == 1, job.all
    assert [row["verdict"] for row in rows_of(tmp_path)] == [*expected.values()], job.all


@pytest.mark.slow
@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_run_keeps_its_rows_in_a_new_folder(tmp_path, stop):
    endless = variants(*(f"bsp / allreduce / qsgd:{levels} / whole" for levels in range(4, 500)))
    with started(tmp_path, *CANCER, "--variant", "bsp", *endless) as job:
        assert any(line.startswith("bsp ") and "HOLDS" in line for line in job.stdout)
        job.send_signal(stop)
        job.communicate(timeout=HANG)
    (folder,) = (tmp_path / "out").iterdir()
    assert rows_of(folder)[0]["verdict"] == "HOLDS"
    assert len(rows_of(folder)) < 400  # the log had the row long before the last one
    assert "HOLDS: bsp" in (folder / "report.html").read_text("utf-8")
    assert "did not finish" in write_report(folder).read_text("utf-8")


@pytest.mark.slow
def test_an_interrupted_full_run_keeps_its_finished_rows(tmp_path):
    problems = (*CANCER, "--problem", "hamlet_lstm", "--problem", "hamlet_decoder")
    with started(tmp_path, "--full", *problems, "--variant", "bsp", "--steps", "64") as job:
        assert any("HOLDS:" in line for line in job.stdout)
        job.send_signal(signal.SIGINT)
        job.communicate(timeout=HANG)
    (folder,) = (tmp_path / "out").iterdir()
    assert rows_of(folder)[0]["problem"] == "breast_cancer"
    assert "HOLDS: bsp" in (folder / "report.html").read_text("utf-8")
    assert "did not finish" in write_report(folder).read_text("utf-8")


@pytest.mark.slow
def test_an_unwritable_default_folder_gives_a_notice(tmp_path):
    (tmp_path / "out").write_text("a file")
    with started(tmp_path, "--problem", "iso", "--variant", "bsp") as job:
        out = job.communicate(timeout=HANG)[0]
    assert job.returncode == 0, out
    assert "notice: out/ cannot be written" in out


@pytest.mark.slow
def test_a_malformed_file_gets_one_error_with_its_line(tmp_path):
    (tmp_path / "bad.libsvm").write_text("+1 1:0.5\n-1 1:0.7\n+1 1:oops\n")
    job = launch(3, [*QUICK, "--problem", str(tmp_path / "bad.libsvm")])
    assert job.code == 2, job.all
    assert job.err.count("bad.libsvm, line 3") == 1, job.all
