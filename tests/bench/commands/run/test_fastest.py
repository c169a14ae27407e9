"""The table of speed-ups: its runs, winners, formulas, output and lesson."""

import json
import re
from dataclasses import asdict, astuple, replace
from functools import cache, partial
from io import StringIO
from math import isnan, nan
from operator import call

import numpy as np
import pytest
from rich.console import Console

import mpiddl
from bench import cli
from bench.commands.run.curves.results import RunOutput
from bench.commands.run.fastest import runs, setting
from bench.commands.run.fastest.command import speedup_table
from bench.commands.run.fastest.judging import judge_cluster, standings
from bench.commands.run.fastest.setting import COSTLY_MESSAGES, LOW_BANDWIDTH, Trial
from bench.html.fastest import section
from bench.output.console import Progress
from bench.output.files import write
from bench.output.schema import SpeedupRecord, build
from bench.perfmodel.cluster import NETWORKS, named_network
from mpiddl.comm.simulated import SimulatedCommunicator
from tests.bench.commands.run.test_large_data import checked_row
from tests.bench.tables import table_of
from tests.launcher import ROOT

LESSON = (ROOT / "docs/course/12-which-is-fastest.md").read_text("utf-8")
SYNCHRONOUS = [name for name in setting.METHODS if Trial(name, 0).is_synchronous]
round_times = cache(runs.round_times)


def judged(name, times):
    """Return the records of a row with these times per round, if every target takes one round."""
    costs = [{cluster: runs.Cost(1, time) for cluster, time in times.items()}]
    return [
        judge_cluster(cluster, {"bsp": costs, name: costs}, {"bsp": {}, name: times}, "")[-1]
        for cluster in times
    ]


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
    records = judged(name, round_times(Trial(name, 7)))
    assert [record.verdict for record in records] == ["HOLDS"] * 3

    row = next(line for line in LESSON.splitlines() if line.startswith(f"| {records[0].method} |"))
    _, low_bandwidth, costly_messages = records
    assert f"| {low_bandwidth.round_time:.1f} | {costly_messages.round_time:.1f} |" in row


@pytest.mark.slow
def test_bytes_at_half_the_speed_fail_the_row_and_the_run(monkeypatch):
    def send_slowly(comm, buf, dest, tag=0, send=SimulatedCommunicator.isend):
        slower = replace(comm.network, beta=2 * comm.network.beta)
        return send(comm._clone(slower, comm.traffic, False, comm._bucket_label), buf, dest, tag)

    console = Console(file=StringIO(), width=100)
    output = RunOutput(cli.parse([]), console, {}, NETWORKS["10gbe"])
    output.add_row(checked_row(table_of(steps=8), "bsp"))
    assert output.finish([], []) == 0

    monkeypatch.setattr(SimulatedCommunicator, "isend", send_slowly)
    output.add_speedups(judged("sgp", runs.round_times(Trial("sgp", 0))))
    assert output.finish([], []) == 1
    assert "low bandwidth: a round takes as long as 21 gradients" in console.file.getvalue()
    assert "3 round times: 2 hold, 1 fail" in console.file.getvalue()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["local-4", "sgp"])
def test_training_once_gives_the_time_of_a_whole_run_on_another_cluster(name):
    trial = Trial(name, 7)
    run = replace(trial.run_on(COSTLY_MESSAGES), rounds=5, curve=True)
    curve = mpiddl.simulate(run, COSTLY_MESSAGES.network(run.problem))[0].curve
    cost = runs.costs(trial, curve["loss"][-2:].mean(), round_times(trial))[COSTLY_MESSAGES]
    assert cost == pytest.approx((4.5, curve["seconds"][-2:].mean()), rel=1e-3)


@pytest.mark.parametrize("cluster", setting.CLUSTERS, ids=lambda cluster: cluster.name)
def test_the_options_of_the_lesson_give_the_cluster_in_milliseconds(cluster):
    network, times = re.search(rf"(?i)\| {cluster.name} \| `(.*)` \| `(.*)`", LESSON).groups()
    run = Trial("bsp", 0).run_on(cluster)
    costs = 1e3 * np.array(astuple(named_network(network).network))
    assert costs == pytest.approx(astuple(cluster.network(run.problem)), rel=0.01)
    assert 1e3 * mpiddl.stragglers.parse(times, 0)(3, 5) == pytest.approx(run.compute_seconds(3, 5))


def test_training_stops_at_the_target(monkeypatch):
    target = runs.target_loss(seed=0, steps=2)
    steps = set()
    monkeypatch.setattr(setting.stragglers, "parse", lambda *_: lambda _, t: steps.add(t) or 1.0)
    assert runs.train_to_target(Trial("bsp", 0), LOW_BANDWIDTH, target).rounds == 2
    assert max(steps) <= 2


@pytest.mark.parametrize("step_size", [1e-9, 1e300])
def test_a_run_that_stalls_or_diverges_has_no_time(monkeypatch, step_size):
    monkeypatch.setattr(setting, "MAX_STEPS", 3)
    assert isnan(runs.train_to_target(Trial("asp", 0, step_size), LOW_BANDWIDTH, 1.0).time)
    assert not standings({"asp": np.array([nan, nan])})


@pytest.mark.slow
def test_the_quick_table_is_saved_and_drawn(tmp_path):
    records = speedup_table(partial(map, call), Progress(None), seed=40, quick=True)
    winners = {record.cluster: record.name for record in records if record.standing == "wins"}
    assert (winners["uneven workers"], winners["low bandwidth"]) == ("asp", "power-sgd")
    assert {record.speedup for record in records if record.name == "bsp"} == {1}

    records[-1] = replace(records[-1], speedup=None, speedups=[nan] * 3)
    write(tmp_path / "fastest.json", [*map(asdict, records)])
    entries = json.loads((tmp_path / "fastest.json").read_text("utf-8"))
    html = section([build(SpeedupRecord, entry, "") for entry in entries], with_plots=True)
    for text in "<svg", "never", "Encoding is free", "All rows have step size 1":
        assert text in html
