"""Summaries of repetitions, and their limits."""

import numpy as np
import pytest

from bench.compare.compressors import timer
from mpiddl_extras.measuring.speed import auto, compressors
from mpiddl_extras.measuring.speed.collectives import MPI_ALLREDUCE
from mpiddl_extras.measuring.speed.measure import Measurement, summarize
from mpiddl_extras.measuring.speed.simulator import MIN_RATE, message_rate
from tests.cost import FakeTime


def test_median_and_quartiles():
    measure = summarize("it", "x", [5.0, 1.0, 2.0, 4.0, 3.0], 3.0)
    assert (measure.low, measure.median, measure.high) == (2.0, 3.0, 4.0)
    assert measure.holds


@pytest.mark.parametrize(
    ("limit", "at_least", "holds"),
    [
        (None, False, True),
        (1.0, False, True),
        (0.9, False, False),
        (0.9, True, True),
        (1.1, True, False),
    ],
)
def test_a_limit_applies_to_the_median(limit, at_least, holds):
    assert Measurement("it", "x", 1.0, 0.0, 9.0, limit, at_least).holds is holds


@pytest.mark.parametrize(("speedup", "holds"), [(0.47, True), (0.33, False)])
def test_a_short_allreduce_of_half_the_usual_speed_fails(speedup, holds):
    seconds = {MPI_ALLREDUCE: 1.0, "auto": 1 / speedup, "zero-copy": 1.0, "ring": 10.0}
    timings = {name: np.full(3, value) for name, value in seconds.items()}
    shortest = min(auto.CASES, key=lambda case: case.nbytes)
    against_mpi, _, against_fixed = auto._rows(shortest, timings, True, True)
    assert against_mpi.holds == holds
    assert (against_fixed.unit, against_fixed.holds) == ("x ring", True)


@pytest.mark.slow
def test_the_simulator_is_measured_against_its_limit():
    measure = message_rate()
    assert measure.limit == MIN_RATE
    assert measure.holds == (measure.median >= MIN_RATE)


def test_every_compressor_is_measured_and_some_have_limits(monkeypatch):
    for name, size in (
        ("ENTRIES", 2**10),
        ("LONG_ENTRIES", 2**11),
        ("REPETITIONS", 2),
        ("VECTORS", 2),
    ):
        monkeypatch.setattr(compressors, name, size)
    rows = {row.label: row for row in compressors.time_compressors()}
    assert len(compressors.typical_specs()) > 12
    assert {
        f"{text} {way}" for text in compressors.typical_specs() for way in ("enc", "dec")
    } <= set(rows)
    assert rows["topk enc"].limit == rows["topk enc, 25M"].limit == 10
    for name in ("powersgd:4 summed", "qsgd:127 enc", "qsgd:127,dither=recycled enc"):
        assert rows[name].limit is None
    assert rows["qsgd:127 enc, 25M"].limit == 11
    assert rows["qsgd:127,dither=recycled enc, 25M"].limit == 2.5
    assert rows["powersgd:4 summed, 25M"].limit == 5
    assert all(row.median > 0 for row in rows.values())


def test_times_are_relative_to_a_memory_copy(monkeypatch):
    clock = FakeTime()
    monkeypatch.setattr(timer, "time", clock)
    monkeypatch.setattr(timer, "_copy", lambda *_: clock.sleep(3.0))
    ratios = timer.CompressorTimer(8, 12).time_in_copies(15, lambda *_: clock.sleep(6.0))
    assert np.array_equal(ratios, np.full((15, 1), 2.0))
