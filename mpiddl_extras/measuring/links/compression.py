"""Check that compression saves time on slow links and not on fast ones, as predicted.

Vectors are averaged between hosts (one rank each) and within the first host (at memory speed).
The `compressors` command predicts each compressor's break-even bandwidth. No limit applies if the
measured bandwidth is within a factor `MARGIN` of it.
"""

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from bench.compare.compressors.costs import ALLGATHER, AveragingCost
from bench.compare.compressors.timer import CompressorTimer
from bench.harness.network import measure_machine
from bench.harness.root import from_root
from mpiddl.compression import compressors
from mpiddl_extras.measuring.links.hosts import Placement
from mpiddl_extras.measuring.speed.bucket import BucketExchange
from mpiddl_extras.measuring.speed.measure import Measurement, summarize, time_in_turn

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


COMPRESSORS = ("sign", "topk:0.01")
IDENTITY = "identity"
ENTRIES = 1 << 20
VECTORS = 4
REPETITIONS = 5
MARGIN = 2.0


def time_compression(comm: MPICommunicator, placement: Placement) -> Iterator[Measurement]:
    """Yield, on rank 0, the ratio of compressed to uncompressed averaging time; collective."""
    host, index = divmod(comm.rank, placement.per_host)
    costs = from_root(comm, lambda: {text: gather_cost(text) for text in COMPRESSORS})
    for where, colour in (("between hosts", index), ("inside a host", host)):
        with comm.split(colour) as group:
            if colour == 0 and group.size > 1:
                yield from _measure_group(group, where, costs)
        comm.rendezvous()


def gather_cost(text: str) -> AveragingCost:
    """Return the message size and single-core coding times of the compressor `text`."""
    timer = CompressorTimer(ENTRIES, VECTORS)
    like = timer.vectors[0]
    copy = timer.copy_seconds(5 * VECTORS)
    encode, decode = np.median(timer.time_compressor(text, REPETITIONS), axis=0).tolist()
    nbytes = compressors.parse(text).wire_format(like.size, like.dtype).nbytes
    return AveragingCost(like.nbytes, {ALLGATHER: nbytes}, encode * copy, decode * copy)


def _measure_group(
    group: MPICommunicator, where: str, costs: dict[str, AveragingCost]
) -> Iterator[Measurement]:
    bandwidth = 8e-9 / measure_machine(group).beta.value  # Gbit/s
    update = np.random.default_rng(group.rank).standard_normal(ENTRIES, np.float32)
    contenders = {}
    for text in (IDENTITY, *COMPRESSORS):
        exchange = BucketExchange(group, f"allreduce / {text}", update, REPETITIONS + 1)
        contenders[text] = partial(exchange.run_rounds, 1)
    timings = time_in_turn(group, contenders, REPETITIONS, rendezvous=True)
    if timings is None:
        return

    # Compression must lose above its break-even bandwidth, and win below it.
    for text in COMPRESSORS:
        breakeven = costs[text].breakeven(group.size) or 0.0
        decisive = not 1 / MARGIN < bandwidth / (breakeven or MARGIN * bandwidth) < MARGIN
        ratios = timings[text] / timings[IDENTITY]
        limit = 1.0 if decisive else None
        slower = bandwidth > breakeven
        yield summarize(f"{text}, {where}", "x uncompressed", ratios, limit, at_least=slower)
