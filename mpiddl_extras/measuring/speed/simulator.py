"""Measure the simulator's throughput on one core, and how its cost grows with the workers."""

import gc
import time
import tracemalloc
from collections.abc import Iterator

import numpy as np

from mpiddl.comm.collectives import ring
from mpiddl.comm.engine import Engine, Task
from mpiddl.comm.simulated import SimulatedCommunicator, Simulator
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

RANKS = 64
ENTRIES = 1024
REPETITIONS = 5
MIN_RATE = 20_000  # messages per second

GROWTH_VARIANTS = {
    "ring gossip": "bsp / gossip:ring",
    "pairwise gossip": "asp / pairwise:ring",
    "one server, bsp": "bsp / ps:servers=1",
    "one server, asp": "asp / ps:servers=1",
}
FEW_WORKERS = 100
MANY_WORKERS = 1000
GROWTH_ROUNDS = 5
GROWTH_REPETITIONS = 3
MAX_GROWTH = 15  # the messages grow tenfold


def message_rate() -> Measurement:
    """Return the messages per CPU second in a simulated ring all-reduce."""
    rates = []
    for _ in range(REPETITIONS):
        world = Simulator(RANKS)
        began = time.process_time()
        world.run(_reduce)
        elapsed = time.process_time() - began
        rates.append(sum(comm.traffic.sent.messages for comm in world.communicators) / elapsed)
    label = f"simulated ring, n = {RANKS}"
    return summarize(label, "messages/s", rates, MIN_RATE, at_least=True)


def _reduce(comm: SimulatedCommunicator, engine: Engine) -> Task[None]:
    return ring.allreduce(comm, np.ones(ENTRIES))


def growth_with_workers() -> Iterator[Measurement]:
    """Yield the CPU time and the peak memory of many simulated workers over those of few."""
    unit = f"x n = {FEW_WORKERS}"
    for name, variant in GROWTH_VARIANTS.items():
        few = _training(variant, FEW_WORKERS)
        many = _training(variant, MANY_WORKERS)
        simulate(few)  # pays for the imports

        label = f"simulated {name}, n = {MANY_WORKERS}"
        times = [_seconds(many) / _seconds(few) for _ in range(GROWTH_REPETITIONS)]
        yield summarize(f"{label}: time", unit, times, MAX_GROWTH)
        memory = _peak_bytes(many) / _peak_bytes(few)
        yield summarize(f"{label}: memory", unit, [memory], MAX_GROWTH)


def _training(variant: str, workers: int) -> Run:
    digits = problem("digits", workers)
    _ = digits.optimum  # found now, since a fixed cost would hide the growth
    parsed = Variant.parse(f"{variant} / identity / whole / sgd:0.1")
    return Run(parsed, digits, rounds=GROWTH_ROUNDS)


def _seconds(job: Run) -> float:
    gc.collect()
    began = time.process_time()
    simulate(job)
    return time.process_time() - began


def _peak_bytes(job: Run) -> int:
    tracemalloc.start()
    try:
        simulate(job)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
