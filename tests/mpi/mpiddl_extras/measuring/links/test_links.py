"""The measurements of `links`, with ranks in place of hosts."""

from itertools import count

import numpy as np
import pytest

from bench.harness.timing_model import ConstantGradient
from bench.perfmodel.machine import MachineCosts, median_timing
from bench.perfmodel.workload import Layer, Workload
from bench.schedules.methods import Setting
from mpiddl.comm.simulated import Network
from mpiddl.layout import Layout
from mpiddl_extras.measuring.links import (
    CHECKS,
    advised,
    allreduce,
    command,
    compression,
    counters,
    overlap,
    timed_steps,
)
from mpiddl_extras.measuring.links.command import RUNNERS
from mpiddl_extras.measuring.links.hosts import Placement
from mpiddl_extras.measuring.speed.collectives import AllreduceCase
from mpiddl_extras.measuring.timing_runs import time_runs, timing_run

pytestmark = pytest.mark.mpi
FAST = MachineCosts(median_timing([1e-5]), median_timing([1e-8]), median_timing([1e-10]), 1 << 20)


@pytest.fixture(autouse=True)
def three_ranks(comm):
    if comm.size != 3:
        pytest.skip("three ranks cover this test")


def test_all_measurements_are_returned_on_rank_0(comm, monkeypatch):
    monkeypatch.setattr(allreduce, "CASES", (AllreduceCase(1 << 10, np.float32, 1, 2),))
    monkeypatch.setattr(allreduce, "_predicted", lambda *_: 1.0)  # sympy takes a second
    for module in (allreduce, command, compression):
        monkeypatch.setattr(module, "measure_machine", lambda _: FAST)
    monkeypatch.setattr(counters, "ENTRIES", 1 << 12)
    for module in (overlap, advised):
        monkeypatch.setattr(module, "PHASE_SECONDS", 1e-3)
    monkeypatch.setattr(advised, "REPETITIONS", 1)
    small = Workload("small", 1, 1e-3, [Layer(name, (100, 100), 1.0) for name in "abc"])
    monkeypatch.setattr("bench.schedules.methods.workload", lambda _: small)
    monkeypatch.setattr(advised, "GRADIENT_SECONDS", (1e-3,))
    monkeypatch.setattr(advised, "ALTERNATIVES", 1)
    monkeypatch.setattr(compression, "COMPRESSORS", ("sign",))
    monkeypatch.setattr(compression, "REPETITIONS", 1)
    monkeypatch.setattr(counters, "EXCHANGES", counters.EXCHANGES[:2])
    monkeypatch.setattr(compression, "ENTRIES", 1 << 12)
    found = {name: [*RUNNERS[name](comm, Placement(3, 1), FAST)] for name in CHECKS}
    if comm.rank:
        assert not any(found.values())
        return
    # no traffic leaves this machine, so the interface counter checks must fail
    judged = [one for one in found["bytes"] if one.limit is not None]
    assert [one.unit for one in judged] == ["% off counters", "% off counters", "% off formula"]
    assert all(one.median > 90 and not one.holds for one in judged)
    assert {one.label.partition(",")[0] for one in found["fixed"]} == {
        "plain mpi4py",
        "ring",
        "halving_doubling",
    }
    assert found["overlap"][0].limit == overlap.MAX_PLANNED_RATIO
    assert [one.limit for one in found["overlap"]][-3:] == [None, overlap.MIN_OVERLAP, 0]
    records = found["overlap"][-1].schedules
    assert [(one.backend, one.workers) for one in records] == 21 * [("mpi", 3)]
    assert not any("final model" in one.reason for one in records)
    assert [one.median >= 1 for one in found["advice"]] == [True]
    assert [one.label.partition(",")[2] for one in found["compression"]] == [" between hosts"]


def test_step_time_is_compute_plus_exposed_communication(comm):
    model = ConstantGradient(comm.size, Layout(("a", "b"), ((8, 8), (8, 8))))
    lines = ("bsp / allreduce / identity / whole", "local:16 / allreduce / identity / whole")
    taken = time_runs(comm, [timing_run(model, line, 2e-3) for line in lines], 2)
    if comm.rank == 0:
        assert taken.shape == (2, 2, 2)
        steps, exposed = taken[..., 0], taken[..., 1]
        assert (steps - exposed >= 0.9 * 2e-3).all()
        assert (exposed >= 0).all()


def test_waiting_for_a_core_is_not_counted_as_the_cost_of_a_bucket(comm, monkeypatch):
    monkeypatch.setattr(timed_steps, "MESSAGE_ROUNDS", 2)
    monkeypatch.setattr(timed_steps, "perf_counter", count(step=3.0).__next__)
    monkeypatch.setattr(timed_steps, "process_time", count(step=1.0).__next__)
    setting = timed_steps.with_host_costs(comm, Setting("resnet50", comm.size, Network(2e-5, 8e-7)))
    assert setting.host_bucket_seconds == pytest.approx(1 / len(setting.workload.layers))
