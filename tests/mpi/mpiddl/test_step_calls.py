"""A short step is mostly Python, so the number of its calls is bounded."""

import sys

import numpy as np
import pytest

import mpiddl

pytestmark = pytest.mark.mpi


def count_calls(function, argument):
    """Count the calls and resumed generators in mpiddl, but not those of polling, which vary."""
    calls = 0
    polling = None  # the outermost frame that polls

    def count(frame, event, _):
        nonlocal calls, polling
        module = frame.f_globals.get("__name__", "")
        if event == "return" and frame is polling:
            polling = None
        elif event == "call" and polling is None and module.startswith("mpiddl."):
            if module == "mpiddl.comm.watchdog" or frame.f_code.co_name == "idle":
                polling = frame
            else:
                calls += 1

    sys.setprofile(count)
    try:
        function(argument)
    finally:
        sys.setprofile(None)
    return calls


def test_nested_parameters_take_no_call_for_each_array():
    from mpi4py import MPI

    def calls(arrays):
        params = {"blocks": [{"w": [np.ones(2) for _ in range(arrays)]}]}
        with mpiddl.Trainer(params, "bsp / sgd:0.1", comm=MPI.COMM_SELF) as trainer:
            return min(count_calls(trainer.step, params) for _ in range(5))

    assert calls(100) == calls(1)


@pytest.mark.parametrize(
    ("architecture", "limit"), [("allreduce", 100), ("ps", 130), ("gossip:ring", 95)]
)
def test_a_step_on_two_ranks_makes_few_calls(architecture, limit):
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    if world.size < 2:
        pytest.skip("needs two ranks")
    pair = world.Split(0 if world.rank < 2 else MPI.UNDEFINED)
    calls = 0
    if pair != MPI.COMM_NULL:
        gradient = np.ones(1000)
        variant = f"bsp / {architecture} / sgd:0.1"
        with mpiddl.Trainer(np.zeros(1000), variant, comm=pair) as trainer:
            calls = min(count_calls(trainer.step, gradient) for _ in range(20))
        pair.Free()
    assert 0 < max(world.allgather(calls)) <= limit
