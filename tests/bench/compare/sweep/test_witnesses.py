"""A sweep with a plugin repeats whole runs before it reuses any."""

from contextlib import suppress

import pytest

from mpiddl.optim.sgd import SGD
from tests.bench.compare.sweep.sweeps import CASES, SMALL, read, sweep
from tests.launcher import launch_commands

pytestmark = pytest.mark.slow

BSP = CASES[:4]
RUNS = 5  # three step sizes, and two more seeds
OPTIONS = "--grid 0.01,0.1,1 --seeds 3".split()


@pytest.fixture
def plugin(tmp_path):
    (tmp_path / "mine.py").touch()
    return ["--plugin", str(tmp_path / "mine.py")]


@pytest.fixture
def sweep_with(tmp_path, plugin, monkeypatch):
    """Sweep with a setting that no source file holds, and that acts from the sixth step."""

    def run(factor, *arguments, folder="out"):
        monkeypatch.setattr(SGD, "rate_at", lambda sgd, t: sgd.rate * factor ** (t >= 5))
        return sweep(tmp_path / folder, *OPTIONS, *plugin, *arguments, cases=BSP)

    return run


def test_runs_are_reused_only_under_their_own_setting(sweep_with, tmp_path, capsys):
    first, _ = sweep_with(1)
    files = sorted(tmp_path.glob("out/runs/*"))
    for _ in range(2):
        again, simulations = sweep_with(1)
        assert (again, sorted(tmp_path.glob("out/runs/*"))) == (first, files)
        assert 1 <= simulations <= 2
    assert not capsys.readouterr().err

    assert sweep_with(0.5) == sweep_with(0.5, folder="fresh")
    assert "gave another result" in capsys.readouterr().err

    restored, simulations = sweep_with(1)
    assert (restored, simulations < RUNS) == (first, True)


@pytest.mark.parametrize("earlier_factor", [1, 0.5])
def test_calls_with_a_time_limit_finish_and_mix_no_settings(sweep_with, tmp_path, earlier_factor):
    sweep_with(earlier_factor, "--seeds=2")
    for _ in range(RUNS):
        with suppress(SystemExit):
            summary, _ = sweep_with(1, "--time-limit=1e-9")
            break
    assert summary == sweep_with(1, folder="fresh")[0]


def test_the_tasks_of_a_job_array_are_merged(sweep_with):
    for workers in "2", "4":
        sweep_with(1, "--workers", workers)
    merged, simulations = sweep_with(1, "--workers=2,4")
    assert merged == sweep_with(1, "--workers=2,4", folder="fresh")[0]
    assert simulations <= 2 * 2


def test_all_ranks_continue_the_same_lineage(tmp_path, plugin):
    command = ["sweep", *SMALL, *BSP, *OPTIONS, *plugin, "--out", str(tmp_path)]
    prelude = (
        "from bench.compare.sweep import plots; plots.can_draw = lambda: False\n"
        "from bench.inputs import plugins; plugins.load = lambda *_: None\n"
    )
    jobs = launch_commands(2, [[*command, "--seeds=1"], command], prelude)
    assert [job.code for job in jobs] == [0, 0], [job.all for job in jobs]
    assert len([*tmp_path.glob("runs/*")]) == RUNS
    assert read(tmp_path).seeds == [0, 1, 2]
