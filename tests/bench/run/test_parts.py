"""`--only` runs one table of the default run, and rows are logged as they finish."""

import subprocess
import sys
from io import StringIO

import pytest
from rich.console import Console

from bench import cli
from bench.output.console import Progress
from bench.run.questions import NAMES
from tests.launcher import HANG, environment, launch

FILES = {part: f"{part}.json" for part in NAMES} | {"curves": "table.json"}


def test_the_whole_job_starts_with_the_curves_and_named_parts_with_the_rates():
    assert cli.parse([]).run_parts == ("curves", "rates", "laws", "fastest", "schedules")
    options = cli.parse("--only schedules,curves --only rates,curves".split())
    assert options.run_parts == ("rates", "curves", "schedules")
    assert cli.parse("--variant bsp".split()).run_parts == ("curves",)


def test_the_bounds_run_only_if_they_are_named():
    for arguments in [], ["--verbose"], ["--problem", "breast_cancer"], ["--full"]:
        assert "bounds" not in cli.parse(arguments).run_parts
    assert cli.parse(["--only", "bounds,laws"]).run_parts == ("laws", "bounds")


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("rate", "did you mean 'rates'"),
        ("rates,laws --variant bsp", "--variant has no effect on rates, laws"),
        ("rates --steps 64", "--steps has no effect on rates"),
        ("rates --variant bsp --grid 0.1", "--grid has no effect on rates"),
        ("rates --variant bsp --claims all", "leave out --claims"),
        ("rates --variant bsp --seeds 7", "use --seed"),
        ("fastest --network 1,1", "--network has no effect on fastest"),
        ("schedules --compute 0", "--compute has no effect on schedules"),
        ("fastest --problem iso --problem het", "one problem"),
        ("curves --full", "leave out --full"),
    ],
)
def test_an_option_without_effect_is_refused(capsys, options, cause):
    with pytest.raises(SystemExit):
        cli.parse(["--only", *options.split()])
    assert cause in capsys.readouterr().err


@pytest.mark.parametrize("is_logged", [True, False])
def test_a_stage_between_rows_stays_out_of_a_log(is_logged):
    console = Console(file=StringIO(), force_terminal=False)
    progress = Progress(console)
    progress.prints_lines = False
    progress.is_logged = is_logged
    progress.stage("checking rows", 2)
    progress.clear()
    assert bool(console.file.getvalue()) == is_logged


def filled(folder):
    return [part for part, name in FILES.items() if (folder / name).exists()]


@pytest.mark.slow
def test_a_simulated_part_needs_no_launcher_and_removes_no_other_part(tmp_path):
    command = [sys.executable, "-m", "mpiddl.bench", "--quick", "--only", "schedules"]
    printed = subprocess.check_output(
        [*command, "--out", str(tmp_path)], env=environment(), text=True, timeout=HANG
    )
    assert "21 step times: 21 hold" in printed
    assert "rows" not in printed
    assert filled(tmp_path) == ["schedules"]

    report = (tmp_path / "report.html").read_text("utf-8")
    assert "MG-WFBP" in report
    assert "0 variants" not in report

    job = launch(2, ["-m", "mpiddl.bench", "--only", "rates", "--out", str(tmp_path)])
    assert (job.code, job.err.count("has results of schedules,")) == (2, 1)
    assert filled(tmp_path) == ["schedules"]


@pytest.mark.slow
def test_the_laws_are_printed_and_drawn_without_their_rows(tmp_path):
    job = launch(2, ["-m", "mpiddl.bench", "--quick", "--only", "laws", "--out", str(tmp_path)])
    assert job.code == 0, job.all
    assert "drift vs local steps" in job.out
    assert filled(tmp_path) == ["laws"]
    assert "breast_cancer: laws" in (tmp_path / "report.html").read_text("utf-8")
