"""Timelines show the recorded events in a consistent order."""

import json
from dataclasses import asdict, replace
from itertools import pairwise

import pytest

from bench.harness.timelines import simulated_timeline
from bench.harness.timelines.bars import STEPS, Timeline
from bench.harness.timelines.model import schedule_runs
from bench.output.schema import build
from bench.perfmodel.cluster import NETWORKS
from bench.report.timelines import section
from mpiddl.schedule import schedules

NETWORK = NETWORKS["10gbe"].network


@pytest.fixture(scope="module")
def found():
    return {
        name: simulated_timeline(name, run, NETWORK) for name, run in schedule_runs(NETWORK).items()
    }


def faults(one: Timeline) -> set[str]:
    """Return the inconsistencies in a timeline of two whole steps."""
    wrong, layers = set(), len(one.sizes)
    for bars in one.workers:
        computed = sorted((b for b in bars if b.what != "message"), key=lambda bar: bar.begin)
        sent = sorted((b for b in bars if b.what == "message"), key=lambda bar: bar.begin)
        for row in (computed, sent):
            if any(b.begin < a.end * (1 - 1e-9) for a, b in pairwise(row)):
                wrong.add("two things at once")
        order = [*range(layers), *reversed(range(layers))] * STEPS
        if [bar.first for bar in computed] != order:
            wrong.add("layers out of order")
        for layer in range(layers):
            ready, *_ = (b.end for b in computed if b.what == "backward" and b.first == layer)
            read = [b.begin for b in computed if b.what == "forward" and b.first == layer][1]
            if not any(b.first <= layer <= b.last and ready <= b.end <= read for b in sent):
                wrong.add("a layer is read before it was sent")
    return wrong


def test_a_network_without_costs_has_timelines_without_waiting():
    free = replace(NETWORK, alpha=0.0, beta=0.0, gamma=0.0)
    timelines = [simulated_timeline(name, run, free) for name, run in schedule_runs(free).items()]
    assert max(one.wait_fraction for one in timelines) == pytest.approx(0)
    assert list(section(timelines))


def test_every_schedule_has_a_consistent_timeline(found):
    assert set(found) == set(schedules)
    run = schedule_runs(NETWORK)["whole"]
    for one in found.values():
        assert not faults(one), one.schedule
        assert one.step_seconds >= run.compute_seconds
        assert one.wait_fraction == pytest.approx(
            1 - run.compute_seconds / one.step_seconds, abs=0.06
        )  # a cold start
    assert max(found.values(), key=lambda one: one.step_seconds).schedule == "whole"


def test_an_inconsistent_timeline_is_detected(found):
    one = found["layerwise"]
    early = [replace(b, begin=b.begin * 0.9) if b.what == "message" else b for b in one.workers[0]]
    assert "two things at once" in faults(replace(one, workers=[early]))
    unsent = [bar for bar in one.workers[0] if (bar.what, bar.first) != ("message", 3)]
    assert faults(replace(one, workers=[unsent])) == {"a layer is read before it was sent"}


def test_timelines_are_drawn_from_their_file(found):
    assert not list(section([]))
    read = [build(Timeline, json.loads(json.dumps(asdict(one))), "here") for one in found.values()]
    assert read == list(found.values())
    ((_, _, drawn),) = section([*read, *(replace(one, backend="mpi") for one in read)])
    assert drawn.count("<figure") == 2 * len(found)
    places = [
        drawn.index(f"<b>{name}</b>") for name in sorted(found, key=lambda n: found[n].step_seconds)
    ]
    assert places == sorted(places)  # the quickest first


def test_measured_timelines_are_set_apart_from_those_of_the_simulated_model(found):
    ((_, _, drawn),) = section([found["whole"], replace(found["whole"], backend="mpi")])
    above, _, below = drawn.partition("A different model")
    assert ">Simulated<" in above
    assert ">Measured under MPI<" in below
