"""Closing leaves neither shared memory nor heartbeats behind."""

import time
from math import inf

import numpy as np
import pytest

import mpiddl

pytestmark = pytest.mark.mpi

SHARED = ["bsp / allreduce:auto", "ssp:1 / allreduce:auto", "bsp / shared", "local:2 / shared"]


@pytest.mark.parametrize("variant", SHARED)
def test_a_closed_trainer_frees_its_shared_memory(comm, windows, variant):
    with mpiddl.Trainer({"w": np.zeros((2, 3))}, f"{variant} / sgd:0.5") as t:
        t.step({"w": np.ones((2, 3))})
        assert any(windows) or comm.size == 1
    assert not any(windows)
    assert t.params["w"].tolist() == [[-0.5] * 3] * 2


@pytest.mark.parametrize("variant", SHARED)
def test_a_run_frees_its_shared_memory(comm, windows, variant):
    mpiddl.run(mpiddl.Run(mpiddl.Variant.parse(variant), mpiddl.problem("nc", comm.size), 2))
    assert not any(windows)


def test_shared_parameters_stay_valid_while_one_rank_holds_them(windows):
    with mpiddl.Trainer(np.zeros(3), "bsp / shared / sgd:0.5") as t:
        held = t.params if t.rank == 0 else t.params.copy() - 0.5
        t.step(np.ones(3))
    mpiddl.MPICommunicator().close()
    assert all(windows)
    assert held.tolist() == [-0.5] * 3
    del held
    mpiddl.MPICommunicator().close()
    assert not any(windows)


def test_heartbeats_report_the_latest_progress(comm):
    heartbeats, began = comm.heartbeats, time.monotonic()
    heartbeats.request()
    heartbeats.request()
    assert heartbeats._sent.sum() == comm.size - 1
    everyone = None
    while everyone is None or not everyone.Test():
        heartbeats.poll(1e6 * (1 + comm.rank))
        if everyone is None and heartbeats.last_reply.count(-inf) == 1:
            everyone = comm._out_of_band.Ibarrier()
        time.sleep(0.001)
    if comm.size > 1:
        assert round((began - heartbeats.last_progress) / 1e6) == (1 if comm.rank else 2)


def test_unanswered_requests_do_not_reach_a_later_communicator():
    for _ in range(3):
        with mpiddl.MPICommunicator() as comm:
            comm.heartbeats.poll(0.0)
            assert comm.heartbeats._received == 0
            comm.rendezvous()
            comm.heartbeats.request()


@pytest.mark.mpi(min_size=2)
def test_a_worker_that_leaves_its_group_is_told_that_asynchrony_has_no_groups(comm):
    def train():
        with mpiddl.Trainer(np.ones(2), f"bsp / ps:group={comm.size}", comm) as trainer:
            for _ in range(2 if comm.rank else 1):
                trainer.step(np.ones(2))

    with pytest.raises(mpiddl.ConfigurationError, match="ssp or asp.*without groups"):
        train()
