"""Ranks of the bench that wait for long wake rarely; on a clock that only their sleeps advance."""

from types import SimpleNamespace

import pytest

from bench.harness import pool


def wake_times(monkeypatch, rank, start=0.0, seconds=10.0):
    """Return when `rank` of 32 on two cores wakes, while no message comes."""
    times = [start]
    clock = SimpleNamespace(monotonic=lambda: times[-1], time=lambda: times[-1])
    monkeypatch.setattr(pool, "time", clock)
    comm = SimpleNamespace(rank=rank, size=32, ranks_per_core=16, allgather=lambda _: [(2, None)])
    comm.uncounted = lambda: comm
    comm.sleep_if_idle = lambda pause: times.append(times[-1] + pause)

    waiting = pool.RankPool(comm, print)
    while times[-1] < seconds:
        waiting._sleep()
    return times[1:]


@pytest.mark.parametrize(("delay", "is_rare"), [(pool.IDLE_DELAY, True), (0, False)])
def test_a_rank_without_tasks_wakes_rarely(monkeypatch, delay, is_rare):
    monkeypatch.setattr(pool, "IDLE_DELAY", delay)
    assert (len(wake_times(monkeypatch, rank=1)) < 70) == is_rare


def test_ranks_without_tasks_wake_together(monkeypatch):
    first, late = (wake_times(monkeypatch, rank=1, start=start) for start in (0.0, 0.013))
    assert first[-5:] == late[-5:]


@pytest.mark.parametrize("rank", [0, 31])
def test_a_task_does_not_wait_long_for_a_rank(monkeypatch, rank):
    times = wake_times(monkeypatch, rank)
    assert max(later - time for time, later in zip(times, times[1:], strict=False)) < 0.05
    assert len(times) < 300
