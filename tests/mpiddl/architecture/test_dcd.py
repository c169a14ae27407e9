"""DCD-PSGD against the paper's recursion, in which neighbours keep copies of each other's model."""

import numpy as np
import pytest

from mpiddl.architecture.topology import find_topology
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.variant import Variant
from tests.mpiddl.architecture.dcd_runs import GAM, apart, case
from tests.mpiddl.recursions import SIZES, gradients, models, topk


def dcd(problem, w, steps, code=lambda v: v, gamma=1.0, period=1, forgetful=False):
    """Return the models X (n, d), line by line as in the paper; `forgetful` moves by Z itself."""
    n = len(w)
    x = np.tile(problem.start(), (n, 1))
    copies = np.tile(x, (n, 1, 1))  # [i, j]: of the model of j, at i
    w = (1 - gamma) * np.eye(n) + gamma * w
    for t in range(0, steps, period):
        y = x
        for step in range(t, t + period):
            y = y - GAM * gradients(problem, y, step)
        z = np.einsum("ij,ijk->ik", w, copies) + (y - x) - x
        sent = np.array([code(v) for v in z])
        copies = copies + sent
        x = x + (z if forgetful else sent)
    return x


CASES = [
    {},
    {"channel": "topk:0.3"},
    {"graph": "star", "channel": "topk:0.3"},
    {"graph": "exponential", "plan": "layerwise"},
    {"more": ",gamma=0.25", "channel": "topk:0.3"},
    {"sync": "local:4", "channel": "topk:0.3"},
]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("options", CASES, ids=lambda options: case(**options))
@pytest.mark.parametrize("n", SIZES)
def test_dcd_matches_the_recursion(options, n):
    problem, line = problems["nc"](n, seed=5, layers=2, zeta2=0.5), case(**options)
    variant = Variant.parse(line)
    w, period = find_topology(variant.architecture.graph).matrix(n), variant.sync.period
    code = (lambda v: topk(v, 0.3)) if "topk" in line else (lambda v: v)
    expected = dcd(problem, w, 40, code, variant.architecture.gamma, period)
    assert np.allclose(models(line, problem, 40 // period), expected, rtol=0, atol=1e-13)
    assert str(variant) == line


def test_comparison_detects_an_uncompressed_local_update():
    problem, w = problems["nc"](5, seed=5, zeta2=0.5), find_topology("ring").matrix(5)
    found = models(case(channel="topk:0.3"), problem, 40)
    expected, other = (dcd(problem, w, 40, lambda v: topk(v, 0.3), forgetful=f) for f in (0, 1))
    assert np.allclose(found, expected, rtol=0, atol=1e-13)
    assert not np.allclose(found, other, rtol=0, atol=1e-2)


@pytest.mark.parametrize("rule", ["momentum:0.02", "quasi_global:0.05"])
def test_without_compression_it_is_gossip_that_combines_then_adapts(rule):
    problem = problems["nc"](5, seed=5, zeta2=0.5)
    line = f"local:2 / dcd:ring / identity / whole / {rule}"
    other = line.replace("dcd:ring", "gossip:ring,order=cta")
    assert np.allclose(*(models(one, problem, 30) for one in (line, other)), rtol=0, atol=1e-13)


@pytest.mark.slow
def test_compression_error_scales_with_updates_not_models():
    """Compressing updates preserves consensus; compressing models, as gossip does, does not."""
    exact, few = apart(case()), apart(case(channel="qsgd:4"))
    assert few < 1.1 * exact
    assert apart(case(channel="qsgd:4").replace("dcd", "gossip")) > 10 * exact


@pytest.mark.slow
def test_aggressive_compression_breaks_consensus():
    """lambda^2 + omega |I - W|^2 is above 1: 0.65 + 1.78 omega, with omega up to 2.2."""
    assert apart(case(channel="qsgd:1")) > 1e5


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ssp:1 / dcd:ring / identity / whole / sgd:0.1", "use gossip:ring or ps"),
        ("bsp / dcd:one_peer_exponential / identity / whole / sgd:0.1", "requires a static graph"),
        ("bsp / dcd:directed_random:0.2 / identity / whole / sgd:0.1", "or push_sum"),
        ("bsp / dcd:ring / ef+sign / whole / sgd:0.1", "keeps a residual of updates"),
        ("bsp / dcd:ring / diff+sign / whole / sgd:0.1", r"use sign, or gossip:ring with diff\+"),
        ("bsp / dcd:ring / identity / whole / none>sgd:0.1", "requires an inner optimizer"),
        ("bsp / dcd:ring / identity / whole / sgd:0.1>momentum:1", "use sgd:0.1>sgd:1"),
    ],
)
def test_invalid_configuration_is_rejected_with_a_remedy(line, message):
    with pytest.raises(ConfigurationError, match=message):
        models(line, problems["iso"](5, seed=0), 2)
