"""Pairwise averaging shares its receive buffers among the neighbours, with the same results."""

import tracemalloc

import numpy as np
import pytest

import mpiddl
from mpiddl.architecture import pairwise, request_buffers
from tests.mpi.mpiddl import test_trainer as training
from tests.mpi.mpiddl.architecture import test_neighbours as neighbours

pytestmark = [pytest.mark.mpi(min_size=3), pytest.mark.slow]
VARIANT = "asp / pairwise:complete"


@pytest.fixture(autouse=True)
def one_buffer_for_any_request(monkeypatch):
    monkeypatch.setattr(pairwise, "LONG_REQUEST_BYTES", 0)
    monkeypatch.setattr(pairwise, "SHARED_BUFFERS", 1)
    monkeypatch.setattr(request_buffers, "SHARED_BUFFERS", 1)


@pytest.mark.parametrize("parts", ["identity / layerwise", "fp16 / whole"])
def test_mpi_and_the_simulator_replay_each_other(comm, parts):
    neighbours.test_the_simulator_replays_an_mpi_run(comm, f"{VARIANT} / {parts}", early=True)
    neighbours.test_mpi_replays_a_simulated_run(comm, f"{VARIANT} / {parts}")


def test_no_step_is_lost_in_a_restart(comm, tmp_path, monkeypatch):
    folder = comm.allgather(tmp_path)[0]
    training.test_unequal_steps_all_reach_the_model(comm, folder, VARIANT, monkeypatch)


def test_further_neighbours_take_no_memory(comm, monkeypatch):
    gradient = np.ones(2**19)

    def models_held():
        tracemalloc.start()
        with mpiddl.Trainer(gradient, VARIANT, comm) as trainer:
            trainer.step(gradient)
            mpiddl.allreduce(0.0, comm)  # all requests are answered
            held_bytes, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        return held_bytes / gradient.nbytes

    models_held()  # imports and caches
    shared = models_held()
    monkeypatch.setattr(pairwise, "LONG_REQUEST_BYTES", np.inf)
    assert models_held() - shared == pytest.approx(comm.size - 2, abs=0.3)
