"""ECD-PSGD against the paper's recursion, in which neighbours estimate each other's models."""

import numpy as np
import pytest

from mpiddl.architecture.topology import find_topology
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.variant import Variant
from tests.mpiddl.architecture.dcd_runs import GAM, apart
from tests.mpiddl.architecture.dcd_runs import case as of_dcd
from tests.mpiddl.recursions import SIZES, gradients, models, topk


def ecd(problem, w, steps, code=lambda v: v, period=1, late=0):
    """Return the models X (n, d) of the paper's recursion; `late` shifts the round index."""
    x = np.tile(problem.start(), (len(w), 1))
    estimates = np.tile(x, (len(w), 1, 1))  # [i, j]: of the model of j, at i
    for t in range(1 + late, steps // period + 1 + late):
        y = x
        for step in range((t - 1 - late) * period, (t - late) * period):
            y = y - GAM * gradients(problem, y, step)
        after = np.einsum("ij,ijk->ik", w, estimates) + y - x
        sent = np.array([code(z) for z in (1 - t / 2) * x + t / 2 * after])
        estimates = (1 - 2 / t) * estimates + 2 / t * sent
        x = after
    return x


def case(**options):
    return of_dcd(**options).replace("dcd:", "ecd:")


CASES = [
    {},
    {"channel": "topk:0.7"},
    {"graph": "star", "plan": "layerwise"},
    {"graph": "exponential", "channel": "topk:0.7", "sync": "local:4"},
]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("options", CASES, ids=lambda options: case(**options))
@pytest.mark.parametrize("n", SIZES)
def test_ecd_matches_the_recursion(options, n):
    problem, line = problems["nc"](n, seed=5, layers=2, zeta2=0.5), case(**options)
    variant = Variant.parse(line)
    w, period = find_topology(variant.architecture.graph).matrix(n), variant.sync.period
    code = (lambda v: topk(v, 0.7)) if "topk" in line else (lambda v: v)
    expected = ecd(problem, w, 40, code, period)
    assert np.allclose(models(line, problem, 40 // period), expected, rtol=0, atol=1e-13)
    assert str(variant) == line


def test_comparison_detects_a_wrong_round_index():
    problem, w = problems["nc"](5, seed=5, zeta2=0.5), find_topology("ring").matrix(5)
    found = models(case(channel="topk:0.7"), problem, 40)
    other = ecd(problem, w, 40, lambda v: topk(v, 0.7), late=1)
    assert not np.allclose(found, other, rtol=0, atol=1e-3)


@pytest.mark.slow
def test_consensus_error_lies_between_dcd_and_compressed_gossip():
    """With compression error proportional to the input, the order is dcd, ecd, gossip."""
    known, estimated, received = (
        apart(case(channel="qsgd:4").replace("ecd", name)) for name in ("dcd", "ecd", "gossip")
    )
    assert 2 * known < estimated < received / 5


def test_invalid_configuration_is_rejected_with_a_remedy():
    line = "bsp / ecd:ring / diff+sign / whole / sgd:0.1"
    with pytest.raises(ConfigurationError, match="ecd:ring .* use sign, or gossip:ring with"):
        models(line, problems["iso"](5, seed=0), 2)
