"""The `sweep` command, in one process without MPI."""

import csv
import errno
import json
import os
import shutil
from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from bench.cli import parse
from bench.compare.sweep import plots, sources, store
from bench.compare.sweep.migrate import upgrade
from bench.compare.sweep.sources import code_digest
from bench.output.schema import StoredRun, SweepRow
from mpiddl.errors import ConfigurationError
from mpiddl.optim.sgd import SGD
from mpiddl.recipes import recipes
from mpiddl.system.launcher import OperatingSystemError
from tests.bench.compare.sweep.sweeps import CASES, SMALL, read, sweep, unpack
from tests.launcher import launch
from tests.mpiddl.comm.test_ports import wait_for_both_ports

RUNS = 2 * 3  # two variants: two step sizes, and one more seed


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sweep")
    assert sweep(folder)[1] == RUNS
    return folder


@pytest.fixture
def folder(original, tmp_path):
    return shutil.copytree(original, tmp_path / "copy")


@pytest.mark.slow
def test_a_row_is_the_mean_of_the_librarys_runs_at_the_best_step_size(original):
    variant = mpiddl.Variant.parse("bsp / allreduce / identity / whole / sgd:1")
    options = {"sharding": "disjoint", "sort": True, "dtype": "float32"}
    problems = [mpiddl.problem("digits_mlp", 4, seed, **options) for seed in (0, 1)]
    curves = [mpiddl.simulate(mpiddl.Run(variant, one, 12))[0].curve for one in problems]
    row = read(original).rows[0]
    assert (row.step_size, row.edge, row.epochs) == (1, True, pytest.approx(12 * 4 * 16 / 1437))
    assert row.accuracy == np.mean([curve["accuracy"][-1] for curve in curves])
    assert row.curve.steps == [0, 2, 4, 6, 8, 10, 12]
    assert row.accuracy_std == np.std([curve["accuracy"][-1] for curve in curves], ddof=1)
    assert row.bytes == 12 * 2 * 3 * 2410 * 4
    assert 0 < row.bytes_to_target < row.bytes
    first = next(csv.DictReader((original / "sweep.csv").read_text().splitlines()))
    assert float(first["accuracy"]) == row.accuracy


@pytest.mark.slow
def test_an_interrupted_sweep_resumes_with_the_same_result(original, tmp_path):
    for saved in (1, 2):
        with pytest.raises(SystemExit, match="3"):
            sweep(tmp_path, "--time-limit", "1e-9")
        assert len([*tmp_path.glob("runs/*.json")]) == saved
    assert sweep(tmp_path) == (read(original), RUNS - 2)


@pytest.mark.slow
def test_groups_reuse_no_ungrouped_run_and_their_costs_get_a_notice(folder, capsys):
    grouped = ["--problem", "digits_mlp", "--variant", "bsp / allreduce:group=2"]
    assert sweep(folder, cases=grouped)[1] == RUNS // 2
    assert "hosts of 2 ranks" in capsys.readouterr().out


@pytest.mark.slow
def test_groups_save_time_on_the_hosts_that_all_rows_share(tmp_path):
    cases = ["--problem", "digits_mlp", "--network", "0,1e-4"]
    for architecture in "allreduce:auto", "allreduce:auto,group=2":
        cases += ["--variant", f"bsp / {architecture} / int8"]
    sweep(tmp_path, cases=cases)

    summary = read(tmp_path)
    ungrouped, grouped = summary.rows
    assert grouped.curve.seconds[-1] < 0.6 * ungrouped.curve.seconds[-1]
    assert summary.network.ranks_per_host == 2


@pytest.mark.slow
def test_damaged_runs_are_repeated(original, folder, capsys):
    truncated, foreign, replaced, intact, *_ = folder.glob("runs/*.json")
    truncated.write_text(truncated.read_text()[:-20])
    foreign.write_text("[]")
    replaced.write_text(intact.read_text())
    assert sweep(folder) == (read(original), 3)
    assert ", ".join(sorted([truncated.name, foreign.name])) in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "new"),
    [
        ("--target 0.3", 0),
        ("--seeds 3", 2),
        ("--grid 0.001,0.01,1", 2),
        ("--batch 15", RUNS),
        ("--epochs 0.2", RUNS),
        ("--sharding iid", RUNS),
        ("--sharding dirichlet:0.5", RUNS),
        ("--snapshots 1", RUNS),
        ("--network 1gbe", RUNS),
        ("--stragglers lognormal:1e-3,sigma=1", RUNS),
    ],
)
def test_only_runs_with_equal_settings_are_reused(folder, change, new):
    assert sweep(folder, *change.split())[1] == new


@pytest.mark.slow
def test_a_diverged_row_has_no_numbers(tmp_path, capsys):
    summary, _ = sweep(tmp_path, "--grid", "1e30", cases=["--problem", "digits", *CASES[2:4]])
    (row,) = summary.rows
    assert (row.diverged, row.accuracy, row.seconds_to_target) == (True, None, None)
    assert "diverged" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--problem", "diabetes"], "diabetes has none"),
        (["--problem", "digit"], "unknown problem"),
        (["--scales", "1,3"], "none has one"),
        (["--target", "0"], "above 0"),
        (["--target", "80"], "an accuracy of at most 1"),
        (["--workers", "2000"], "only 1437 samples"),
        (["--stragglers", "slow:1e-3,worker=4"], "from 0 to 3"),
        (["--workers", "3", "--variant", "bsp / gossip:hypercube / identity / whole"], "hypercube"),
    ],
)
def test_bad_input_is_refused_before_any_run(tmp_path, arguments, message):
    with pytest.raises(ConfigurationError, match=message):
        sweep(tmp_path, *arguments)
    assert not [*tmp_path.iterdir()]


KILLED_AT_SECOND_SAVE = """
import os, signal, sys
from mpiddl.bench import main

def replace(source, target, replace=os.replace, saved=[]):
    if str(target).endswith(".json"):
        if saved:
            os.kill(os.getpid(), signal.SIGKILL)
        saved.append(target)
    replace(source, target)

os.replace = replace
main(sys.argv[1:])
"""


@pytest.mark.slow
def test_a_sweep_that_is_killed_twice_resumes_on_other_ranks(original, tmp_path):
    arguments = ["sweep", *SMALL, *CASES, "--out", str(tmp_path)]
    for ranks in (2, 1):
        assert launch(ranks, ["-c", KILLED_AT_SECOND_SAVE, *arguments]).code != 0

    job = launch(3, ["-m", "mpiddl.bench", *arguments])
    assert job.code == 0, job.all
    assert "step sizes, 3 of 4 runs reused" in job.all  # rank 1 saved its run itself
    assert "further seeds, 0 of 2 runs reused" in job.all
    assert read(tmp_path).rows == read(original).rows
    for suffix in ("png", "pdf"):
        assert len([*tmp_path.glob(f"*.{suffix}")]) == 6 * plots.can_draw()


@pytest.fixture(params=["0.2.0/sweep", "sweeps/0.8.0", "sweeps/0.9.0"])
def released(request, tmp_path):
    return unpack(request.param, tmp_path)


@pytest.mark.slow
def test_released_runs_with_other_simulated_times_are_repeated_and_kept(original, released):
    before = {path: path.read_bytes() for path in released.glob("runs/*")}
    record, simulations = sweep(released)
    assert simulations == 1 + 3  # a check of bsp, and the runs of asp
    assert record.rows[1] == read(original).rows[1]
    assert {path: path.read_bytes() for path in before} == before


@pytest.mark.slow
def test_released_runs_are_reused(original, released, monkeypatch):
    # They were simulated with these ports.
    monkeypatch.setattr("mpiddl.comm.fabric.Fabric._queue_at_senders", wait_for_both_ports)
    before = {path: path.read_bytes() for path in released.glob("runs/*")}
    record, simulations = sweep(released)
    assert simulations == len(record.rows)  # one check for each
    assert [row.bytes for row in record.rows] == [row.bytes for row in read(original).rows]
    assert sweep(released, "--seeds", "3")[1] == 2
    assert {path: path.read_bytes() for path in before} == before


@pytest.mark.slow
@pytest.mark.parametrize("released", ["sweeps/0.9.0"], indirect=True)
def test_a_released_row_is_repeated_if_its_oldest_run_differs(original, released, monkeypatch):
    monkeypatch.setattr("mpiddl.comm.fabric.Fabric._queue_at_senders", wait_for_both_ports)
    stored = read(released).rows[1]
    path = next(path for path in released.glob("runs/*") if "asp /" in path.read_text())
    run = json.loads(path.read_text())
    run["curve"]["loss"][-1] *= 1.001
    path.write_text(json.dumps(run))
    os.utime(path, (0, 0))

    record, simulations = sweep(released)
    assert simulations == 1 + 3
    assert record.rows[1].loss == pytest.approx(stored.loss, rel=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize("released", ["sweeps/0.9.0"], indirect=True)
def test_the_warning_names_a_changed_simulator(released, capsys):
    sweep(released)
    assert "may have changed the simulator's times" in capsys.readouterr().err


@pytest.mark.slow
def test_one_run_of_each_row_is_repeated_after_the_library_changed(folder, tmp_path, monkeypatch):
    before = read(folder)
    edited = tmp_path / "topk.py"
    edited.write_text("# another algorithm")
    files = sources._source_files

    def with_edited_file(name):
        return [edited if file.match("compression/topk.py") else file for file in files(name)]

    with monkeypatch.context() as patch:
        patch.setattr(sources, "_source_files", with_edited_file)
        assert sweep(folder) == (before, len(before.rows))
        assert sweep(folder)[1] == 0
    assert sweep(folder)[1] == 0


@pytest.mark.slow
@pytest.mark.parametrize("edited", ["plugin", "my_nets/blocks", "my_steps", "unrelated"])
def test_the_code_includes_whatever_a_plugin_imports(tmp_path, monkeypatch, edited):
    (tmp_path / "my_nets").mkdir()
    (tmp_path / "plugin.py").write_text("from my_nets import blocks\nimport not_installed\n")
    (tmp_path / "my_nets/blocks.py").write_text("def late():\n    import my_steps\n")
    (tmp_path / "my_steps.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)

    before = code_digest([tmp_path / "plugin.py"])
    with (tmp_path / f"{edited}.py").open("a") as file:
        file.write("WIDTH = 2\n")
    assert (code_digest([tmp_path / "plugin.py"]) == before) == (edited == "unrelated")


@pytest.mark.slow
def test_a_recipe_has_its_name_and_is_tuned_on_request(tmp_path, capsys):
    cases = ["--problem", "digits", "--variant", "slowmo:period=2", "--seeds", "1"]
    (untuned,) = sweep(tmp_path, cases=cases)[0].rows
    assert (untuned.name, untuned.step_size) == ("slowmo:period=2", None)
    assert "--scales 0.3,1,3 tunes it" in capsys.readouterr().out

    (tuned,) = sweep(tmp_path, "--scales", "1,3", cases=cases)[0].rows
    assert [trial.step_size for trial in tuned.trials] == [0.1, 0.3]
    assert tuned.loss < tuned.trials[0].loss == untuned.loss
    assert tuned.variant == str(recipes["slowmo"](rate=0.3, period=2))


@pytest.mark.parametrize(
    ("typed", "doubled"),
    [
        ("lars:0.01@warmup:20", "lars:0.02@warmup:20"),
        ("signum:lr=0.001", "momentum:1>signs:0.002"),
        ("recipe:qsgd", "sgd:0.2"),
        ("local:4/ps/momentum:0.1@sqrt,weight_decay=0.5", "momentum:0.2@sqrt,weight_decay=0.5"),
        ("local:4/sgd:0.1>sgd:0.1", "sgd:0.2>sgd:0.1"),
        ("local:4/sgd:1>adam:lr=0.1", "sgd:1>adam:0.2"),
        ("local:4/sgd:1>sgd:1.5", "sgd:1>sgd:3.0"),
    ],
)
def test_a_scale_changes_only_the_step_size(typed, doubled):
    (spec,) = parse(["sweep", "--variant", typed]).variant_specs
    (step_size,) = spec.scaled_step_sizes([2])
    assert str(spec.variant(step_size)) == f"{spec.text.rpartition(' / ')[0]} / {doubled}"


@pytest.mark.slow
@pytest.mark.parametrize(("target", "is_noted"), [("0.01", True), ("0.5", False)])
def test_a_target_that_needs_no_training_is_noted(folder, capsys, target, is_noted):
    sweep(folder, "--target", target)
    assert ("untrained model meets the target" in capsys.readouterr().out) == is_noted


def test_a_band_is_one_standard_deviation_wide(original):
    axes = pytest.importorskip("matplotlib.figure").Figure().subplots()
    row = read(original).rows[0]
    plots._curves("steps", 4, axes, "", [row], {"bsp": {"color": "C0"}})
    steps, percent = axes.collections[0].get_paths()[0].vertices.T
    band = [row.accuracy - row.accuracy_std, row.accuracy + row.accuracy_std]
    assert np.unique(percent[steps == 12]) / 100 == pytest.approx(band)


def test_error_bars_stay_between_0_and_100_percent():
    figures = pytest.importorskip("matplotlib.figure")
    rows = [
        SweepRow("digits", "iid", "bsp", n, "", 1, score=accuracy, score_std=0.5)
        for n, accuracy in ((2, 0.25), (4, 0.75), (8, None))
    ]
    axes = figures.Figure().subplots()
    plots._final_score(axes, "", rows, {"bsp": {}})
    first, second, _ = axes.collections[0].get_segments()
    assert [list(first[:, 1]), list(second[:, 1])] == [[0, 75], [25, 100]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("factor", "first_step", "is_edit", "repeated"),
    [(1 + 2e-7, 0, False, 0), (1.01, 0, False, RUNS), (1.01, 10, True, RUNS)],
    ids=["rounding", "a setting outside the code", "an edit that acts late"],
)
def test_runs_of_a_changed_algorithm_are_dropped(
    folder, monkeypatch, capsys, factor, first_step, is_edit, repeated
):
    monkeypatch.setattr(SGD, "rate_at", lambda sgd, t: sgd.rate * factor ** (t >= first_step))
    if is_edit:
        monkeypatch.setattr(store, "code_digest", lambda _: "edited")

    assert sweep(folder)[1] == repeated
    assert ("gave another result" in capsys.readouterr().err) == bool(repeated)
    assert sweep(folder)[1] == 0
    assert not capsys.readouterr().err


@pytest.mark.slow
def test_the_tasks_of_a_job_array_are_merged(folder, capsys):
    (first, _), (second, _) = read(folder).rows, sweep(folder, "--workers", "2")[0].rows
    assert f"leave out {RUNS} saved runs" in capsys.readouterr().out

    merged, simulations = sweep(folder, "--workers", "2,4")
    assert ([row.curve for row in merged.rows[:2]], simulations) == ([second.curve, first.curve], 0)
    assert "leave out" not in capsys.readouterr().out


def test_a_full_disk_is_an_error_of_the_system(tmp_path, monkeypatch):
    def no_space(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", no_space)
    with pytest.raises(OperatingSystemError, match="No space left"):
        sweep(tmp_path)


@pytest.mark.slow
def test_a_long_title_stays_inside_the_figure(original):
    matplotlib = pytest.importorskip("matplotlib")
    summary = read(original)
    summary = replace(summary, rows=[replace(summary.rows[0], problem="my_long_name_" * 5)])
    with matplotlib.rc_context(plots.MATPLOTLIB_SETTINGS):
        figure = plots._figure(summary, [plots._final_score] * 2)
        figure.draw_without_rendering()
    left, right = (axes.title.get_window_extent() for axes in figure.axes)
    assert 0 < left.x0 < left.x1 < right.x0 < right.x1 < figure.bbox.x1


@pytest.mark.parametrize(("last_hash", "versions"), [("a", 1), ("changed", 3)])
def test_released_runs_on_changed_data_count_as_other_versions(last_hash, versions):
    runs = [
        StoredRun({"code": "0.9", "seed": seed, "contents": contents}, {}, False, 0, 0)
        for seed, contents in (("0", "a"), ("1", "b"), ("0", last_hash))
    ]
    assert len({run.settings["code"] for run in upgrade(runs)}) == versions


@pytest.mark.slow
def test_every_step_size_is_listed_with_its_first_seeds_score(folder, capsys):
    rows = sweep(folder)[0].rows
    lines = [line.split() for line in capsys.readouterr().out.splitlines()]
    listed = csv.DictReader((folder / "step-sizes.csv").read_text().splitlines())
    scores = {(line["name"], float(line["step_size"])): float(line["score"]) for line in listed}
    assert scores == {(row.name, one.step_size): one.score for row in rows for one in row.trials}
    for row in rows:
        small, large = (f"{100 * scores[row.name, step_size]:.1f}" for step_size in (0.01, 1))
        assert [row.name, "4", small, f"{large}*"] in lines


def test_the_training_loss_is_drawn_with_its_spread(original):
    axes = pytest.importorskip("matplotlib.figure").Figure().subplots()
    row = read(original).rows[0]
    plots._losses(4, axes, "", [row], {"bsp": {"color": "C0"}})
    assert axes.lines[0].get_xydata()[-1].tolist() == [12, row.loss]
    steps, band = axes.collections[0].get_paths()[0].vertices.T
    assert np.ptp(band[steps == 12]) == pytest.approx(2 * row.curve.loss_std[-1])
