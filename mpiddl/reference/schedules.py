"""Four schedules of synchronous SGD, each timed beside its prediction.

    mpirun -np 4 python -m mpiddl.reference.schedules [--device cuda]

A schedule cuts the layers into buckets, and gives the order in which they are sent. The layers
sleep in place of computing, and so does a thread that plays a slow link. The sums are real.

Source   Shi et al., "A quantitative survey of communication optimizations in distributed deep
         learning", 2020
Variant  bsp / allreduce / identity / whole
"""

import signal
from argparse import ArgumentParser
from concurrent.futures import Future, ThreadPoolExecutor
from time import perf_counter, sleep

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

Array = NDArray[np.float64]
Buckets = list[tuple[int, int]]  # each holds the layers first <= layer < stop
Message = tuple[slice, MPI.Request, Future[None]]  # a bucket, its sum, and its time on the link

STEPS = 4
LR = 0.5
LAYERS = 6
FORWARD = 0.04  # seconds for a layer
BACKWARD = 0.08
ALPHA = 0.04  # seconds for a message
BETA = 0.10  # and for each layer in it

SCHEDULES = {
    "one message": [(0, 6)],
    "wait-free": [(5, 6), (4, 5), (3, 4), (2, 3), (1, 2), (0, 1)],
    "merged": [(5, 6), (3, 5), (0, 3)],
    "priority": [(5, 6), (4, 5), (2, 3), (0, 2), (3, 4)],  # layers 0 to 2 overtake layer 3
}


def update(comm: MPI.Comm, x: Array, total: Array, message: Message) -> None:
    """Wait until a bucket has arrived, and apply the mean gradient to its layers."""
    bucket, request, delay = message
    delay.result()
    request.Wait()
    x[bucket] -= LR * total[bucket] / comm.size


def train(comm: MPI.Comm, x: Array, buckets: Buckets, link: ThreadPoolExecutor) -> float:
    """Minimize |x - rank|^2 / 2, with a row of x for each layer; return the seconds of a step."""
    g = np.zeros_like(x)
    total = np.zeros_like(x)
    activations = np.zeros_like(x)
    in_flight: dict[int, Message] = {}  # by a bucket's first layer
    backward_ends = []

    for _ in range(STEPS):
        # Forward: a layer waits only for its own bucket.
        for layer in range(LAYERS):
            if layer in in_flight:
                update(comm, x, total, in_flight.pop(layer))
            activations[layer] = x[layer]
            sleep(FORWARD)

        # Backward: the next bucket leaves once its first layer has a gradient.
        unsent = list(buckets)
        for layer in reversed(range(LAYERS)):
            sleep(BACKWARD)
            g[layer] = activations[layer] - comm.rank
            while unsent and unsent[0][0] >= layer:
                first, stop = unsent.pop(0)
                request = comm.Iallreduce(g[first:stop], total[first:stop])
                delay = link.submit(sleep, ALPHA + BETA * (stop - first))
                in_flight[first] = slice(first, stop), request, delay
        backward_ends.append(perf_counter())

    for message in in_flight.values():
        update(comm, x, total, message)
    return float(np.median(np.diff(backward_ends)))


def predicted_seconds(buckets: Buckets) -> float:
    """Return the time from the start of a backward pass to the end of the next forward pass."""
    arrival = 0.0
    step = 0.0
    for first, stop in buckets:
        ready = (LAYERS - first) * BACKWARD
        arrival = max(arrival, ready) + ALPHA + BETA * (stop - first)
        step = max(step, arrival + (LAYERS - first) * FORWARD)
    return step


def main() -> None:
    """Time each schedule, and compare its model with that of synchronous SGD."""
    comm = MPI.COMM_WORLD
    parser = ArgumentParser(add_help=comm.rank == 0)
    if comm.rank > 0:  # rank 0 alone prints help and errors
        parser.error = lambda message: parser.exit()
    parser.add_argument("--device", choices=["cpu", "cuda"], default="cpu")
    options = parser.parse_args()

    link = ThreadPoolExecutor(max_workers=1)  # only sleeps: MPI and the GPU see a single thread
    xp = np
    if options.device == "cuda":
        from mpiddl.reference.on_gpu import use_gpu

        comm, xp = use_gpu(comm)

    initial = 10.0
    optimum = (comm.size - 1) / 2
    expected = optimum + (1 - LR) ** STEPS * (initial - optimum)

    difference = 0.0
    for name, buckets in SCHEDULES.items():
        x = xp.full((LAYERS, 100), initial)
        measured_ms = 1000 * train(comm, x, buckets, link)
        difference += float(np.abs(x - expected).sum())
        if comm.rank == 0:
            predicted_ms = 1000 * predicted_seconds(buckets)
            print(f"{name:12}{measured_ms:5.0f} ms (predicted: {predicted_ms:.0f})")

    if comm.rank == 0:
        print(f"difference from synchronous SGD: {difference:.8f}")


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # so that Ctrl-C ends a rank that waits in MPI
    main()
