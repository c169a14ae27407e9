"""Messages, bytes and virtual time of whole runs equal the formulas of `theory.communication`."""

import pytest

from mpiddl.comm.simulated import Network
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from theory.communication.cost import ALLGATHER, ALLREDUCE, SHARED_MEMORY, gossip
from theory.communication.wire import PAYLOAD_BYTES

NETWORK = Network(2.0**-16, 2.0**-30, 2.0**-33)  # powers of two add exactly
UNITS = {"latency": NETWORK.alpha, "byte_time": NETWORK.beta, "reduce_time": NETWORK.gamma}
COMPUTE, CLOCKS, D, W = 2.0**-14, 6, 720, 8  # every n divides d: all ring blocks are alike
COSTS = {
    "bsp / allreduce / identity / whole / sgd:0.1": lambda n: ALLREDUCE["halving_doubling"].at(
        n=n, b=D, w=W, **UNITS
    ),
    "local:3 / allreduce:ring / identity / whole / sgd:0.1": lambda n: ALLREDUCE["ring"].at(
        n=n, b=D, w=W, **UNITS
    ),
    "bsp / allreduce / ef+topk:0.3 / whole / sgd:0.1": lambda n: ALLGATHER["bruck"].at(
        n=n, b=int(PAYLOAD_BYTES["topk"](D, W, 0.3)), **UNITS
    ),
    "bsp / allreduce / sign / whole / sgd:0.1": lambda n: ALLGATHER["bruck"].at(
        n=n, b=int(PAYLOAD_BYTES["sign"](D, W)), **UNITS
    ),
    "bsp / allreduce:gather=ring / sign / whole / sgd:0.1": lambda n: ALLGATHER["ring"].at(
        n=n, b=int(PAYLOAD_BYTES["sign"](D, W)), **UNITS
    ),
    "bsp / allreduce:torus / identity / whole / sgd:0.1": lambda n: ALLREDUCE["torus"].at(
        n=n, b=D, w=W, **UNITS
    ),
    "bsp / allreduce:hierarchical / identity / whole / sgd:0.1": lambda n: ALLREDUCE[
        "hierarchical"
    ].at(n=n, b=D, w=W, **UNITS),
    "bsp / shared / identity / whole / sgd:0.1": lambda n: SHARED_MEMORY.at(n=n, b=D, w=W, **UNITS),
    "bsp / gossip:ring / identity / whole / sgd:0.1": lambda n: gossip(2).at(
        n=n, b=D, w=W, **UNITS
    ),
    "local:2 / gossip:complete / identity / whole / sgd:0.1": lambda n: gossip(n - 1).at(
        n=n, b=D, w=W, **UNITS
    ),
}


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", COSTS)
@pytest.mark.parametrize("n", [1, 2, 3, 4, 5, 8, 9, 16])
def test_run_cost_is_the_sum_of_round_costs(line, n):
    variant = Variant.parse(line)
    job = Run(variant, problem("nc", n, d=D), CLOCKS, eval_every=1, compute_seconds=COMPUTE)
    curve = simulate(job, NETWORK)[0].curve
    cost = COSTS[line](n)
    clocks = range(CLOCKS + 1)
    assert curve["messages"].tolist() == [cost.messages * c for c in clocks]
    assert curve["bytes"].tolist() == [cost.bytes * c for c in clocks]
    clock = COMPUTE * variant.sync.period + cost.time
    assert curve["seconds"].tolist() == [clock * c for c in clocks]


def test_comparison_detects_one_message_too_many():
    line = "bsp / gossip:ring / identity / whole / sgd:0.1"
    job = Run(Variant.parse(line), problem("nc", 5, d=D), CLOCKS, eval_every=1)
    curve = simulate(job, NETWORK)[0].curve
    assert curve["messages"][-1] != CLOCKS * gossip(3).at(n=5, b=D, w=W, **UNITS).messages
