"""Each architecture's traffic matches `theory.communication` exactly.

The formula of each variant is listed explicitly, independently of `bench.harness.predict`.
"""

import numpy as np
import pytest

from mpiddl.architecture import architectures
from mpiddl.comm.simulated import Network
from mpiddl.event_log import EVENT_FIELDS
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.mpiddl.architecture.counted_costs import backup_workers, dynamic, eager
from theory.communication.cost import (
    ALLGATHER,
    ALLREDUCE,
    BARRIER,
    SHARED_MEMORY,
    compressed_server,
    gossip,
    gossip_over,
    pairwise,
    parameter_server,
)
from theory.communication.mixing import mixing_matrix
from theory.communication.wire import MESSAGE_BYTES, PAYLOAD_BYTES

CLOCKS, D, W = 4, 21, 8
NETWORK = Network(alpha=1e-5, beta=1e-9)
BUCKET, PLACE, UP = (EVENT_FIELDS.index(name) for name in ("lane", "place", "up_bytes"))
MEAN = ALLREDUCE["halving_doubling"]


def wire_size(name, *levels):
    """Return the payload size in bytes as a function of the number of entries."""
    return lambda b: int(PAYLOAD_BYTES[name](b, W, *levels))


def topk(b):
    """Return the payload size of topk:0.3 in bytes."""
    return int(PAYLOAD_BYTES["topk"](b, W, 0.3))


def clocks(cost, n, b=D, w=W):
    """Return the total cost of all rounds at a fixed cost per round."""
    at = cost.at(n=n, b=b, w=w)
    return CLOCKS * at.messages, CLOCKS * at.bytes


def to_neighbours(kind, graph, encoding):
    """Return the cost formula for encoded messages of `kind` between neighbours in `graph`."""
    return lambda n, _: clocks(
        gossip_over(mixing_matrix(graph, n)), n, MESSAGE_BYTES[kind](encoding, D, W), 1
    )


def pairwise_cost(encoding):
    """Return the cost formula for the pairwise exchanges in the event log."""

    def total(n, event_log):
        meetings = int((event_log[:, UP] > 0).sum())
        assert meetings == CLOCKS * n
        cost = pairwise(meetings).at(n=n, b=MESSAGE_BYTES["pairwise"](encoding, D, W))
        return cost.messages, cost.bytes

    return total


def eager_cost(mean, b=D, w=W):
    """Return the cost formula for the partial all-reduces in rank 0's event log."""

    def total(n, event_log):
        rounds = int(((event_log[:, BUCKET] == 0) & (event_log[:, PLACE] == 0)).sum())
        cost = eager(mean, CLOCKS * (n - 1), rounds).at(n=n, b=b, w=w)
        return cost.messages, cost.bytes

    return total


def dynamic_cost(means):
    """Return the cost formula for a given number of synchronizations."""

    def total(n, _):
        cost = dynamic(MEAN, MEAN, CLOCKS, means).at(n=n, b=D, w=W)
        return cost.messages, cost.bytes

    return total


def to_servers(servers, up, down):
    """Return the cost formula for pushes and replies with the given encodings."""

    def total(n, _):
        cost = compressed_server(servers, n, D, up, down)
        return CLOCKS * cost.messages, CLOCKS * cost.bytes

    return total


def backup_cost(n, event_log):
    """Return the traffic of a single server from the replies in its event log."""
    cost = backup_workers(len(event_log), 1).at(n=n, b=D, w=W)
    return cost.messages, cost.bytes


PLAIN, FP16, SIGN = wire_size("identity"), wire_size("fp16"), wire_size("sign")
TOTALS = {
    "bsp / allreduce / identity": lambda n, _: clocks(MEAN, n),
    "ssp:1 / allreduce:ring / identity": lambda n, _: clocks(ALLREDUCE["ring"], n),
    "bsp / allreduce / ef+topk:0.3": lambda n, _: clocks(ALLGATHER["bruck"], n, topk(D), 1),
    "asp / allreduce:quorum=solo / identity": eager_cost(MEAN),
    "ssp:2 / allreduce:quorum=majority / ef+topk:0.3": eager_cost(ALLGATHER["bruck"], topk(D), 1),
    "local:2 / shared / identity": lambda n, _: clocks(SHARED_MEMORY, n),
    "bsp / dynamic:0 / identity": dynamic_cost(CLOCKS),
    "local:2 / dynamic:inf / identity": dynamic_cost(0),
    "bsp / ps / identity": lambda n, _: clocks(parameter_server(), n),
    "ssp:1 / ps:servers=2,down=diff+sign / ef+topk:0.3": to_servers(2, topk, SIGN),
    "bsp / ps:servers=1,backup=1 / identity": backup_cost,
    "local:2 / easgd:servers=2 / identity": to_servers(2, PLAIN, PLAIN),
    "asp / dc_asgd:servers=1 / identity": to_servers(1, PLAIN, PLAIN),
    "asp / buffered:4,servers=2 / fp16": to_servers(2, FP16, PLAIN),
    "asp / staleness_aware:servers=2 / fp16": to_servers(2, FP16, PLAIN),
    "bsp / gossip:ring / identity": lambda n, _: clocks(gossip(2), n),
    "bsp / gossip:star / diff+sign": to_neighbours("gossip", "star", SIGN),
    "ssp:2 / gossip:ring / identity": to_neighbours("gossip", "ring", PLAIN),
    "asp / gossip:exponential / topk:0.3": to_neighbours("gossip", "exponential", topk),
    "bsp / d2:torus / qsgd:4": to_neighbours("d2", "torus", wire_size("qsgd", 4)),
    "bsp / dcd:star / qsgd:4": to_neighbours("dcd", "star", wire_size("qsgd", 4)),
    "bsp / ecd:path / fp16": to_neighbours("ecd", "path", FP16),
    "bsp / tracking:path / fp16": to_neighbours("tracking", "path", FP16),
    "bsp / push_sum:exponential / sign": to_neighbours("push_sum", "exponential", SIGN),
    "asp / pairwise:complete / identity": pairwise_cost(PLAIN),
    "asp:period=2 / pairwise:ring / identity": pairwise_cost(PLAIN),
    "asp / pairwise:star / fp16": pairwise_cost(FP16),
}


def run(line, n):
    """Return the messages, bytes and event log of a run with stragglers."""
    pace = np.random.default_rng(n).exponential(1e-3, n)
    made = problem("nc", n, seed=1, d=D, zeta2=0.5)
    variant = Variant.parse(f"{line} / whole / sgd:0.1")
    job = Run(
        variant,
        made,
        CLOCKS,
        eval_every=CLOCKS,
        compute_seconds=lambda worker, _: float(pace[worker]),
    )
    result = simulate(job, NETWORK)[0]
    return (result.curve["messages"][-1], result.curve["bytes"][-1]), result.events


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", TOTALS)
@pytest.mark.parametrize("n", [2, 3, 5, 8])
def test_traffic_matches_the_cost_model(line, n):
    sent, event_log = run(line, n)
    assert sent == TOTALS[line](n, event_log)


def test_every_architecture_has_a_formula():
    assert {line.split(" / ")[1].split(":")[0] for line in TOTALS} == set(architectures)


WRONG = {
    "local:2 / shared / identity": lambda n, _: clocks(BARRIER, n),
    "asp / pairwise:complete / identity": pairwise_cost(SIGN),
    "asp / gossip:exponential / topk:0.3": to_neighbours("push_sum", "exponential", topk),
    "bsp / tracking:path / fp16": lambda n, _: clocks(
        gossip_over(mixing_matrix("path", n)), n, 2 * FP16(D), 1
    ),
    "bsp / push_sum:exponential / sign": to_neighbours("gossip", "exponential", SIGN),
    "asp / allreduce:quorum=solo / identity": lambda n, _: clocks(MEAN, n),
    "bsp / dynamic:0 / identity": dynamic_cost(CLOCKS - 1),
    "asp / staleness_aware:servers=2 / fp16": to_servers(1, FP16, PLAIN),
}


@pytest.mark.parametrize("line", WRONG)
def test_wrong_formula_is_detected(line):
    """Negative control: a smaller payload, an extra entry or scale, a missing mean or barrier."""
    sent, event_log = run(line, 5)
    assert sent != WRONG[line](5, event_log)
