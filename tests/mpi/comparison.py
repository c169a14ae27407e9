"""Helpers that compare MPI runs with simulations on rank 0."""

from dataclasses import replace

import numpy as np

from mpiddl.comm.simulated import Network
from mpiddl.event_log import replay_order_of
from mpiddl.train import run, simulate


def curves_agree(one, other, without):
    """Return whether two curves are equal, except for the columns in `without`."""
    names = [name for name in one.as_dict() if name not in without]
    return all(np.array_equal(one[name], other[name], equal_nan=True) for name in names)


def duration(comm, this):
    """Return the seconds that a run takes here without delays: the unit of a straggler's delay."""
    comm.rendezvous()
    began = comm.now()
    run(replace(this, compute_seconds=0.0), comm)
    return max(comm.allgather(comm.now() - began))


def compare(comm, this, without=("seconds",)):
    """Assert that MPI and the simulator are bitwise identical; return both results on rank 0."""
    real = run(this, comm)
    models, pair = comm.gather(real.x), None
    if comm.rank == 0:
        simulated = simulate(this)
        assert np.array_equal(models, [one.x for one in simulated])
        assert curves_agree(real.curve, simulated[0].curve, without)
        pair = real, simulated[0]
    comm.rendezvous()
    return pair


def follow(comm, this, without):
    """Assert that MPI replays a simulated run bitwise; return both results on rank 0."""
    once = simulate(this, Network(1e-5, 1e-9), shuffle=1) if comm.rank == 0 else None
    replay_order = comm.allgather(once and replay_order_of(once[0].events))[0]
    again = run(replace(this, replay_order=replay_order), comm)
    models = comm.gather(again.x)
    if once is None:
        return None
    assert np.array_equal(models, [one.x for one in once])
    assert curves_agree(again.curve, once[0].curve, without)
    return again, once[0]
