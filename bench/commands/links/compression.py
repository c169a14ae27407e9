"""Check that compression saves time on slow links and not on fast ones, as predicted.

Vectors are averaged between hosts (one rank each) and within the first host (at memory speed).
The `compressors` command predicts each compressor's break-even bandwidth. No limit applies if the
measured bandwidth is within a factor `MARGIN` of it.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np

from bench.commands.compressors.costs import Price
from bench.commands.links.hosts import Site
from bench.commands.speed.bucket import Exchange
from bench.commands.speed.compressors import Bench
from bench.commands.speed.measure import Measure, of_repetitions
from bench.harness.network import machine_of
from bench.harness.root import from_root
from mpiddl.compression import compressors

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


COMPRESSORS = ("sign", "topk:0.01")
PLAIN = "identity"
ENTRIES, VECTORS, REPETITIONS = 1 << 20, 4, 5
MARGIN = 2.0


def words(comm: MPICommunicator, place: Site) -> Iterator[Measure]:
    """Yield, on rank 0, the ratio of compressed to uncompressed averaging time; collective."""
    host, index = divmod(comm.rank, place.ranks)
    # told: compute on rank 0 and broadcast
    prices = from_root(comm, lambda: {text: price(text) for text in COMPRESSORS})
    for where, colour in (("between hosts", index), ("inside a host", host)):
        with comm.split(colour) as group:
            if colour == 0 and group.size > 1:
                yield from _measure_group(group, where, prices)
        comm.rendezvous()


def price(text: str) -> Price:
    """Return the message size and single-core coding times of the compressor `text`."""
    bench = Bench(ENTRIES, VECTORS)
    like, copy, compressor = bench.vectors[0], bench.seconds(5 * VECTORS), compressors.parse(text)
    # word: time a compressor
    encode, decode = np.median(bench.word(text, REPETITIONS), axis=0).tolist()
    nbytes = compressor.wire(like.size, like.dtype).nbytes
    return Price(like.nbytes, {"gathered": nbytes}, encode * copy, decode * copy)


def _measure_group(
    group: MPICommunicator, where: str, prices: dict[str, Price]
) -> Iterator[Measure]:
    bandwidth = 8e-9 / machine_of(group).beta.value  # Gbit/s
    step = np.random.default_rng(group.rank).standard_normal(ENTRIES, np.float32)
    texts = (PLAIN, *COMPRESSORS)
    total = REPETITIONS + 1
    exchanges = [Exchange(group, f"allreduce / {text}", step, total) for text in texts]
    taken = np.empty((total, len(texts)))
    for row in taken:
        for column, exchange in enumerate(exchanges):
            group.rendezvous()
            began = time.perf_counter()
            exchange.clocks(1)  # run this many rounds
            row[column] = time.perf_counter() - began
    per_rank = group.gather(taken[1:])  # drop the warm-up
    if per_rank is None:
        return
    slowest = np.max(per_rank, axis=0)
    for column, text in enumerate(COMPRESSORS, 1):
        most = prices[text].breakeven(group.size) or 0.0
        clear = not 1 / MARGIN < bandwidth / (most or MARGIN * bandwidth) < MARGIN
        yield of_repetitions(
            f"{text}, {where}",
            "x uncompressed",
            slowest[:, column] / slowest[:, 0],
            1.0 if clear else None,
            at_least=bandwidth > most,
        )
