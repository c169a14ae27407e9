"""`compare_rules` is fair: each rule is tuned, all see the same batches, and noise makes a tie."""

import json
import subprocess
import sys
from functools import cache, partial
from math import inf
from types import SimpleNamespace

import numpy as np
import pytest

import mpiddl
from mpiddl.rules import survey
from mpiddl_extras.rules.runs import comparison
from mpiddl_extras.rules.runs.loading import Graphs, make_rule
from mpiddl_extras.rules.runs.paired import PairedRuns
from mpiddl_extras.rules.runs.scoring import Curves
from mpiddl_extras.rules.runs.setting import Setting
from tests.fake_device import FakeDevice
from tests.launcher import launch, mpirun

RANDOM = np.random.default_rng(0)
FEATURES = RANDOM.normal(size=(60, 5))
DATA = FEATURES, FEATURES[:, 0] + RANDOM.normal(size=60) / 2
compared = partial(
    mpiddl.compare_rules, problem=DATA, loss="least_squares", steps=24, runs=6, workers=2
)


def scaled(worker, state, lr, factor=1):
    survey.sgd(worker, state, factor * lr)


def untraceable(worker, state, lr):
    survey.sgd(worker, state, lr + 0 * worker.rank)


def wasteful(worker, state, lr):
    worker.grad(state.x)
    worker.grad(state.x)
    survey.sgd(worker, state, lr)


def uphill(worker, state, lr):
    survey.sgd(worker, state, -lr)


@cache
def result():
    rules = ["sgd", scaled, untraceable, wasteful, uphill]
    return compared(rules, sweep={"factor": [100, 1 / 100, 3.7e-6]}, target=0.03)


@pytest.mark.slow
def test_a_factor_on_lr_or_the_lack_of_a_trace_changes_nothing():
    sgd, *twins = result().rows[:5]
    assert sgd["steps_ties"] == sgd["bytes_ties"][:4] == [row["rule"] for row in twins]
    for row, factor in zip(twins, (100, 1 / 100, 3.7e-6, 1), strict=True):
        assert factor * row["step_size"] == pytest.approx(sgd["step_size"])
        assert row["steps_interval"] == sgd["steps_interval"]
        assert row["final_gap"] == pytest.approx(sgd["final_gap"])
    assert sgd["bytes_to_target"] == sgd["steps_to_target"] * 2 * 5 * 8


@pytest.mark.slow
def test_a_slower_rule_loses_and_one_that_does_not_train_ties_with_none():
    *_, slow, never = result().rows
    assert slow["steps_ties"] == []
    assert "times fewer steps, a tie in bytes" in result().verdict
    assert (never["steps_to_target"], never["steps_ties"], never["bytes_ties"]) == (inf, [], [])
    assert "Not at the target: uphill" in result().verdict


@pytest.mark.parametrize("best", [1e-4, 0.7, 3e4])
def test_the_search_widens_until_the_best_step_size_is_inside(best):
    found, _ = comparison._search(lambda lr, _: (inf, abs(np.log(lr / best))), 1)
    assert found == pytest.approx(best, rel=0.1)


@pytest.mark.slow
def test_the_reported_runs_are_not_those_of_the_search(monkeypatch):
    seen = {}
    direct = PairedRuns.direct

    def spy(self, step_size, run, counts=False):
        seen.setdefault(run, set()).add(step_size)
        return direct(self, step_size, run, counts)

    monkeypatch.setattr(PairedRuns, "direct", spy)
    compared([untraceable], runs=4, target=0.05)
    assert {run: len(step_sizes) > 1 for run, step_sizes in seen.items()} == {
        **dict.fromkeys([0, 1], True),
        **dict.fromkeys([4, 5, 6, 7], False),
    }


@pytest.mark.slow
@pytest.mark.parametrize(("slowdown", "wins"), [(1, range(3)), (2, range(38, 41))])
def test_noise_is_a_tie_and_a_real_difference_is_not(slowdown, wins):
    random = np.random.default_rng(1)
    steps = np.tile(np.arange(200.0), (16, 1))

    def cost(time):
        gaps = np.exp(-steps / time) * random.lognormal(sigma=0.7, size=(16, 1))
        return comparison.Cost.of(Curves(1, steps, steps, gaps), steps, 0.1)

    assert sum(not cost(20).ties(cost(20 * slowdown)) for _ in range(40)) in wins


def test_the_bytes_of_a_rule_with_coins_are_counted_in_every_run():
    setting = Setting(mpiddl.problem("het", 2), 0.1, 16)

    def sometimes(worker, state, lr):
        state.x -= lr * worker.grad(state.x)
        if worker.coin(0.5):
            state.x = worker.mean(state.x)

    rule = make_rule("sometimes", sometimes, setting, Graphs(""), "")
    curves = PairedRuns(rule, setting).curves(0.1, range(6))
    assert len(np.unique(curves.bytes, axis=0)) == 6


@pytest.mark.slow
def test_the_winner_depends_on_cost_and_heterogeneity(monkeypatch):
    monkeypatch.setattr(comparison, "HETEROGENEITIES", (16, 0))
    monkeypatch.setattr(comparison, "RUNS", 4)
    problem = mpiddl.problem("breast_cancer", 2, sharding="sorted", batch=4)
    setting = Setting(problem, 0.3, 48)
    names = "sgd", "local_sgd"
    rules = [make_rule(name, getattr(survey, name), setting, Graphs(""), "") for name in names]
    times = [comparison.times_to_target(rule, setting, 0.03) for rule in rules]
    unequal, equal = comparison.winners(names, times)
    assert (unequal[1], equal[-1]) == names
    assert times[1][0][0].value > times[1][1][0].value
    assert times[0][0][0].value == times[0][1][0].value  # heterogeneity cancels in a mean


@pytest.mark.slow
def test_a_period_costs_the_same_in_both_spellings_and_silence_is_named(monkeypatch):
    def by_round(worker, state, lr, period=4):
        state.x -= lr * worker.grad(state.x)
        if (worker.round + 1) % period == 0:
            state.x = worker.mean(state.x)

    monkeypatch.setattr("mpiddl_extras.rules.runs.checks.APART_GRADIENTS", 64)
    rules = [partial(survey.local_sgd, period=4), by_round, partial(by_round, period=10**9)]
    found = compared(rules, runs=4, target=0.05)
    as_loop, as_rounds, _ = found.rows
    for key in "steps_to_target", "bytes_to_target", "final_gap":
        assert as_rounds[key] == pytest.approx(as_loop[key])
    assert found.verdict.count("APART") == found.verdict.count("APART in by_round(period=") == 1


@pytest.mark.slow
def test_a_network_is_compared_by_its_loss():
    rules = {"fast": partial(scaled, factor=100), "sgd": "sgd"}
    found = mpiddl.compare_rules(rules, "digits_mlp", workers=2, steps=8, runs=4, target=2.2)
    assert found.quantity == "loss"
    assert found.rows[0]["steps_ties"] == ["sgd"]


@pytest.mark.slow
def test_the_best_value_of_a_sweep_comes_first_and_is_set_against_the_baseline():
    found = compared([scaled, "sgd"], sweep={"factor": [-1, 2]}, runs=4, target=0.1)
    assert [row[0] for row in found.cells()] == ["scaled(factor=2)", "sgd", "scaled(factor=-1)"]
    assert found.verdict.count("against") == found.verdict.count("=2) against sgd: a tie") == 1


@pytest.mark.slow
def test_names_stay_text():
    names = "_a[b]", r"$\oops$", "<i>"
    found = compared(dict.fromkeys(names, "sgd"), steps=4, runs=4)
    figure = found.plot()
    labels = [f"{name}, step size {found.rows[0]['step_size']:.3g}" for name in names]
    assert [text.get_text() for text in figure.legends[0].texts] == [*labels, "target"]
    for axes in figure.axes:
        assert [text.get_text() for text in axes.legend().texts][-2:] == [labels[-1], "target"]
    assert figure._repr_png_().startswith(b"\x89PNG")
    assert "<i>" not in found._repr_html_()
    assert [*json.loads(json.dumps(found.as_dict()))["curves"]] == [*names]


@pytest.mark.slow
def test_own_shards_and_batch_size_reach_the_runs():
    shards = [range(10), range(10, 30), range(30, 60)]
    found = compared(["sgd"], workers=None, sharding=shards, batch=64, target=0.03)
    row, usual = found.rows[0], result().rows[0]
    assert row["bytes_to_target"] == row["steps_to_target"] * 4 * 5 * 8
    assert row["final_gap"] < usual["final_gap"] / 4


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"rules": "sgd"}, "a list of rules"),
        ({"rules": []}, "a list of rules"),
        ({"rules": ["local-sgd"]}, "did you mean 'local_sgd'"),
        ({"rules": [3]}, "the name of a rule, got 3"),
        ({"sweep": {"period": [1, 2]}}, "no rule has the option period"),
        ({"sweep": {"period": 4}}, "expected a sweep"),
        ({"target": 100}, "initial model meets the target"),
        ({"runs": 1}, "at least 4"),
        ({"sharding": [range(30), range(29, 60)]}, "miss, repeat or exceed"),
        ({"sharding": [range(60), []]}, "shard 1 is empty"),
        ({"sharding": [range(60)]}, "1 shards for 2 workers"),
        ({"problem": "het", "loss": None, "batch": 8}, "no option batch"),
    ],
)
def test_bad_arguments_are_refused(options, message):
    with pytest.raises(mpiddl.ConfigurationError, match=message):
        compared(**{"rules": ["sgd"]} | options)


@pytest.mark.slow
@pytest.mark.skipif(mpirun() is None, reason="no mpirun")
def test_the_command_gives_the_rows_of_the_call(tmp_path):
    np.savez(tmp_path / "data.npz", features=DATA[0], labels=DATA[1])
    shards = [[*range(20)], [*range(20, 60)]]
    (tmp_path / "shards.json").write_text(json.dumps(shards))
    (tmp_path / "mine.py").write_text(
        "from mpiddl.rules import survey\n"
        "def _mine(worker, state, lr): survey.momentum(worker, state, lr)\n"
        "globals()['mine[b]'] = _mine\n"
    )
    options = (
        f"{tmp_path}/mine.py --against local_sgd --sweep period=1 --sweep period=4 "
        "--steps 24 --runs 6 --batch 2 "
        f"--problem {tmp_path}/data.npz --loss least_squares --sharding {tmp_path}/shards.json "
        f"--out {tmp_path} --ridge 0.1 --seed 2 --metric distance --cost rounds"
    )
    job = launch(2, ("-m", "mpiddl", "bench", "rule", *options.split()), limit=300)
    assert job.code == 0, job.all
    rules = {"mine[b]": "momentum", "local_sgd": "local_sgd"}
    setting = {"ridge": 0.1, "seed": 2, "metric": "distance", "cost": "rounds"}
    expected = compared(rules, sweep={"period": [1, 4]}, sharding=shards, batch=2, **setting)
    rows = json.loads((tmp_path / "comparison.json").read_text())["rows"]
    assert [row["rule"] for row in rows] == [
        "mine[b]",
        "local_sgd(period=1)",
        "local_sgd(period=4)",
    ]
    assert [row["final_gap"] for row in rows] == [row["final_gap"] for row in expected.rows]
    assert "\nmine[b]  " in job.out
    assert (tmp_path / "comparison.csv").read_text("utf-8") == expected.as_csv()
    assert (tmp_path / "comparison.pdf").read_bytes().startswith(b"%PDF")
    assert (tmp_path / "report.html").read_text("utf-8").count("data:image/png") == 1


@pytest.mark.slow
def test_a_problem_on_a_gpu_is_refused_with_a_remedy_that_works():
    problem = mpiddl.problem("breast_cancer", 2, device=FakeDevice())
    for call in partial(mpiddl.analyse_rule, "sgd"), partial(mpiddl.compare_rules, ["sgd"]):
        with pytest.raises(mpiddl.ConfigurationError, match=r"on a GPU.*to_device"):
            call(problem)

    on_host = mpiddl.problems.to_device(problem, "cpu")
    assert mpiddl.compare_rules(["sgd"], on_host, steps=8, runs=4).rows


@pytest.mark.parametrize("attribute", ["layout", "name", "seed", "workers"])
def test_a_problem_that_lacks_an_attribute_is_refused_with_its_name(attribute):
    whole = mpiddl.problem("iso", 2, d=4)
    kept = {name: getattr(whole, name) for name in dir(whole) if name[0] != "_"}
    del kept[attribute]

    for call, rules in ((mpiddl.compare_rules, ["sgd"]), (mpiddl.analyse_rule, "sgd")):
        with pytest.raises(mpiddl.ConfigurationError, match=f"has no {attribute}"):
            call(rules, SimpleNamespace(**kept))


def fixed_diana(worker, state, lr, compressor="randk:0.25", alpha=0.25):
    mpiddl.rules.diana(worker, state, lr, compressor, alpha)


@pytest.mark.slow
def test_a_rule_that_fails_with_a_chosen_compressor_is_told_the_options_that_it_kept():
    short = partial(compared, [fixed_diana], steps=4, target=1e-9)
    strong = {"compressor": ["randk:0.2"], "lr": [0.1]}

    assert "another alpha" in short(sweep=strong).verdict
    assert "another alpha" not in short(sweep=strong | {"alpha": [0.1]}).verdict
    assert "alpha" not in short(sweep={"lr": [0.1]}).verdict


def gossip(worker, state, lr, graphs=("",)):
    for graph in graphs:
        state.x = worker.mix(state.x - lr * worker.grad(state.x), graph)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("graphs", "named"),
    [
        ([""], None),
        (["star"], "star"),
        ([np.full((4, 4), 0.25)], "its own matrix"),
        (["star", ""], "ring,gamma=0.5 and star"),
    ],
)
def test_a_report_names_the_graphs_that_were_used(graphs, named):
    def mine(worker, state, lr):
        gossip(worker, state, lr, graphs)

    found = compared([mine], sweep={"lr": [0.1]}, workers=4, steps=4, rank_by="final")
    text = " ".join(found.setting_lines())
    assert found.rows[0].get("graph") == named
    assert (f"mixes on {named}" in text) == bool(named)
    assert ("graph=ring" in text) == (found.setting["graph"] is not None) == (not named)


@pytest.mark.slow
@pytest.mark.parametrize("by_command", [False, True])
def test_a_rule_that_fails_in_a_later_round_is_refused_before_any_tuning(
    by_command, monkeypatch, tmp_path
):
    source = (
        "def late(worker, state, lr):\n"
        "    state.x -= lr * worker.grad(state.x)\n"
        "    if worker.round % 4 == 3:\n"
        "        state.x = worker.mix(state.x)\n"
    )
    if by_command:
        (tmp_path / "late.py").write_text(source)
        script = (
            "import runpy\n"
            "from mpiddl_extras.rules.runs import comparison\n"
            "comparison._tune = None\n"
            "runpy.run_module('mpiddl', run_name='__main__')"
        )
        options = "--against sgd --sharding dirichlet:0.5 --weighting average --workers 4".split()
        arguments = ["bench", "rule", tmp_path / "late.py", *options, "--out", tmp_path / "out"]
        job = subprocess.run([sys.executable, "-c", script, *arguments], capture_output=True)
        assert job.returncode == 2
        assert b"weighting average" in b" ".join(job.stderr.split())
    else:
        variables = {}
        exec(source, variables)
        monkeypatch.setattr(comparison, "_tune", None)
        with pytest.raises(mpiddl.ConfigurationError, match="weighting average"):
            mpiddl.compare_rules(
                ["sgd", variables["late"]], sharding="dirichlet:0.5", weighting="average"
            )
