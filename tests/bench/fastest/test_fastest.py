"""The table of speed-ups: its runs, winners, formulas, output and lesson."""

import json
import re
import shlex
from dataclasses import asdict, replace
from functools import cache, partial
from io import StringIO
from math import isnan, nan
from operator import call

import numpy as np
import pytest
from rich.console import Console

import mpiddl
from bench import cli
from bench.fastest import runs, setting
from bench.fastest.caption import describe
from bench.fastest.collectives import candidates, with_fastest_collectives
from bench.fastest.command import speedup_table
from bench.fastest.judging import judge_cluster, standings
from bench.fastest.record import SpeedupRecord
from bench.fastest.section import section
from bench.fastest.selection import select_setting
from bench.fastest.setting import (
    BASELINE,
    COSTLY_MESSAGES,
    LOW_BANDWIDTH,
    METHODS,
    NOTHING_SLOW,
    ONE_WORKER,
    Method,
    Setting,
    Trial,
)
from bench.fastest.table import legend, terminal_table
from bench.harness.variants import parse_spec
from bench.output.console import Progress
from bench.output.files import write
from bench.output.schema import build
from bench.perfmodel.cluster import NETWORKS
from bench.run.results import RunOutput
from mpiddl.comm.collectives import allgathers, allreduces
from mpiddl.comm.simulated import SimulatedCommunicator
from tests.bench.curves.test_large_data import checked_row
from tests.bench.tables import table_of
from tests.launcher import ROOT, launch
from tests.test_readme import missing
from theory.communication.cost import ALLREDUCE

LESSON = (ROOT / "docs/course/10-which-is-fastest.md").read_text("utf-8")
SYNCHRONOUS = [name for name, method in METHODS.items() if method.has_equal_rounds]


@cache
def timed(name):
    """Return a row's trial with its fastest collectives, and its times per round."""
    trial = with_fastest_collectives(Trial(METHODS[name], 7))
    return trial, runs.round_times(trial)


def judged(trial, times):
    """Return the records of a row with these times per round, if every target takes one round."""
    costs = [{cluster: runs.Cost(1, time) for cluster, time in times.items()}]
    results = {BASELINE: [runs.Result(trial, costs, {})]}
    results[trial.method] = [runs.Result(trial, costs, times)]
    return [judge_cluster(cluster, results, "")[-1] for cluster in times]


def selected(text):
    options = cli.parse(["--only", "fastest", *shlex.split(text)])
    return select_setting(options, *options.problems or [setting.PROBLEM])


def cells_of(chosen):
    records = speedup_table(partial(map, call), Progress(None), 0, quick=False, setting=chosen)
    return {(record.method, record.cluster): record for record in records}


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        ([2.0, 4.1, 5.9], {"a": "wins"}),  # a seed that slows both rows hides no lead
        ([1.1, 6.0, 4.0], {"a": "ties", "b": "ties"}),  # seeds differ by more than the lead
        ([1.02, 2.04, 3.06], {"a": "ties", "b": "ties"}),
        ([0.1, 0.1, nan], {"a": "wins"}),
    ],
)
def test_a_winner_leads_by_more_than_seeds_differ(other, expected):
    assert standings({"a": np.array([1.0, 2.0, 3.0]), "b": np.array(other)}) == expected


@pytest.mark.slow
@pytest.mark.parametrize("name", SYNCHRONOUS)
def test_a_round_takes_the_time_of_its_formula_and_of_the_lesson(name):
    records = judged(*timed(name))
    assert [record.verdict for record in records] == ["HOLDS"] * 3

    method = records[0].method
    row = next(line for line in LESSON.splitlines() if line.startswith(f"| {method} |"))
    _, low_bandwidth, costly_messages = records
    assert f"| {low_bandwidth.round_time:.1f} | {costly_messages.round_time:.1f} |" in row


@pytest.mark.slow
def test_bytes_at_half_the_speed_fail_the_row_and_the_run(monkeypatch):
    def send_slowly(comm, buf, dest, tag=0, send=SimulatedCommunicator.isend):
        slower = replace(comm.network, beta=2 * comm.network.beta)
        return send(comm._clone(slower, comm.traffic, False, comm._bucket_label), buf, dest, tag)

    console = Console(file=StringIO(), width=100)
    output = RunOutput(cli.parse([]), console, {}, NETWORKS["10gbe"])
    output.ask("curves").add(checked_row(table_of(steps=8), "bsp"))
    assert output.finish([], []) == 0

    monkeypatch.setattr(SimulatedCommunicator, "isend", send_slowly)
    gossip = Trial(METHODS["sgp"], 0)
    output.ask("fastest").add(judged(gossip, runs.round_times(gossip)))
    output.answer("fastest")
    assert output.finish([], []) == 1
    assert "low bandwidth: a round takes as long as 21 gradients" in console.file.getvalue()
    assert "fails for 1 of 3 round times" in console.file.getvalue()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["local-4", "sgp"])
def test_training_once_gives_the_time_of_a_whole_run_on_another_cluster(name):
    trial, per_round = timed(name)
    run = replace(trial.run_on(COSTLY_MESSAGES), rounds=5, curve=True)
    curve = mpiddl.simulate(run, COSTLY_MESSAGES.network(run.problem))[0].curve
    cost = runs.costs(trial, curve["loss"][-2:].mean(), per_round)[COSTLY_MESSAGES]
    assert cost == pytest.approx((4.5, curve["seconds"][-2:].mean()), rel=1e-3)


@pytest.mark.slow
def test_an_all_reduce_has_the_least_time_of_all_formulas():
    trial, times = timed("bsp")
    for cluster, time in times.items():
        network = cluster.network(trial.run_on(cluster).problem)
        sizes = {"n": 16, "b": 2410, "w": 8, "latency": network.alpha, "byte_time": network.beta}
        least = min(cost.at(**sizes).time for cost in ALLREDUCE.values())
        assert time == pytest.approx(1 + least, rel=1e-3)
    assert runs.round_time(Trial(BASELINE, 7), COSTLY_MESSAGES) > 1.5 * times[COSTLY_MESSAGES]


def test_a_named_collective_and_the_form_of_a_compressed_mean_are_kept():
    def tried(text):
        return candidates(Method(text, parse_spec(text)))

    for text in "bsp / allreduce:ring", "bsp / allreduce:halving_doubling", "asp", "sgp":
        assert not tried(text)
    assert {each.collective for each in tried("bsp / allreduce:auto")} == {"auto", *ALLREDUCE}
    assert {each.reduce for each in tried("ef-sign")} == {"gather"}
    assert {each.reduce for each in tried("bsp / allreduce:auto / int8")} == {"auto"}


def test_a_row_that_any_other_beats_does_not_tie_with_a_noisy_leader():
    times = {"noisy": [0.5, 1.2, 1.2], "steady": [1.0, 1.0, 1.0], "slow": [1.3, 1.3, 1.3]}
    assert [*standings({name: np.array(row) for name, row in times.items()})] == ["noisy", "steady"]


def test_the_options_of_the_lesson_reach_the_setting_and_its_caption():
    assert selected("") == selected("--problem digits_mlp") == Setting()
    for fact in "split at random", "1 sample", "error feedback", "servers take 2":
        assert fact in describe(Setting())

    chosen = selected("--problem digits --sharding sorted --steps 5 --grid 1,2 --variant top-k")
    assert [method.title for method in chosen.methods] == ["Synchronous SGD", "top-k", "One worker"]
    caption = describe(chosen)
    for fact in "digits on", "by label", "5 steps", "each row among 1, 2", "/ topk:0.1":
        assert fact in caption
    assert "error feedback" not in caption
    assert "servers" not in caption

    for options in re.findall(r"(?m)^python .* --only fastest(.*)", LESSON.replace("\\\n", "")):
        assert selected(options).methods[0] == BASELINE


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("--problem heta --variant asp", "depends on the number of workers"),
        ("--problem iso --sharding iid", "leave out --sharding"),
        ("--variant 'asp / ps:servers=16'", "use fewer servers"),
        ("--variant 'bsp / allreduce / topk:free'", "use a number"),
        ("--variant 'bsp / shared'", "on one host"),
        ("--variant 'bsp / allreduce:native'", "native"),
        ("--problem iso --grid 1e9 --steps 2 --seeds 2", "does not lower the loss"),
    ],
)
def test_what_cannot_be_compared_is_refused(options, cause):
    with pytest.raises(mpiddl.ConfigurationError, match=cause):
        cells_of(selected(options))


def test_seeds_follow_the_option_or_else_the_problem():
    assert selected("").seeds == selected("--quick").seeds == 3
    assert selected("--problem diabetes --variant bsp").seeds == 8
    assert selected("--seeds 8").seeds == 8


@pytest.mark.slow
def test_a_further_seed_without_a_target_is_refused_only_if_it_was_asked_for(monkeypatch):
    target_loss = runs.target_loss
    monkeypatch.setattr(
        runs, "target_loss", lambda trial: None if trial.seed == 5 else target_loss(trial)
    )
    options = "--problem diabetes --steps 2 --grid 0.1 --variant bsp"
    records = [*cells_of(selected(options)).values()]
    assert {len(record.speedups) for record in records} == {3}
    assert "3 seeds" in legend(records)
    with pytest.raises(mpiddl.ConfigurationError, match="does not lower the loss"):
        cells_of(selected(f"{options} --seeds 8"))


@pytest.mark.slow
def test_a_recipe_keeps_its_stored_name_and_a_default_that_beats_the_grid():
    recipe = "local_sgd:period=2"
    chosen = selected(f"--problem diabetes --steps 4 --seeds 1 --grid 0.001 --variant {recipe}")
    record = cells_of(chosen)[recipe, "nothing slow"]
    assert record.step_size == 0.1
    assert record.name == parse_spec(recipe).name


@pytest.mark.slow
def test_a_table_with_one_seed_and_no_formula_has_no_winner_and_no_verdicts():
    chosen = selected("--problem diabetes --steps 2 --grid 0.1 --variant bsp --seeds 1")
    records = [*cells_of(chosen).values()]
    assert {(len(record.speedups), record.standing) for record in records} == {(1, "")}
    assert "--seeds" in legend(records)
    assert "verdict" not in [column.header for column in terminal_table(records, 100).columns]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("typed", "grid", "optimizer"),
    [
        ("local_sgd:period=2", "--grid 0.7", "sgd:0.7"),
        ("local_sgd:period=2,rate=0.2", "--grid 0.7", "sgd:0.2"),
        ("local_sgd:0.2,period=2", "--grid 0.7", "sgd:0.2"),
        ("local:2 / allreduce / sgd:0.2", "--grid 0.7", "sgd:0.2"),
        ("local_sgd:period=2", "", "sgd:0.1"),
    ],
)
def test_a_grid_tunes_a_recipe_unless_its_step_size_was_typed(typed, grid, optimizer):
    chosen = selected(f"{grid} --variant '{typed}'")
    _, method, _ = chosen.methods
    assert method.title == typed
    variant = Trial(method, 0, 0.7, chosen).run_on(NOTHING_SLOW).variant
    assert str(variant).endswith(optimizer)
    assert (f"their own instead: '{typed}'" in describe(chosen)) == (optimizer != "sgd:0.7")


@pytest.mark.slow
def test_rows_that_hardly_compress_a_small_model_are_named():
    (notice,) = selected("--problem diabetes").notices
    for fact in "10 parameters", "too small", "Top 10 %", "'PowerSGD' sends 100%":
        assert fact in notice
    assert not selected("--problem digits --variant ef-top-k-auto").notices


def test_an_option_that_only_another_table_reads_is_named():
    assert "--target does not apply" in describe(selected("--only curves --target 0.1"))


@pytest.mark.slow
@pytest.mark.parametrize("groups", [(2,), (4,), (2, 8), (16,)])
def test_all_rows_run_on_hosts_of_the_largest_group(groups):
    chosen = selected(
        " ".join(f"--variant 'bsp / allreduce:group={size} / int8'" for size in groups)
    )
    hosts = 16 // max(groups)
    assert re.search(f"{hosts} hosts? of {max(groups)} ranks", describe(chosen))

    # A dense all-reduce sends 2 (h - 1) / h models from each of h hosts.
    dense = Trial(BASELINE, 0, setting=chosen)
    sending = 2 * (hosts - 1) / hosts * LOW_BANDWIDTH.model_time
    assert runs.round_time(dense, LOW_BANDWIDTH, rounds=1) == pytest.approx(1 + sending, rel=0.01)


@pytest.mark.slow
def test_groups_win_on_slow_links_between_hosts_and_no_formula_is_checked():
    grouped = "bsp / allreduce:auto,group=4 / int8"
    cells = cells_of(selected(f"--steps 2 --seeds 1 --variant '{grouped}'"))
    assert cells[grouped, "low bandwidth"].speedup > 3
    assert not any(record.verdict for record in cells.values())


def test_default_rows_with_another_loss_are_left_out():
    chosen = selected("--problem heta")
    assert set(Setting().methods) - set(chosen.methods) == {METHODS["asp"], ONE_WORKER}
    assert "left out: One worker" in describe(chosen)


@pytest.mark.slow
def test_with_a_grid_each_row_has_its_best_step_size():
    chosen = selected("--problem diabetes --seeds 3 --steps 3 --grid 0.01,0.1,5 --variant local-4")
    cells = cells_of(chosen)
    targets = {seed: runs.target_loss(Trial(BASELINE, seed, 0.1, chosen)) for seed in range(3)}
    per_round = dict.fromkeys([NOTHING_SLOW, LOW_BANDWIDTH, COSTLY_MESSAGES], 1.0)

    def rounds(method, step_size):
        trial = Trial(method, 0, step_size, chosen)
        return runs.train_seeds(trial, targets, per_round).mean_time(NOTHING_SLOW)

    for method in chosen.methods:
        best = cells[method.title, "nothing slow"].step_size
        grid = (best / 2, best, 2 * best) if method == ONE_WORKER else chosen.grid
        assert best == min(grid, key=partial(rounds, method))


@pytest.mark.slow
def test_a_warm_up_is_not_taken_for_the_time_of_every_round():
    chosen = selected("--variant 'post_local:4,after=4'")
    trial = Trial(chosen.methods[1], 0, setting=chosen)
    target = runs.target_loss(Trial(BASELINE, 0, setting=Setting(steps=8)))
    cost = runs.costs(trial, target, runs.round_times(trial))[NOTHING_SLOW]
    assert cost.rounds > 4.5
    assert cost.time == pytest.approx(4 + 4 * (cost.rounds - 4), rel=0.03)


@pytest.mark.slow
@pytest.mark.parametrize(("batch", "needs_cluster"), [(setting.BATCH, True), (16, False)])
def test_the_task_needs_a_cluster_because_of_its_small_batch(batch, needs_cluster):
    trial = Trial(BASELINE, 9, setting=Setting(batch=batch))
    alone = replace(trial, method=ONE_WORKER)
    best = runs.tune_one_worker(alone, {9: runs.target_loss(trial)}, runs.round_times(alone))
    cluster_time = setting.TARGET_STEPS * runs.round_time(trial, NOTHING_SLOW)
    assert (best.mean_time(NOTHING_SLOW) > 5 * cluster_time) == needs_cluster


@pytest.mark.slow
@pytest.mark.parametrize("index", range(4))
def test_the_commands_of_the_lesson_print_its_tables(tmp_path, index):
    command, shown = re.findall(r"(?s)```bash\n([^`]*)```\n\n```text\n(.*?)```", LESSON)[index]
    _, *words = shlex.split(command.replace("\\\n", ""))
    job = launch(2, [*words, "--out", str(tmp_path)], limit=1800)
    assert not missing(shown, job.out)


def test_training_stops_at_the_target(monkeypatch):
    target = runs.target_loss(Trial(BASELINE, 0, setting=Setting(steps=2)))
    steps = set()
    monkeypatch.setattr(setting.stragglers, "parse", lambda *_: lambda _, t: steps.add(t) or 1.0)
    assert runs.train_to_target(Trial(BASELINE, 0), LOW_BANDWIDTH, target).rounds == 2
    assert max(steps) <= 2


@pytest.mark.parametrize("step_size", [1e-9, 1e300])
def test_a_run_that_stalls_or_diverges_has_no_time(monkeypatch, step_size):
    monkeypatch.setattr(setting, "PATIENCE", 3)
    trial = Trial(METHODS["asp"], 0, step_size, Setting(steps=1))
    assert isnan(runs.train_to_target(trial, LOW_BANDWIDTH, 1.0).time)
    assert not standings({"asp": np.array([nan, nan])})


@pytest.mark.slow
def test_the_quick_table_is_saved_and_drawn(tmp_path):
    records = speedup_table(partial(map, call), Progress(None), seed=40, quick=True)
    for cluster, name in ("uneven workers", "asp"), ("low bandwidth", "power-sgd"):
        column = [record for record in records if record.cluster == cluster]
        assert max(column, key=lambda record: record.speedup).name == name
        assert [record.name for record in column if record.standing and record.ranks > 1] == [name]
    assert {record.speedup for record in records if record.method == BASELINE.title} == {1}
    assert {record.speedup for record in records if record.name == "bsp"} == {1}

    records[-1] = replace(records[-1], speedup=None, speedups=[nan] * 3)
    write(tmp_path / "fastest.json", [*map(asdict, records)])
    entries = json.loads((tmp_path / "fastest.json").read_text("utf-8"))
    html = section([build(SpeedupRecord, entry, "") for entry in entries], with_plots=True)
    for text in "<svg", "never", "take no time", "<td>0.5</td>", "recursive_doubling":
        assert text in html


@pytest.mark.parametrize(("registry", "row"), [(allreduces, "bsp"), (allgathers, "ef-sign")])
def test_the_collective_of_a_plugin_is_no_candidate(monkeypatch, registry, row):
    shipped = candidates(METHODS[row])
    names = {name for name in registry if registry[name].__module__.startswith(registry.package)}
    assert len(shipped) == len(names - {"auto", "native"})

    monkeypatch.setitem(registry._components, "butterfly", lambda *_: iter(()))
    assert candidates(METHODS[row]) == shipped
