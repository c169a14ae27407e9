"""A load warns of a compressor's state exactly if a new state would send other messages."""

import numpy as np
import pytest

from mpiddl.architecture.means import CollectiveRunner
from mpiddl.comm.collectives import ring
from mpiddl.comm.simulated import Simulator
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.channels import parse_channel

pytest.importorskip("torch")
NESTED = ["each*sign", "each*qsgd:4", "clip*int8", "clip*terngrad", "topk:0.1*qsgd:4", "atomo:20"]
STAGED = {"after": "after:2*sign", "warmup": "warmup:1", "accordion": "accordion:messages=1"}


def send(state, v):
    """Return what a single worker receives of `v`."""
    if not state.allreducible:
        state.encode_message(v)
        return state.decompressed()

    def program(comm, engine):
        run = CollectiveRunner(comm, ring.allreduce, ring.allgather)
        steps = state.average(v)
        result = None
        while True:
            try:
                request = steps.send(result)
            except StopIteration as stop:
                return stop.value
            result = yield from run(request, 0)

    return Simulator(1).run(program)[0]


@pytest.mark.slow
@pytest.mark.parametrize("name", [*compressors, *NESTED, "ef+int8", "diff+sign"])
def test_a_channel_has_state_if_a_new_one_sends_other_messages(name):
    from mpiddl_extras.pytorch.saving.statefulness import channel_has_state

    channel = parse_channel(STAGED.get(name, name))
    vectors = np.random.default_rng(1).normal(size=(8, 60 * 50))
    vectors[:, ::7] = 0
    key = MessageKey(seed=3, sender=0, bucket=0, shapes=((60, 50),))
    used = channel.open(vectors[0], key)
    are_equal = [np.array_equal(send(used, v), send(channel.open(v, key), v)) for v in vectors]
    has_rotating_leader = name == "scalecom"  # which a single worker cannot show
    assert channel_has_state(channel) == (has_rotating_leader or not all(are_equal))
