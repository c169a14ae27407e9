"""The plan, the cells and the answer of `links --only scaling`, on hosts that are described."""

import resource
from dataclasses import replace
from functools import partial
from itertools import count
from types import SimpleNamespace

import numpy as np
import pytest

from bench.cli import parse
from bench.perfmodel.models import workload
from bench.schedules import measuring
from bench.schedules.measuring import TimedRun, backward_times_file
from bench.schedules.methods import METHODS, MODELS, variant_of
from mpiddl import Network, core
from mpiddl.comm.simulated import Simulator
from mpiddl.errors import ConfigurationError
from mpiddl.train import rank_program
from mpiddl_extras.measuring.links.command import links
from mpiddl_extras.measuring.links.scaling import resources
from mpiddl_extras.measuring.links.scaling.answer import answer
from mpiddl_extras.measuring.links.scaling.cells import make_row, row_lines
from mpiddl_extras.measuring.links.scaling.figure import speedup_figure
from mpiddl_extras.measuring.links.scaling.plan import (
    QUICK_SECONDS,
    VECTORS,
    Resources,
    describe,
    make_plan,
)
from mpiddl_extras.measuring.links.timed_steps import SampledQuadratic, sampled_rounds

BERT_BYTES = workload("bert_base").bytes
MEMORY = Network(5e-6, 1.5e-10, 1e-10)


def cluster(ranks_by_host, speed=10e9, ranks_per_core=1.02, free_bytes=30e9, server_hosts=0):
    hosts = [host for host, ranks in enumerate(ranks_by_host) for _ in range(ranks)]
    within = MEMORY if ranks_by_host[0] > 1 else None
    between = Network(3e-5, 8 / speed, 1e-10) if len(ranks_by_host) + server_hosts > 1 else None
    return Resources(hosts, within, between, ranks_per_core, free_bytes, server_hosts=server_hosts)


def text_of(plan):
    return " ".join(describe(plan))


@pytest.mark.parametrize(("speed", "minutes"), [(10e9, 8), (100e9, 6)])
def test_eight_hosts_of_four_run_the_real_models_on_their_own_link(speed, minutes):
    plan = make_plan(cluster([4] * 8, speed), like=None)
    assert (plan.scale, plan.stretch) == (1, 1)
    assert plan.stands_for == pytest.approx(speed)
    assert plan.worker_counts == [1, 2, 4, 8, 16, 32]
    for model in MODELS:
        scaled = plan.setting(model, 32).workload
        assert scaled.bytes == pytest.approx(workload(model).bytes, rel=1e-4)
        assert scaled.seconds == workload(model).seconds

    # A row has 51 rounds, and none is shorter than its computation or its ring's transfers.
    least = 0.0
    for real in map(workload, MODELS):
        for workers in plan.worker_counts[1:]:
            ring = 2 * (workers - 1) / workers * real.bytes * 8 / speed if workers > 4 else 0
            least += 51 * max(real.seconds, ring)
    assert least < plan.estimated_seconds() < 4 * least  # it adds the servers and the hosts' work
    assert f"{minutes} minutes" in text_of(plan)
    assert "stands for" not in text_of(plan)
    assert "stretched" not in text_of(plan)


@pytest.mark.parametrize("speed", [10e9, 100e9])
def test_shared_cores_stretch_the_times_and_change_the_link(speed):
    alone = make_plan(cluster([4] * 8, speed), like=None)
    plan = make_plan(cluster([4] * 8, speed, ranks_per_core=2.1), like=None)
    assert (plan.scale, plan.stretch) == (1, 2)
    assert plan.setting("resnet50", 32).workload.seconds == 2 * workload("resnet50").seconds
    assert 1.2 < plan.estimated_seconds() / alone.estimated_seconds() < 2
    assert "stretched by 2" in text_of(plan)
    assert f"stands for one of {2 * speed / 1e9:.0f} Gbit/s" in text_of(plan)


@pytest.mark.parametrize(
    ("ranks_by_host", "hosts_by_row"),
    [
        ([1], {1: 1}),
        ([3], {1: 1, 2: 1, 3: 1}),
        ([2, 1], {1: 1, 2: 1, 3: 2}),
        ([1, 4], {1: 1, 2: 2, 4: 2, 5: 2}),
        ([3, 1, 2], {1: 1, 2: 1, 4: 2, 6: 3}),
        ([1] * 5, {1: 1, 2: 2, 4: 4, 5: 5}),
    ],
)
def test_hosts_fill_in_turn_and_a_row_plans_for_its_own_link(ranks_by_host, hosts_by_row):
    plan = make_plan(cluster(ranks_by_host), like=None)
    assert {n: plan.resources.hosts_of(n) for n in plan.worker_counts} == hosts_by_row
    for workers in plan.worker_counts[1:]:
        beta = MEMORY.beta if hosts_by_row[workers] == 1 else 0.8e-9
        assert plan.setting("resnet50", workers).network.beta == beta
    assert "server" in text_of(plan)


@pytest.mark.parametrize(
    ("ranks_by_host", "server_hosts", "servers", "is_like_the_survey"),
    [
        ([4], 0, "ps", False),
        ([4, 4], 0, "ps:group=4", True),
        ([4, 2], 0, "ps:group=2", False),
        ([2, 1], 0, "ps", False),
        ([4], 1, "ps:servers=1,group=4", True),
        ([4, 4], 2, "ps:servers=2,group=4", True),
    ],
)
def test_servers_are_grouped_by_host_and_their_cells_say_so(
    ranks_by_host, server_hosts, servers, is_like_the_survey
):
    plan = make_plan(cluster(ranks_by_host, server_hosts=server_hosts), like=None)
    workers = sum(ranks_by_host)
    architecture = variant_of("WFBP-PS", plan.setting("resnet50", workers), "").architecture
    assert str(architecture) == servers
    assert ("as in the survey" in text_of(plan)) == is_like_the_survey

    for cell in table({}, {}, plan, workers):
        has_servers = cell.workers > 1 and cell.method.endswith("-PS")
        marks = (architecture.group, server_hosts) if has_servers else (1, 0)
        assert (cell.group, cell.server_hosts) == marks


def test_the_last_hosts_each_give_one_rank_to_the_servers():
    hosts = [0, 0, 2, 2, 4, 4, 4]
    comms = [SimpleNamespace(hosts=hosts, rank=rank) for rank in range(len(hosts))]
    assert [comm.rank for comm in comms if resources.is_used(comm, 2)] == [0, 1, 2, 4]
    assert all(resources.is_used(comm, 0) for comm in comms)
    with pytest.raises(ConfigurationError, match="at least 4 hosts"):
        resources.is_used(comms[0], 3)


@pytest.mark.parametrize("ranks", [4, 32])
def test_a_quick_plan_is_short_and_stands_for_the_same_link(ranks):
    described = cluster([ranks], ranks_per_core=ranks / 2)
    full = make_plan(described, like=None)
    quick = make_plan(described, like=None, quick=True)
    assert quick.worker_counts == [1, ranks]
    assert quick.estimated_seconds() <= QUICK_SECONDS < full.estimated_seconds()
    assert quick.scale <= full.scale / 3
    assert quick.stands_for == pytest.approx(full.stands_for)
    assert f"by {quick.shortening:g}." in text_of(quick)
    assert f"stretched by {full.stretch:g}." in text_of(quick)


@pytest.mark.parametrize("ranks_per_core", [1, 4])
@pytest.mark.parametrize("speed", [20e6, 1e9])
def test_like_keeps_the_ratio_of_transfer_to_computation(speed, ranks_per_core):
    plan = make_plan(cluster([4, 4], speed, ranks_per_core), like=10e9)
    scaled = plan.setting("bert_base", 8).workload
    real = workload("bert_base")
    ratio = scaled.bytes / speed / scaled.seconds
    assert ratio == pytest.approx(real.bytes / 10e9 / real.seconds, rel=0.01)
    assert "stands for one of 10 Gbit/s." in text_of(plan)


@pytest.mark.parametrize("hosts", [[2], [4, 4]])
def test_too_little_memory_shrinks_the_models_and_says_what_that_changes(hosts):
    plan = make_plan(cluster(hosts, free_bytes=VECTORS * BERT_BYTES / 4), like=None)
    assert plan.scale == 0.25
    assert plan.stands_for == pytest.approx(4 * plan.resources.speed)
    assert all(word in text_of(plan) for word in ("Memory", "25%", "stands for", "raises"))


@pytest.mark.parametrize(
    ("described", "like", "remedy"),
    [
        (cluster([2], free_bytes=10e6), None, "fewer ranks"),
        (cluster([2], free_bytes=-1e9), None, "fewer ranks"),
        (cluster([1]), 10e9, "start more"),
        (cluster([1, 1], 25e9), 10e9, "omit --like"),
        (cluster([1, 1], 2e5), 10e9, "less than 2 Gbit/s"),
    ],
)
def test_an_impossible_plan_is_refused_with_a_remedy(described, like, remedy):
    with pytest.raises(ConfigurationError, match=remedy):
        make_plan(described, like)


def test_scaling_runs_alone_and_like_needs_it():
    assert parse(["links", "--only", "scaling", "--like", "10gbit"]).like == 10e9
    for arguments in (["--only", "scaling,bytes"], ["--only", "scaling", "--like", "10"]):
        with pytest.raises(SystemExit):
            parse(["links", *arguments])
    for option in (["--like", "10gbit"], ["--quick"], ["--server-hosts", "1"]):
        with pytest.raises(ConfigurationError, match=f"{option[0]}.*--only scaling"):
            links(parse(["links", *option]))


def test_hosts_on_one_kernel_share_its_memory_and_a_process_has_its_own_limit(monkeypatch):
    comm = SimpleNamespace(allgather=lambda value: [value] * 8)
    monkeypatch.setattr(resources, "free_bytes", lambda: 16e9)
    monkeypatch.setattr(resources, "process_sizes", lambda: {"VmSize": 1e9})
    limits = dict.fromkeys(resources.PROCESS_LIMITS.values(), resource.RLIM_INFINITY)
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (limits[kind], None))
    assert 1.8e9 < resources.memory_per_rank(comm) < 2e9
    limits[resource.RLIMIT_AS] = 2e9
    assert 0.5e9 < resources.memory_per_rank(comm) < 1e9


def test_the_share_of_a_core_is_that_of_the_busiest_host(monkeypatch):
    comm = SimpleNamespace(hosts=[0, 0, 2, 2], allgather=lambda own: [1.0, 1.0, 0.4, own])
    monkeypatch.setattr(resources, "barrier", lambda _: None)
    monkeypatch.setattr(resources, "perf_counter", count(step=2.0).__next__)
    monkeypatch.setattr(resources, "process_time", count(step=0.2).__next__)
    assert resources.ranks_per_core(comm) == pytest.approx(4)


def timed(median, spread=0.01):
    return TimedRun([median * (1 - spread), median, median, median * (1 + spread)], True)


def table(resnet, bert, plan=None, workers=8):
    """Return the cells of one and of all workers; other methods take 4 seconds, and one takes 1."""
    plan = plan or make_plan(cluster([4, 4]), like=None)
    cells = []
    for model, runs in zip(MODELS, (resnet, bert), strict=True):
        cells += make_row(plan, model, 1, {}, timed(1.0))
        cells += make_row(plan, model, workers, dict.fromkeys(METHODS, timed(4)) | runs, timed(1))
    return cells


def test_a_cell_is_a_share_of_linear_speedup_beside_the_surveys():
    cells = table({"MG-WFBP": timed(1.25)}, {})
    assert [cell.efficiency for cell in cells[:10]] == [*[1] * 7, 0.25, 0.25, 0.8]
    ours, theirs = (line.split() for line in row_lines(cells[7:14]))
    assert ours[:5] == ["8", "2", "25", "25", "80"]
    assert theirs[1:] == ["63", "89", "98", "65", "59", "100", "100", "10GbE-TCP"]


@pytest.mark.parametrize(
    ("described", "like", "workers", "networks"),
    [
        (cluster([4, 4], 1e8), 10e9, 8, {"10GbE-TCP"}),
        (cluster([4, 4], 1e8), 100e9, 4, {"100GbE-TCP", "100GbIB-RDMA"}),
        (cluster([4, 4], 1e8), 25e9, 8, set()),
        (cluster([4, 2], 1e8), 10e9, 6, set()),
        (cluster([2, 2], 1e8), 10e9, 4, set()),  # the survey's four GPUs were one host
        (cluster([2] * 4, 1e8), 10e9, 8, set()),
        (cluster([8, 8], 1e8), 10e9, 8, set()),
        (cluster([4, 4], 1e8, server_hosts=2), 10e9, 8, {"10GbE-TCP"}),
        (cluster([4, 4], 1e8, server_hosts=2), 10e9, 4, set()),  # and they used no network
        (cluster([4, 4], 1e9, free_bytes=1e8), 10e9, 8, set()),  # it stands for a faster link
    ],
)
def test_the_survey_is_shown_only_for_its_own_links_and_workers(described, like, workers, networks):
    assert set(table({}, {}, make_plan(described, like), workers)[-1].survey) == networks


def test_a_method_is_fastest_only_beyond_the_spread_of_the_steps():
    clear = {"MG-WFBP": timed(1.1), "WFBP-PS": timed(1.2)}
    noisy = {"MG-WFBP": timed(2.1), "WFBP-PS": timed(2.2, spread=0.1)}
    resnet, bert, *_ = answer(table(clear, noisy))
    assert "MG-WFBP is fastest" in resnet
    assert "WFBP-PS" not in resnet
    assert "fastest" not in bert
    assert "WFBP-PS" in bert


@pytest.mark.parametrize(("seconds", "word"), [(3, "worse"), (2.01, "alike"), (1.5, "better")])
def test_the_models_are_compared_as_they_were_measured(seconds, word):
    *_, intensity, outcome = answer(table({"BSP-PS": timed(2)}, {"BSP-A2A": timed(seconds)}))
    assert intensity.startswith("BERT-Base")
    assert word in outcome


def test_a_wrong_model_gets_no_efficiency_and_no_ranking():
    cells = table({"WFBP-PS": timed(1.1)._replace(ends_at_sgd_model=False)}, {})
    assert row_lines(cells[7:14])[0].split()[-2] == "FAILS"
    (line,) = answer(cells)
    assert "WFBP-PS on ResNet-50" in line


@pytest.mark.slow
def test_the_figure_has_the_speedup_of_each_method():
    pytest.importorskip("matplotlib")
    resnet, _ = speedup_figure(table({"MG-WFBP": timed(1.25)}, {})).axes
    lines = {line.get_label(): line.get_xydata().tolist() for line in resnet.lines}
    assert set(lines) == {"linear", *METHODS}
    assert lines["MG-WFBP"] == [[1, 1], [8, 6.4]]


def simulated(method):
    """Return the median step of a run with sampled gradients, and whether its model is right."""
    setting = make_plan(cluster([1, 1], 1e7), like=10e9).setting("resnet50", 2)
    setting = replace(setting, network=replace(setting.network, gamma=0.0))
    simulator = Simulator(2, setting.network)
    with backward_times_file(setting) as path:
        variant = variant_of(method, setting, path)
        rounds = sampled_rounds(has_priority=False)
        layout = setting.workload.layout
        problem = SampledQuadratic(setting.workers, layout, lambda: simulator.now, rounds)
        job = measuring.timed_job(variant, setting, problem, rounds)
        results = simulator.run(partial(rank_program, job))
    is_right = all(problem.is_sgd_model(result.x, rounds) for result in results)
    return np.median(measuring.step_seconds(problem)), is_right


@pytest.mark.slow
def test_a_library_without_overlap_loses_the_gain(monkeypatch):
    whole, _ = simulated("BSP-A2A")
    assert simulated("WFBP-A2A") == (pytest.approx(0.77 * whole, rel=0.05), True)

    mark_ready = core.Core.mark_ready

    def all_at_the_end(self, layer):
        for ready in reversed(range(len(self.layout.names))) if layer == 0 else ():
            mark_ready(self, ready)

    monkeypatch.setattr(core.Core, "mark_ready", all_at_the_end)
    assert simulated("WFBP-A2A")[0] > 0.9 * whole


@pytest.mark.slow
@pytest.mark.parametrize(("clock", "entries"), [(2, slice(None)), (6, slice(5, 6))])
def test_a_lost_update_of_a_timed_step_or_one_wrong_entry_is_found(clock, entries, monkeypatch):
    mark_ready = core.Core.mark_ready

    def lose(self, layer):
        if (self.clock, self.comm.rank, layer) == (clock, 1, 50):
            self.replica.g[self.layout.span(layer)][entries] = 0
        mark_ready(self, layer)

    assert simulated("BSP-PS")[1]
    monkeypatch.setattr(core.Core, "mark_ready", lose)
    assert not simulated("BSP-PS")[1]
