"""Training on a fabric without matched probes."""

from importlib.util import find_spec

import pytest

from tests.launcher import launch, mpirun

pytestmark = [pytest.mark.slow, pytest.mark.skipif(mpirun() is None, reason="no mpirun")]

FABRIC = """
from mpi4py import MPI

def refuse(*arguments, **options):
    raise NotImplementedError("no matched probes")

methods = dict.fromkeys(["Mprobe", "Improbe", "mprobe", "improbe"], refuse)
world = type("Fabric", (MPI.Intracomm,), methods)(MPI.COMM_WORLD)
"""
TRAINING = """
import numpy as np, mpiddl
for variant in ("bsp / allreduce:auto", "ssp:1 / ps", "asp / gossip:ring"):
    with mpiddl.Trainer(np.ones(4), variant, world) as trainer:
        for _ in range(5):
            trainer.step(trainer.params)

from mpiddl.comm.heartbeats import Heartbeats
heartbeats = Heartbeats(world, computing=lambda: False)
heartbeats.publish(world.rank)
while not heartbeats.statuses:
    heartbeats.poll(0.0)
assert heartbeats.statuses == {1 - world.rank: 1 - world.rank}
heartbeats.close()
"""
LAUNCH = """
from mpiddl_extras.launch.waits import Waits
waits = Waits(world)
received = {}
owner = waits.register(world)
waits.inboxes[owner] = received.__setitem__
waits.send(owner, "message")
waits.close()
assert received == {1 - world.rank: "message"}
"""


def test_a_trainer_obeys_the_switch_of_mpi4py():
    job = launch(2, ["-c", FABRIC + TRAINING], extra={"MPI4PY_RC_RECV_MPROBE": "0"})
    assert job.code == 0, job.all


def test_the_fabric_refuses_training_without_the_switch():
    job = launch(2, ["-c", FABRIC + TRAINING])
    assert "NotImplementedError: no matched probes" in job.err, job.all


@pytest.mark.skipif(not find_spec("torch"), reason="needs PyTorch")
def test_the_messages_of_launch_obey_the_switch():
    job = launch(2, ["-c", FABRIC + LAUNCH], extra={"MPI4PY_RC_RECV_MPROBE": "0"})
    assert job.code == 0, job.all
