"""A user's Matplotlib settings change no picture that a command saves."""

import re

import matplotlib
import numpy as np
import pytest

from bench.run.report import write_report
from tests.launcher import launch_commands
from tests.released.samples import unpack
from theory.__main__ import main as theory_command

pytestmark = pytest.mark.slow
USERS = {"text.usetex": True, "axes.formatter.use_mathtext": True, "lines.marker": "x"}


def test_the_report_and_its_pictures(tmp_path):
    folder = unpack("0.18.0/results", tmp_path)

    def pictures():
        write_report(folder, with_slides=True)
        return {path.name: path.read_bytes() for path in folder.glob("*.svg")}

    plain = pictures()
    with matplotlib.rc_context(USERS):
        assert pictures() == plain
    assert plain
    assert "mathdefault" not in (folder / "report.html").read_text("utf-8")


def test_the_plot_of_a_checked_log(tmp_path):
    log, plot = tmp_path / "log.csv", tmp_path / "plot.png"
    steps = np.arange(1, 200)
    np.savetxt(log, np.c_[steps, 1 / steps], delimiter=",", header="step,loss", comments="")

    def picture():
        plot.unlink(missing_ok=True)
        theory_command(["check", str(log), "--baseline", str(log), "--plot", str(plot)])
        return plot.read_bytes()

    plain = picture()
    with matplotlib.rc_context(USERS):
        assert picture() == plain


def test_the_figures_of_a_comparison_of_rules(tmp_path):
    command = "rule --against sgd --workers 2 --sweep lr=0.3 --steps 8 --runs 4 --out".split()
    prelude = f"import matplotlib; matplotlib.rcParams.update({USERS})"
    (plain,) = launch_commands(1, [[*command, str(tmp_path / "plain")]])
    (styled,) = launch_commands(1, [[*command, str(tmp_path / "styled")]], prelude)
    assert (plain.code, styled.code) == (0, 0), styled.all

    pages = (path.read_text("utf-8") for path in tmp_path.glob("*/report.html"))
    first, second = (re.findall(r"base64,([^\"]+)", page) for page in pages)
    assert first == second != []
