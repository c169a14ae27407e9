"""Call the reference programs as a user's script might: twice, and with arrays of any kind.

Rank 0 prints each case's largest difference from the plain call; see test_reference.py.
"""

import json
from concurrent.futures import ThreadPoolExecutor

import numpy as np
from mpi4py import MPI

from tests.mpiddl.reference.reference_driver import PROGRAMS, load

COMM = MPI.COMM_WORLD
SHAPE = (5, 3)
STEPS = 4
LR = 0.1
START = np.random.default_rng(100).normal(size=SHAPE)
TARGET = np.random.default_rng(COMM.rank).normal(size=SHAPE)
KINDS = {
    "float64": np.array,
    "float32": lambda array: array.astype(np.float32),
    "Fortran": np.asfortranarray,
    "strided": lambda array: np.repeat(array, 2, axis=1)[:, ::2],
    "Fortran on rank 0": np.array if COMM.rank else np.asfortranarray,
}
ARGUMENTS = {
    "ring_allreduce": [2],
    "dpsgd": [2],
    "stale_gossip": [0],
    "pipelined_allreduce": [1],
    "eager_allreduce": [ThreadPoolExecutor(max_workers=1)],
    "topk_error_feedback": [4],
    "qsgd": [4, lambda t: np.random.default_rng(t).random(START.size)],
    "powersgd": [START[:3, :2]],
    "choco_sgd": [4, 0.3],
}


def call(program, x, convert=np.array):
    """Train x, in such a way that the result does not depend on timing."""
    name = program.__name__
    serves = COMM.rank == COMM.size - 1

    def gradient(x, t):
        return convert(TARGET.reshape(x.shape) * (t + 1))

    if name == "sync_server" and serves:
        program.server(COMM, x, STEPS // 2)
    elif name == "sync_server":
        program.worker(COMM, gradient, x, STEPS, LR, 2)
    elif name == "ssp_server" and serves:
        program.server(COMM, x, STEPS, LR, 0)
    elif name == "ssp_server":
        program.worker(COMM, gradient, x, STEPS)
    else:
        steps = 1 if name == "stale_gossip" else STEPS  # its last step waits for both neighbours
        program.train(COMM, gradient, x, steps, LR, *ARGUMENTS[name])

    # The caller's own messages must arrive.
    left = (COMM.rank - 1) % COMM.size
    assert COMM.sendrecv(COMM.rank, dest=(COMM.rank + 1) % COMM.size, source=left) == left
    return x.reshape(SHAPE)


def largest(difference):
    return float(np.max(COMM.allgather(np.abs(difference).max())))


def differences(name):
    program = load(name)
    expected = call(program, START.copy() if name == "powersgd" else START.flatten())
    found = {}
    for kind, convert in KINDS.items():
        found[f"{kind} model"] = call(program, convert(START))
        found[f"{kind} gradient"] = call(program, START.copy(), convert)
        found[f"{kind} both"] = call(program, convert(START), convert)
    found = {case: largest(x - expected) for case, x in found.items()}

    # The gradients do not depend on the model, so a second call moves the mean as the first did.
    again = call(program, expected.copy())
    return found | {"second call": largest(COMM.allreduce(again - 2 * expected + START))}


def choco_after_a_first_call():
    """Return the distance from consensus after gossip from models that differ."""
    x = TARGET.flatten()
    load("choco_sgd").train(COMM, lambda x, t: 0 * x, x, 30, LR, k=12, gamma=0.8)
    return largest(x - COMM.allreduce(TARGET.ravel()) / COMM.size)


def ssp_with_an_early_worker():
    """Let worker 0 finish and send the server a message of its own before the others begin."""
    program = load("ssp_server")
    x = np.zeros(2)
    server = COMM.size - 1
    if COMM.rank == server:
        program.server(COMM, x, STEPS, LR, np.inf)
        assert np.allclose(x, -STEPS * LR), "a message was taken for a gradient"
        COMM.Recv(x, source=0)
    elif COMM.rank == 0:
        program.worker(COMM, lambda x, t: np.ones(2), x, STEPS)
        sends = [COMM.Isend(np.full(2, 7.0), dest=rank) for rank in range(server, 0, -1)]
        MPI.Request.Waitall(sends)
    else:
        COMM.Recv(x, source=0)
        program.worker(COMM, lambda x, t: np.ones(2), x, STEPS)
    return largest(COMM.bcast(x, root=server) - 7)


def main():
    results = {name: differences(name) for name in PROGRAMS if name != "wait_free_backprop"}
    results["choco_sgd"]["different models"] = choco_after_a_first_call()
    results["ssp_server"]["later message"] = ssp_with_an_early_worker()
    if COMM.rank == 0:
        print(json.dumps(results))


if __name__ == "__main__":
    main()
