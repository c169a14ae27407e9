"""No command writes or deletes through a symbolic link in its folder."""

import shutil

import numpy as np
import pytest

from bench.cli import parse
from bench.compare.sweep import command
from bench.harness.root import single_process
from bench.inputs.dataset import Dataset
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.log_file import LogFile
from tests.launcher import launch_commands
from tests.symlinks import linked_copy
from theory.__main__ import main as theory

pytestmark = pytest.mark.slow


def test_results_among_links(tmp_path):
    original = tmp_path / "original"
    (original / "replays").mkdir(parents=True)
    for name in ("replays/a.json", "table.json", "cells.json", "report.html", "a.json", "a.npz"):
        (original / name).write_text("mine")
    with linked_copy(original, tmp_path / "fork", files_only=False) as fork:
        run = "--quick --steps 4 --seeds 2 --problem digits_mlp --variant bsp --out".split()
        trace = "trace bsp --rounds 2 --json".split()
        jobs = launch_commands(1, [[*run, str(fork)], [*trace, str(fork / "a.json")]])
        Dataset("a", np.eye(2), np.arange(2.0), "logistic").save(fork / "a.npz")
    assert [job.code for job in jobs] == [0, 0], [job.all for job in jobs]
    assert not [path for path in fork.iterdir() if path.is_symlink()]


def test_a_sweep_among_links(tmp_path, monkeypatch):
    figure = pytest.importorskip("matplotlib.figure").Figure
    monkeypatch.setattr("bench.compare.sweep.plots._figure", lambda *_: figure((1, 1)))

    def sweep(folder, grid):
        small = "--workers 2 --sharding iid --epochs 0.1 --seeds 1 --problem digits_mlp"
        options = [*small.split(), "--variant", "bsp", "--grid", grid, "--out", str(folder)]
        with single_process():
            command.sweep(parse(["sweep", *options]))

    original = tmp_path / "original"
    sweep(original, "0.1")
    with linked_copy(original, tmp_path / "a", files_only=True) as fork:
        sweep(fork, "0.1,1")
    assert (len([*fork.glob("runs/*")]), (fork / "time.png").is_symlink()) == (2, False)
    with linked_copy(original, tmp_path / "b", files_only=False) as fork:
        with pytest.raises(ConfigurationError, match="runs is a symbolic link.* with a copy"):
            sweep(fork, "0.1,1")
        (fork / "runs").unlink()
        shutil.copytree(original / "runs", fork / "runs")
        sweep(fork, "0.1,1")


def test_logs_plots_and_reports_among_links(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("theory.verify.command._run_in_parallel", lambda _: [("gd-convex", [])])
    original = tmp_path / "original"
    original.mkdir()
    for name in ("plot.png", "report.json.tmp"):
        (original / name).write_text("mine")
    curve = tmp_path / "curve.csv"
    curve.write_text("step,loss\n" + "".join(f"{t},{1 / (t + 1)}\n" for t in range(50)))
    with linked_copy(original, tmp_path / "fork", files_only=False) as fork:
        with pytest.raises(ConfigurationError, match="is not a training log"):
            LogFile(fork / "plot.png")
        assert theory(["verify", "gd-convex", "--quick", "--json", str(fork / "report.json")]) == 0
        pytest.importorskip("matplotlib")
        assert theory(["check", str(curve), "--baseline", str(curve), "--plot", f"{fork}/plot.png"])
    assert "it is a symbolic link" in capsys.readouterr().err


def test_a_log_that_the_user_names_may_be_a_link(tmp_path):
    link = tmp_path / "latest.csv"
    link.symlink_to(tmp_path / "run.csv")
    LogFile(link).close()
    assert link.is_symlink()
    assert (tmp_path / "run.csv").read_text().startswith("step,")
