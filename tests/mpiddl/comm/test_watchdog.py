"""When a waiting rank reports or gives up, and whom it names; on a clock that the test advances."""

from math import inf
from types import SimpleNamespace

import pytest

from mpiddl.comm import watchdog
from mpiddl.errors import Timeout


class Job:
    """Rank 0 of four with timeout=10, in place of its heartbeats. `idle` says who replies what."""

    def __init__(self, monkeypatch, idle, computing=False):
        self.now, self.idle, self.computing = 100.0, idle, lambda: computing
        self.hosts, self.last_reply, self.last_progress = "abcd", [-inf] * 4, -inf
        self.requests = 0
        self.polls = 0
        self.ranks_per_core = 1
        monkeypatch.setattr(watchdog, "time", SimpleNamespace(monotonic=lambda: self.now))
        self.watchdog = watchdog.Watchdog(0, 4, 10, self)
        self.watchdog.check([], restart=True)

    def poll(self, idle):
        self.polls += 1

    def request(self):
        self.requests += 1
        for rank in (1, 2, 3):
            if (idle := self.idle(rank, self.now - 100)) is not None:
                self.last_reply[rank] = self.now
                self.last_progress = max(self.last_progress, self.now - idle)

    def wait(self, seconds):
        for _ in range(round(10 * seconds)):
            self.now += 0.1
            self.watchdog.check([], restart=False)


def test_only_the_time_counts_in_which_no_rank_progresses(monkeypatch, capsys):
    job = Job(monkeypatch, lambda rank, t: max(0, t - 50) if rank == 2 else t)
    job.wait(53)
    assert not capsys.readouterr().err
    job.wait(6)
    assert capsys.readouterr().err.count("no progress") == 2
    with pytest.raises(Timeout, match="All ranks are waiting"):
        job.wait(2)


@pytest.mark.parametrize("frozen_at", [0, 2])
def test_the_silent_ranks_are_named_with_their_hosts(monkeypatch, frozen_at):
    job = Job(monkeypatch, lambda rank, t: t if rank == 2 or t < frozen_at else None)
    with pytest.raises(Timeout, match=r"Held up by rank 1 on host b; rank 3 on host d \("):
        job.wait(11)


def test_the_report_names_the_users_own_mpi_call_and_a_remedy(monkeypatch, capsys):
    Job(monkeypatch, lambda rank, t: None).wait(5)
    report = capsys.readouterr().err
    assert "your own MPI call" in report
    assert "mpiddl.allreduce(0.0)" in report


@pytest.mark.parametrize(
    ("ranks_per_core", "timeout", "polls"),
    [(0.5, 10, 50), (10, 10, 5), (10, 0.8, 20), (10, 0.1, 50)],
)
def test_ranks_on_a_shared_core_poll_less_often_if_the_timeout_allows(
    monkeypatch, ranks_per_core, timeout, polls
):
    job = Job(monkeypatch, lambda rank, t: t)
    job.ranks_per_core = ranks_per_core
    job.watchdog.timeout = timeout
    for _ in range(10_000):  # one second
        job.now += 1e-4
        job.watchdog.progressed()
    assert job.polls == pytest.approx(polls, abs=1)


def test_a_short_wait_sends_nothing(monkeypatch):
    job = Job(monkeypatch, lambda rank, t: t)
    job.wait(0.4)
    assert job.requests == 0
    job.wait(0.2)
    assert job.requests == 1


def test_a_suspended_job_does_not_time_out_when_it_continues(monkeypatch):
    job = Job(monkeypatch, lambda rank, t: None)
    job.now += 3600
    job.wait(9)
    with pytest.raises(Timeout):
        job.wait(2)


def test_emulated_computation_is_no_stall(monkeypatch, capsys):
    Job(monkeypatch, lambda rank, t: None, computing=True).wait(20)
    assert not capsys.readouterr().err
