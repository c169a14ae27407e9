"""Recommendations in limiting cases with known answers, and the reasons given for them."""

import io
import re
from dataclasses import replace
from functools import cache

import numpy as np
import pytest
from rich.console import Console

from bench.harness.variants import parse_spec
from bench.perfmodel.cluster import Cluster, FatTree, bundled_clusters, read
from bench.perfmodel.models import workload
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.stragglers import parse
from mpiddl.variant import Variant
from mpiddl_extras import ladder
from mpiddl_extras.planning.advise.accuracy import (
    MODEL_ERRORS,
    PREDICTION_ERRORS,
    describe,
    error_ranges,
    prediction_errors,
    published_errors,
)
from mpiddl_extras.planning.advise.advice import Advice
from mpiddl_extras.planning.advise.changes import upgrades
from mpiddl_extras.planning.advise.table import show
from mpiddl_extras.planning.model import methods
from mpiddl_extras.planning.model.collectives import AffineCost
from mpiddl_extras.planning.model.methods import Scenario, candidate_compressors
from mpiddl_extras.planning.model.ranking import MODEL_ERROR, Goal, rank_methods
from mpiddl_extras.planning.model.rungs import conditions_of
from mpiddl_extras.planning.model.waiting import (
    asp_step_time,
    bsp_step_time,
    gossip_step_time,
    ssp_step_time,
)
from mpiddl_extras.planning.survey.results import PublishedResult
from tests.cost import lines_executed
from theory.communication.cost import scatter_allgather

GPU = 2.5e-12


@cache
def advice(
    gbit: float = 10.0,
    nodes: int = 8,
    alpha: float = 2e-5,
    model: str = "vgg16",
    stragglers: str = "",
    epsilon: float | None = None,
) -> Advice:
    profile = workload(model)
    compute_times = parse(stragglers or f"constant:{profile.seconds}", 0).model
    link = Network(alpha, 8e-9 / gbit, GPU)
    candidates = tuple(candidate_compressors(profile.layout))
    setting = Scenario(
        profile.with_seconds(compute_times.mean),
        Cluster("", link, nodes=nodes),
        candidates,
        compute_times,
    )
    return Advice(setting, None if epsilon is None else Goal(epsilon))


def seconds(result: Advice, start: str) -> float:
    return next(one.method.seconds for one in result.rows if one.method.text.startswith(start))


@pytest.mark.slow
def test_plain_sgd_is_recommended_on_a_perfect_network():
    result = advice(gbit=1e9, alpha=0.0)
    assert result.best.method.text.startswith("bsp / allreduce:auto / identity / fused:25MB")
    assert result.best is result.best_plain
    assert "compression" in printed(result)
    assert "no gain here" in printed(result)
    assert len({one.method.sync for one in result.ties}) >= 4


@pytest.mark.slow
def test_compression_is_recommended_on_a_slow_network():
    result = advice(gbit=0.1, nodes=4)
    assert "do           powersgd" in printed(result)
    assert result.best_plain.seconds > 10 * result.best.seconds
    assert "its iterates differ from plain SGD's" in printed(result)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [2, 4, 5])
@pytest.mark.parametrize("gbit", [0.01, 1, 1000])
def test_the_advice_is_what_auto_would_choose(gbit, nodes):
    result = Advice(advice(gbit=gbit, nodes=nodes).setting)
    conditions = conditions_of(result.setting)._replace(optimizer="adam")
    name = ladder.choose(conditions)
    assert result.best.method.matches_sgd == (name == "dense")
    sparse = ladder.choose(conditions, local_steps=True)
    gain = ladder.RUNGS[name].time_to_loss(conditions) / ladder.RUNGS[sparse].time_to_loss(
        conditions
    )
    suggested = sparse if gain >= ladder.CLEAR_GAIN else None
    assert result.as_dict()["local_steps"] == suggested
    assert ("--local-steps" in printed(result)) == bool(suggested)
    if name != "dense":
        method, rung = result.best.method, ladder.RUNGS[name]
        assert method.text.startswith(rung.variant)
        assert method.relative_steps == rung.relative_steps(conditions)


@pytest.mark.slow
def test_a_faster_step_of_unknown_cost_is_listed_but_not_recommended():
    result = advice(gbit=0.1, nodes=64)
    assert result.rows[0].seconds < result.best.seconds
    assert result.best.method.recipe == "powersgd"
    steps = {row["method"]: row["relative_steps"] for row in result.as_dict()["methods"]}
    assert steps[result.rows[0].method.text] is None
    assert steps[result.best_plain.method.text] == 1 <= steps[result.best.method.text]
    assert re.search(r"\? .* = local", printed(result))
    assert "extrapolated beyond" in printed(result)


def test_one_worker_does_not_communicate():
    result = advice(nodes=1)
    assert result.best.method.text.startswith("bsp / allreduce")
    assert all(one.method.sending + abs(one.method.waiting) < 1e-9 for one in result.rows)
    assert "messages" not in printed(result)
    assert result.as_dict()["breakeven_gbps"] is None


@pytest.mark.slow
def test_an_unreachable_epsilon_is_refused():
    with pytest.raises(ConfigurationError, match="choose a larger one"):
        _ = advice(epsilon=1e-300).rows
    steps = advice(epsilon=1e-9).rows[0].steps
    assert steps > 1e15
    assert "e+" in printed(advice(epsilon=1e-9))


@pytest.mark.parametrize(("nodes", "applies"), [(8, True), (10**9, False)])
def test_no_theorem_applies_to_a_ring_with_a_vanishing_gap(nodes, applies):
    rows = advice(nodes=nodes, epsilon=1e-2).rows
    assert any("gossip:ring" in one.method.text for one in rows) is applies


def test_compression_is_faster_only_below_the_break_even_bandwidth():
    result = advice(gbit=10, nodes=16)
    limit = result.breakeven
    assert limit
    for gbit, pays in ((0.8 * limit, True), (1.25 * limit, False)):
        there = advice(gbit=gbit, nodes=16)
        compressor = result.best_compressed.method.compressor.text
        few = min(
            one.seconds
            for one in there.rungs
            if one.method.text.startswith("bsp / allreduce")
            and one.method.compressor.text == compressor
        )
        assert (there.best_plain.seconds > (1 + MODEL_ERROR) * few) is pays


@pytest.mark.slow
def test_a_straggler_slows_only_synchronous_methods():
    even, slow = advice(), advice(stragglers="slow:0.36,factor=4")
    for together_, apart in (("bsp / ps /", "asp / ps /"), ("bsp / gossip", "asp / gossip")):
        assert seconds(slow, together_) - seconds(even, together_) > 0.9
        assert seconds(slow, apart) - seconds(even, apart) < 0.1
    assert [result.shortlist[0].method.sync for result in (even, slow)] == ["bsp", "asp"]
    assert even.rows[0].method.sync != slow.rows[0].method.sync == "asp"


@pytest.mark.slow
def test_stricter_synchronization_waits_longer():
    for text in ("lognormal:1,sigma=0.5", "intermittent:1,chance=0.1", "slow:1"):
        model = parse(text, 0).model
        free, near = asp_step_time(model, 64), gossip_step_time(model, 64, (1, 63))
        some, all_ = ssp_step_time(model, 64, 3), bsp_step_time(model, 64)
        assert free < near * (1 + 1e-9)
        assert free < some <= all_ * (1 + 1e-9)
        assert near <= all_ * (1 + 1e-9)
        assert gossip_step_time(model, 64, tuple(range(1, 64))) == pytest.approx(all_, rel=0.1)
        assert bsp_step_time(model, 64, 16) <= all_ * (1 + 1e-9)
    even = parse("constant:2", 0).model
    assert asp_step_time(even, 8) == ssp_step_time(even, 8, 1) == bsp_step_time(even, 8, 4) == 2


def test_a_wrong_cost_changes_the_ranking(monkeypatch):
    """If an all-gather cost nothing, sign compression would be best."""
    right = advice(gbit=0.01)

    def fastest_bsp(result):
        return next(row.method for row in result.rows if row.method.sync == "bsp")

    assert fastest_bsp(right).compressor.summable
    monkeypatch.setattr(methods, "allgather_cost", lambda cluster: AffineCost())
    wrong = Advice(right.setting)
    known, broken = (seconds(one, "bsp / allreduce / ef+sign") for one in (right, wrong))
    assert known > 5 * broken
    assert not fastest_bsp(wrong).compressor.summable


@pytest.mark.slow
def test_every_method_is_a_valid_variant():
    lines = {one.method.text for one in advice().rows}
    profile = problem("digits_mlp", workers=8, seed=0)
    for line in lines:
        variant = Variant.parse(f"{line} / sgd:1")
        variant.check(profile, 8 + variant.architecture.servers)
    assert len(lines) > 200
    for sync in ("bsp", "local", "ssp", "asp"):
        for architecture in ("allreduce", "ps", "gossip"):
            assert any(line.startswith(sync) and f"/ {architecture}" in line for line in lines)


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"gbit": 0.1}, {"stragglers": "slow:0.36,factor=4"}])
def test_every_printed_variant_is_accepted_by_the_bench(options):
    text = printed(advice(**options))
    lines = re.findall(r"\S+ / .*", text)
    assert len(lines) > 10
    assert {
        one.method.short_name for one in advice(**options).displayed if not one.method.recipe
    } <= set(lines)
    for line in lines:
        variant = parse_spec(line).parsed
        variant.check(problem("iso", 8, 0), 8 + variant.architecture.servers)


def test_shards_are_ranked_above_an_all_gather_and_cost_what_the_formula_gives():
    result = advice(gbit=0.1)
    ending = "/ ef+int8 / whole"
    rows = (one.method for one in result.rows if one.method.text.startswith("bsp / allreduce"))
    best, other = (method for method in rows if method.text.endswith(ending))
    assert (best.uses_scatter, other.architecture) == (True, "allreduce:reduce=gather")
    shard, link = (
        round(best.compressor.ratio * result.setting.workload.bytes / 8),
        result.setting.cluster.link,
    )
    assert best.sending == pytest.approx(
        scatter_allgather("bruck", 8, [shard] * 8, link.alpha, link.beta).time
    )


def test_the_stated_error_follows_from_the_figures():
    figures = [
        PublishedResult("A, x", "s", 10, 12),
        PublishedResult("A, y", "s", 10, 7),
        PublishedResult("B", "s", 2, 3),
    ]
    assert "-30% to +20% for A, +50% to +50% for B" in describe(error_ranges(figures))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stored", "compute"),
    [(PREDICTION_ERRORS, prediction_errors), (MODEL_ERRORS, published_errors)],
)
def test_the_stated_error_is_that_of_fresh_predictions(stored, compute):
    fresh = compute()
    assert describe(stored) == describe(fresh)
    for system, errors in fresh.items():
        assert stored[system] == pytest.approx(errors, abs=1e-3)


def test_with_an_epsilon_methods_are_ranked_by_their_bounds():
    result = advice(gbit=100, epsilon=1e-2)
    assert result.best.method.matches_sgd
    assert result.best.theorem == "bsp-nonconvex"
    theorems = {one.theorem for one in result.rows}
    assert len(theorems) >= 8
    fast = advice(gbit=100)
    assert fast.rows[0].method.seconds < result.best.method.seconds * (1 + MODEL_ERROR)
    assert all(one.steps >= result.best.steps for one in result.rows)


def test_upgrades_are_applicable_and_never_slower():
    setting = advice().setting
    cluster = Cluster(
        *("", Network(2e-5, 8e-10, GPU), "tcp", 10.0),
        *(64, 4, "pcie3", 1, False, FatTree(16, 4)),
    )
    result = Advice(replace(setting, cluster=cluster))
    assert len(result.upgrades) == 6
    for text, plain, best in result.upgrades:
        assert plain.seconds <= result.best_plain.seconds * 1.01, text
        assert best.seconds <= result.best.seconds * (1 + ladder.TOLERANCE), text
    assert len(list(upgrades(setting))) == 2


def test_the_allreduce_choice_accounts_for_bus_contention():
    """With GPUDirect another one is the fastest, but not while GPUs compute."""
    before = read(bundled_clusters()["v100-10gbe"])
    profile = workload("resnet50")
    setting = replace(advice().setting, workload=profile)
    took = [
        min(
            one.seconds
            for one in rank_methods(replace(setting, cluster=there))
            if one.method.matches_sgd
        )
        for there in (before, replace(before, gpudirect=True))
    ]
    assert took[1] <= took[0]


@pytest.mark.slow
@pytest.mark.parametrize("epsilon", [None, 1e-2])
def test_advice_for_131072_workers_is_cheap(epsilon):
    workload("bert_large")

    def advise():
        assert "131,072" in printed(advice(nodes=131_072, model="bert_large", epsilon=epsilon))

    assert lines_executed(advise) < 20_000_000


@pytest.mark.slow
def test_the_json_breaks_down_the_step_time():
    result = advice(gbit=1)
    contents = result.as_dict()
    assert contents["advised"] == result.best.method.text
    assert len(contents["methods"]) == len(result.rows) + len(result.rungs)
    for one in contents["methods"]:
        parts = [one[part] for part in ("computing", "encoding", "decoding", "waiting")]
        assert one["step_seconds"] == pytest.approx(sum(parts))
        assert one["machines"] == (16 if "servers=8" in one["method"] else 8)
    ratio = contents["threshold"] / contents["intensity"]  # above 1: a ring is not hidden
    ring = 2 * result.setting.workload.bytes * 7 / 8 * 8e-9
    assert ratio == pytest.approx(ring / result.setting.workload.backward.sum(), rel=0.01)


def printed(result: Advice) -> str:
    console = Console(file=io.StringIO(), width=100)
    show(console, result)
    text = console.file.getvalue()
    assert np.max([len(line) for line in text.splitlines()]) <= 100
    return text
