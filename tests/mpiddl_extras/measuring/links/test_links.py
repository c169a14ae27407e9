"""What `links` derives from what it measures."""

from types import SimpleNamespace

import numpy as np
import pytest

from bench.perfmodel.machine import MachineCosts, median_timing
from bench.perfmodel.workload import Layer, Workload
from bench.schedules.measuring import TimedRun
from bench.schedules.methods import METHODS, Setting
from mpiddl import Network
from mpiddl.errors import ConfigurationError
from mpiddl.variant import Variant
from mpiddl_extras.measuring.links import allreduce, overlap
from mpiddl_extras.measuring.links.advised import GRADIENT_SECONDS, _candidates
from mpiddl_extras.measuring.links.allreduce import CASES, PLAIN, lower_bound, rank_groups
from mpiddl_extras.measuring.links.counters import ENTRIES, compare_with_formula, parse_counters
from mpiddl_extras.measuring.links.hosts import Placement, find_placement
from mpiddl_extras.measuring.links.overlap import LAYERS, PHASE_SECONDS, layer_width
from mpiddl_extras.measuring.speed.command import table
from mpiddl_extras.measuring.speed.measure import summarize

INTERFACES = """\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo ..
    lo: 9999      99    0    0    0     0          0         0     9999      99    0    0    0     0
  eth0: 1000      10    0    0    0     0          0         0     2000      20    0    0    0     0
  eth1:    1       1    0    0    0     0          0         0       30       3    0    0    0     0
"""


def ranks_on(*hosts):
    return SimpleNamespace(allgather=lambda _: [*hosts])


def test_hosts_with_equal_rank_counts_are_accepted():
    assert find_placement(ranks_on("a", "a", "b", "b", "c", "c")) == Placement(hosts=3, per_host=2)


@pytest.mark.parametrize("hosts", ["aa", "aab", "abab", "aaabbc"])
def test_other_placements_are_refused_with_a_remedy(hosts):
    with pytest.raises(ConfigurationError, match="make cluster"):
        find_placement(ranks_on(*hosts))


def test_all_interfaces_but_the_loopback_are_counted():
    assert parse_counters(INTERFACES) == (2030, 23)


@pytest.mark.parametrize(
    ("text", "vectors", "holds"),
    [
        ("allreduce:auto / identity", 1.01, True),
        ("allreduce:auto / identity", 0.9, False),
        ("allreduce:auto / fp16", 4.69, True),
        ("allreduce:auto / fp16", 0.5, False),
        ("allreduce:auto,group=8 / fp16", 0.5, True),
        ("allreduce:auto,group=8 / fp16", 4.69, False),
    ],
)
def test_the_kernels_count_must_be_near_the_formula(text, vectors, holds):
    variant = Variant.parse(f"bsp / {text}")
    sent, deviation = compare_with_formula(text, variant, Placement(2, 8), vectors * 4 * ENTRIES)
    assert sent.median == pytest.approx(vectors)
    assert deviation.holds == holds


def test_the_lower_bound_counts_the_traffic_of_a_host():
    machine = SimpleNamespace(beta=SimpleNamespace(value=1e-9))
    assert lower_bound(1000, Placement(2, 4), machine) == pytest.approx(1e-6)
    assert lower_bound(1000, Placement(4, 1), machine) == pytest.approx(1.5e-6)


def test_groups_are_one_rank_per_host_then_two_hosts_then_all():
    assert [group.placement for group in rank_groups(Placement(4, 2))] == [
        Placement(4, 1),
        Placement(2, 2),
        Placement(4, 2),
    ]
    assert [[*group.ranks] for group in rank_groups(Placement(3, 2))] == [
        [0, 2, 4],
        [*range(4)],
        [*range(6)],
    ]
    assert [group.placement for group in rank_groups(Placement(2, 3))] == [
        Placement(2, 1),
        Placement(2, 3),
    ]
    assert [group.placement for group in rank_groups(Placement(5, 1))] == [Placement(5, 1)]


def judged(monkeypatch, group, case, **times):
    """Return whether each row holds if all-reduces take `times` the lower bound."""
    machine = MachineCosts(
        median_timing([2e-5]), median_timing([8e-9]), median_timing([1e-10]), 1 << 20
    )

    def seconds(comm, placement, case, names):
        floor = lower_bound(case.nbytes, group.placement, machine) * case.calls
        alike = dict.fromkeys([*names, PLAIN], 1.1) | {"blocking": 2.0}
        return {name: np.full(3, floor * much) for name, much in (alike | times).items()}

    monkeypatch.setattr(allreduce, "_time_with_plain", seconds)
    rows = allreduce.time_group(None, group, case, machine)
    return {f"{one.label.partition(',')[0]} {one.unit}": one.holds for one in rows}


def test_an_allreduce_is_compared_with_the_plain_one(monkeypatch):
    apart, _, crowded = rank_groups(Placement(4, 2))
    for case in CASES:
        assert all(judged(monkeypatch, apart, case).values())
        slow = judged(monkeypatch, apart, case, ring=1.4)
        assert [row for row, holds in slow.items() if not holds] == [f"ring x {PLAIN}"]
    busy = [judged(monkeypatch, crowded, case, halving_doubling=1.4) for case in CASES]
    assert [rows[f"halving_doubling x {PLAIN}"] for rows in busy] == [True, False]


def test_the_lower_bound_decides_nothing(monkeypatch):
    apart, *_ = rank_groups(Placement(4, 2))
    slow_cores = dict.fromkeys([*apart.algorithms, PLAIN], 2.0)
    assert all(judged(monkeypatch, apart, CASES[1], **slow_cores).values())

    # A slow transport also doubles the measured beta, and so meets the bound.
    assert not judged(monkeypatch, apart, CASES[1], **{PLAIN: 0.55})[f"ring x {PLAIN}"]


def test_halving_doubling_has_no_limit_if_it_must_fold(monkeypatch):
    (three,) = rank_groups(Placement(3, 1))
    rows = judged(monkeypatch, three, CASES[1], ring=2.0, halving_doubling=2.0)
    assert [row for row, holds in rows.items() if not holds] == [f"ring x {PLAIN}"]


def test_the_model_is_sized_for_the_links_and_has_valid_schedules():
    machine = MachineCosts(
        median_timing([2e-5]), median_timing([8e-9]), median_timing([1e-10]), 1 << 20
    )
    edge = layer_width(4, machine)
    assert 1.5 * 4 * LAYERS * edge**2 * 8e-9 == pytest.approx(PHASE_SECONDS, rel=0.01)
    layers = [Layer(f"{number}", (edge, edge), 1.0) for number in range(LAYERS)]
    lines = _candidates(Workload("still", 1, PHASE_SECONDS, layers), 4, machine)
    assert len(set(lines)) == len(lines) > 2
    assert not any(Variant.parse(f"{line} / sgd:1").architecture.servers for line in lines)


@pytest.mark.slow
@pytest.mark.parametrize("seconds", GRADIENT_SECONDS)
def test_the_advice_on_a_slow_link_needs_no_further_hosts(seconds):
    machine = MachineCosts(
        median_timing([2.5e-5]), median_timing([8.4e-8]), median_timing([4e-10]), 1 << 20
    )
    edge = layer_width(4, machine)
    layers = [Layer(f"{number}", (edge, edge), 1.0) for number in range(LAYERS)]
    for text in _candidates(Workload("still", 1, seconds, layers), 4, machine):
        assert not Variant.parse(f"{text} / sgd:1").architecture.servers


@pytest.mark.slow
@pytest.mark.parametrize("gamma", [1e-10, 4e-10])
def test_a_short_step_is_not_advised_to_compress_many_small_buckets(gamma):
    machine = MachineCosts(
        median_timing([2.5e-5]), median_timing([8.4e-8]), median_timing([gamma]), 1 << 20
    )
    edge = layer_width(4, machine)
    layers = [Layer(f"{number}", (edge, edge), 1.0) for number in range(LAYERS)]
    advised, *_ = _candidates(Workload("still", 1, min(GRADIENT_SECONDS), layers), 4, machine)
    assert not (advised.startswith("bsp") and advised.endswith("KB"))


def test_a_single_value_is_printed_without_quartiles():
    rows = table([summarize("once", "s", [2]), summarize("thrice", "s", [1, 2, 3])])
    assert [str(cell) for cell in rows.columns[2].cells] == ["-", "[1.5, 2.5]"]


def checks_of_overlap(overlapping, **costs):
    runs = dict.fromkeys([*METHODS, "planned"], overlapping)
    runs["BSP-A2A"] = TimedRun([1.0], True, exposed_seconds=0.5)
    return [*overlap.check_overlap(Setting("resnet50", 2, Network(2e-5, 8e-8), **costs), runs)]


@pytest.mark.parametrize(("exposed", "holds"), [(0.02, True), (0.1, False)])
def test_too_little_overlap_fails(exposed, holds):
    _, *overlaps = checks_of_overlap(TimedRun([1.0], True, exposed))
    names = "layerwise", "partitioned", "merged", "planned", "best schedule"
    assert [one.label for one in overlaps] == [f"{name}, overlap" for name in names]
    assert overlaps[-1].holds == holds


def test_a_slow_library_does_not_lower_the_achievable_overlap():
    *_, best = checks_of_overlap(TimedRun([1.0], True, 0.1), host_bucket_seconds=2e-3)
    assert best.holds is False


@pytest.mark.parametrize(("step", "holds"), [(1.04, True), (1.1, False)])
def test_a_planned_schedule_slower_than_whole_fails(step, holds):
    planned, *_ = checks_of_overlap(TimedRun([step], True, 0.0))
    assert planned.holds == holds


def machine_at(bits_per_second):
    timings = (median_timing([value]) for value in (1e-5, 8 / bits_per_second, 1e-10))
    return MachineCosts(*timings, 1 << 20)


@pytest.mark.parametrize(("speed", "share"), [(1e9, 1), (100e9, 0.1)])
def test_the_advisors_model_has_a_limit_and_its_times_shrink_with_it(speed, share):
    machine = machine_at(speed)
    nbytes = 4 * LAYERS * layer_width(4, machine) ** 2
    assert nbytes <= overlap.MAX_MODEL_BYTES
    assert overlap.phase_share(4, machine) == pytest.approx(share)
    assert 1.5 * nbytes * 8 / speed == pytest.approx(share * PHASE_SECONDS, rel=0.01)


@pytest.mark.parametrize(("speed", "stands_for"), [(100e6, "10 Gbit/s"), (10e9, "120 Gbit/s")])
def test_overlap_names_the_link_that_it_stands_for(speed, stands_for):
    machine = machine_at(speed)
    setting = Setting("resnet50", 2, Network(1e-5, 8 / speed), stretch=overlap.STRETCH)
    record = overlap.judge("BSP-A2A", setting, TimedRun([1.0], True), "mpi")
    notice = " ".join(overlap.other_link_notice(record, machine))
    assert all(text in notice for text in ("not for your link", stands_for, "--only scaling"))
    assert not overlap.other_link_notice(record, machine_at(8 / record.beta))
