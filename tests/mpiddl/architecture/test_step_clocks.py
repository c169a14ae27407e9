"""The round index that sets the outer optimizer's step size, for each architecture."""

from collections import Counter

import pytest

from mpiddl import stragglers
from mpiddl.architecture import architectures
from mpiddl.comm.simulated import Network
from mpiddl.optim import sgd
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

WORKERS, CLOCKS, RATE = 3, 5, 0.5
EACH = [clock for clock in range(CLOCKS) for _ in range(WORKERS)]  # a push is 1/n of a round
LINES = {  # (variant, optimizers): the sorted round indices of all steps
    ("bsp / allreduce", "none>sgd:0.5"): EACH,
    ("ssp:2 / allreduce", "none>sgd:0.5"): EACH,
    ("bsp / shared", "none>sgd:0.5"): EACH,
    ("bsp / dynamic:0", "sgd:0.1>sgd:0.5"): EACH,
    ("bsp / ps:servers=1", "none>sgd:0.5"): range(CLOCKS),
    ("bsp / ps:servers=1,backup=1", "none>sgd:0.5"): range(CLOCKS),
    ("ssp:1 / ps:servers=1", "none>sgd:0.5"): EACH,
    ("asp / staleness_aware:servers=1", "none>sgd:0.5"): EACH,
    ("asp / dc_asgd:servers=1", "none>sgd:0.5"): EACH,
    ("asp / buffered:2,servers=1", "none>sgd:0.5"): [*EACH[1::2], CLOCKS - 1],  # and on closing
    ("bsp / easgd:servers=1", "sgd:0.1>sgd:0.5"): range(CLOCKS),
    ("asp / easgd:servers=1", "sgd:0.1>sgd:0.5"): EACH,
    ("bsp / gossip:ring", "sgd:0.1>sgd:0.5"): EACH,
    ("asp / gossip:ring", "sgd:0.1>sgd:0.5"): EACH,
    ("asp / pairwise:complete", "sgd:0.1>sgd:0.5"): EACH,
    ("bsp / tracking:ring", "none>sgd:0.5"): EACH,
    ("bsp / push_sum:exponential", "sgd:0.1>sgd:0.5"): EACH,
}


@pytest.mark.slow
@pytest.mark.parametrize(("line", "optimizer_spec"), LINES)
def test_outer_step_size_follows_the_round(line, optimizer_spec, monkeypatch):
    taken, apply = [], sgd._SGD.apply

    def noted(self, x, direction, t):
        if self.config.rate == RATE:
            taken.append(t)
        apply(self, x, direction, t)

    monkeypatch.setattr(sgd._SGD, "apply", noted)
    made = problem("nc", WORKERS, seed=1, d=4, zeta2=0.5)
    variant = Variant.parse(f"{line} / identity / whole / {optimizer_spec}")
    pace = stragglers.parse("slow:1e-3,factor=10", 1)  # the straggler misses rounds
    simulate(Run(variant, made, CLOCKS, compute_seconds=pace), Network(1e-5, 1e-9))
    assert sorted(taken) == list(LINES[line, optimizer_spec])
    if variant.architecture.has_servers:  # one server: steps count in arrival order
        assert taken == sorted(taken)


def test_every_architecture_with_an_outer_optimizer_is_covered():
    """D2, DCD and ECD have none; partial all-reduce is covered in test_stale_allreduce.py."""
    named = Counter(line.split(" / ")[1].split(":")[0] for line, _ in LINES)
    assert {*named} == {*architectures} - {"d2", "dcd", "ecd"}
