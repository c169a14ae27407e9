"""Tasks that rank 0 hands out are done once each, and come back in order."""

import numpy as np
import pytest

from bench.harness.pool import map_on_ranks
from mpiddl.errors import ConfigurationError

pytestmark = pytest.mark.mpi


@pytest.fixture(params=["own cores", "one core"])
def placed(request, comm, monkeypatch):
    monkeypatch.setattr(comm, "ranks_per_core", 1 if request.param == "own cores" else comm.size)
    return comm


@pytest.mark.parametrize("tasks", [0, 1, 13])
def test_every_task_is_done_once_and_returned_in_order(placed, tasks):
    done = []

    def work(number):
        done.append(number)
        return np.full(50_000, number)  # too long to be sent eagerly

    results = map_on_ranks(placed, work, range(tasks))
    assert [result[-1] for result in results] == ([] if placed.rank else [*range(tasks)])
    by_rank = placed.allgather(done)
    assert sorted(number for numbers in by_rank for number in numbers) == [*range(tasks)]
    if tasks > placed.size:
        assert sum(map(bool, by_rank)) == placed.size // placed.ranks_per_core
        assert bool(by_rank[0]) == (placed.ranks_per_core == 1)


def test_an_error_of_a_task_is_raised_on_all_ranks_and_leaves_no_message(placed):
    def work(number):
        if number == 2:
            raise ConfigurationError("task 2 is invalid")
        return number

    with pytest.raises(ConfigurationError, match="task 2 is invalid"):
        map_on_ranks(placed, work, range(9))
    assert map_on_ranks(placed, abs, [-5, -6]) == ([] if placed.rank else [5, 6])


def test_rank_0_does_what_the_others_cannot_import(placed):
    def work(number):
        if placed.rank:
            raise ImportError("No module named 'matplotlib'")
        return number

    assert map_on_ranks(placed, work, range(5)) == ([] if placed.rank else [*range(5)])
