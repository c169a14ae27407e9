"""Gossip against its matrix recursion: both orders, any graph, with and without references."""

import numpy as np
import pytest

from mpiddl.architecture.topology import contraction, find_topology
from mpiddl.compression.draws import device_draws
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.problems import problems
from mpiddl.problems.placement import OnDevice
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.fake_device import FakeArray, FakeDevice
from tests.mpiddl.poisoned import Poisoned
from tests.mpiddl.recursions import gradients, models, sign, topk

SIZES = (1, 2, 3, 5, 8)
GAM = 0.125
CODES = {
    "identity": lambda v: v,
    "topk:0.2": lambda v: topk(v, 0.2),
    "sign": sign,
}


def recursion(
    problem, w, steps, *, code, gamma=1.0, order="atc", refer=False, keep=False, period=1
):
    """Return the models X (n, d) of gossip, line by line as in gossip.py."""
    n = len(w)
    x = np.tile(problem.start(), (n, 1))
    h, e = x.copy(), 0.0
    for t in range(0, steps, period):
        y = x
        for step in range(t, t + period):
            y = y - GAM * gradients(problem, y, step)
        moved = x - y
        sent = x if order == "cta" else y
        corrected = sent - (h if refer else 0) + e
        news = np.array([code(v) for v in corrected])
        h, e = (h if refer else 0) + news, (corrected - news) * keep
        x = sent + gamma * (w @ h - h)
        if order == "cta":
            x = x - moved
    return x


def case(graph="ring", channel="identity", gamma=1.0, order="atc", sync="bsp", plan="whole"):
    more = f",gamma={gamma}" + (f",order={order}" if order != "atc" else "")
    return f"{sync} / gossip:{graph}{more} / {channel} / {plan} / sgd:{GAM}"


CASES = [
    {},
    {"order": "cta"},
    {"gamma": 0.5},
    {"graph": "star", "order": "cta"},
    {"graph": "path"},
    {"graph": "torus"},
    {"graph": "exponential", "order": "cta"},
    {"graph": "complete", "order": "cta", "gamma": 0.7},
    {"channel": "topk:0.2", "gamma": 0.3},
    {"channel": "sign", "order": "cta"},
    {"channel": "diff+topk:0.2", "gamma": 0.2},
    {"channel": "diff+sign", "gamma": 0.1},
    {"channel": "diff+topk:0.2", "gamma": 0.2, "order": "cta"},
    {"channel": "ef+topk:0.2", "gamma": 0.1},
    {"channel": "ef+sign", "gamma": 0.1, "sync": "local:4"},
    {"channel": "diff+identity", "graph": "exponential"},
    {"channel": "diff+topk:0.2", "gamma": 0.2, "sync": "local:4"},
    {"order": "cta", "sync": "local:4", "plan": "layerwise"},
]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("options", CASES, ids=lambda options: case(**options))
@pytest.mark.parametrize("n", SIZES)
def test_gossip_matches_the_recursion(options, n):
    problem, line = problems["nc"](n, seed=5, layers=2, zeta2=0.5), case(**options)
    channel = options.get("channel", "identity")
    expected = recursion(
        problem,
        find_topology(options.get("graph", "ring")).matrix(n),
        40,
        code=CODES[channel.rpartition("+")[2]],
        gamma=options.get("gamma", 1.0),
        order=options.get("order", "atc"),
        refer=channel.startswith("diff"),
        keep=channel.startswith("ef"),
        period=Variant.parse(line).sync.period,
    )
    found = models(line, problem, 40 // Variant.parse(line).sync.period)
    assert np.allclose(found, expected, rtol=0, atol=1e-13)
    assert str(Variant.parse(line)) == line


@pytest.mark.slow
def test_comparison_detects_wrong_order_gamma_and_references():
    problem, w = problems["nc"](5, seed=5, zeta2=0.5), find_topology("ring").matrix(5)
    options = {"code": CODES["topk:0.2"], "gamma": 0.2, "refer": True}
    found = models(case(channel="diff+topk:0.2", gamma=0.2), problem, 40)
    assert np.allclose(found, recursion(problem, w, 40, **options), rtol=0, atol=1e-13)
    for change in ({"order": "cta"}, {"gamma": 0.3}, {"refer": False}, {"keep": True}):
        other = recursion(problem, w, 40, **{**options, **change})
        assert not np.allclose(found, other, rtol=0, atol=1e-4)


@pytest.mark.parametrize("order", ["atc", "cta"])
def test_complete_graph_is_the_exact_average(order):
    problem = problems["nc"](5, seed=1, zeta2=0.5)
    x = models(case("complete", order=order), problem, 9)
    if order == "atc":
        assert np.allclose(x, x[0], rtol=0, atol=1e-15)
        bsp = models(f"bsp / allreduce / identity / whole / sgd:{GAM}", problem, 9)
        assert np.allclose(x, bsp, rtol=0, atol=1e-14)
    else:
        assert np.abs(x - x[0]).max() > 1e-3  # each worker's last step is local


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(
    "channel",
    ["topk:0.2", "diff+topk:0.2", "sign", "qsgd:2", "diff+qsgd:2", "randk:0.3", "fp16"]
    + ["diff+randk:0.3,mask=shared"],
)
@pytest.mark.parametrize("order", ["atc", "cta"])
def test_compression_preserves_the_mean_model(channel, order):
    """Columns of W sum to 1, so a rank subtracts what its neighbours add."""
    problem = problems["iso"](5, seed=3, zeta2=0.5)  # linear: the mean gradient is that of the mean
    x = models(case("exponential", channel, gamma=0.2, order=order), problem, 30)
    bsp = models(f"bsp / allreduce / identity / whole / sgd:{GAM}", problem, 30)
    assert np.allclose(x.mean(axis=0), bsp[0], rtol=0, atol=1e-13)
    assert np.abs(x - x.mean(axis=0)).max() > 1e-3


def consensus(line, clocks=400):
    problem = problems["het"](8, seed=0, sigma2=0.0, zeta2=1.0)
    x = models(line.replace(f"sgd:{GAM}", "sgd:0.02"), problem, clocks)
    return float(((x - x.mean(axis=0)) ** 2).sum(axis=1).mean())


@pytest.mark.slow
def test_references_reach_consensus_where_direct_compression_does_not():
    """CHOCO and DeepSqueeze against naive compression at equal bytes, and against none."""
    exact = consensus(case())
    choco, squeezed, naive = (
        consensus(case(channel=f"{memory}topk:0.2", gamma=0.3)) for memory in ("diff+", "ef+", "")
    )
    assert exact < choco < 20 * exact
    assert choco < squeezed < 2 * choco
    assert naive > 10 * choco


@pytest.mark.slow
def test_gamma_too_large_for_the_compressor_breaks_consensus():
    assert consensus(case(channel="diff+topk:0.1"), 300) > 1e5
    assert consensus(case(channel="diff+topk:0.1", gamma=0.3), 300) < 1


@pytest.mark.parametrize("graph", ["star", "torus", "exponential", "hypercube", "path"])
def test_gossip_contracts_at_the_rate_of_the_mixing_matrix(graph):
    w = find_topology(graph).matrix(8)
    problem = problems["het"](8, seed=0, sigma2=0.0)
    first, last = (models(case(graph).replace("0.125", "1e-9"), problem, t) for t in (1, 6))
    away = [np.linalg.norm(x - x.mean(axis=0)) for x in (first, last)]
    assert away[1] <= 6 * away[0]  # each round adds as much as the first
    assert contraction(w) < 1


def test_graph_file_matches_the_builtin_graph(tmp_path):
    problem, path = problems["nc"](5, seed=2, zeta2=0.5), tmp_path / "mine.txt"
    path.write_text("".join(f"{i} {i + 1}\n" for i in range(4)), "utf-8")
    line = f"bsp / gossip:{path},gamma=0.5 / identity / whole / sgd:0.125"
    assert str(Variant.parse(line)) == line
    assert np.array_equal(models(line, problem, 9), models(case("path", gamma=0.5), problem, 9))
    path.write_text("0 1\n2 3\n3 4\n", "utf-8")
    with pytest.raises(ConfigurationError, match=r"no edge joins \{0, 1\}, \{2, 3, 4\}"):
        models(line, problem, 9)


@pytest.mark.sampled(pairs=True)
@pytest.mark.parametrize("channel", ["identity", "topk:0.2", "diff+topk:0.2", "diff+randk:0.1"])
@pytest.mark.parametrize("order", ["atc", "cta"])
@pytest.mark.parametrize("value", [np.nan, np.inf])
def test_non_finite_value_stops_the_run_with_any_compressor(channel, order, value):
    problem = Poisoned(problems["iso"](3, seed=0, layers=2), value)
    with pytest.raises(Diverged, match="rank 1 .* round") as error:
        simulate(
            Run(Variant.parse(case("complete", channel, 0.5, order)), problem, 12, eval_every=1)
        )
    assert error.value.result.diverged == (1, 5)
    assert np.isfinite(error.value.result.curve["loss"][:6]).all()
    assert not np.isfinite(error.value.result.curve["loss"][6:]).any()


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("options", CASES[:3] + CASES[8:], ids=lambda options: case(**options))
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@device_draws()
def test_device_run_is_bitwise_identical_to_host_run(options, dtype):
    host = problems["nc"](3, seed=1, layers=2, dtype=dtype, zeta2=0.5)
    here, there = (
        simulate(Run(Variant.parse(case(**options)), each, 8))
        for each in (host, OnDevice(host, FakeDevice()))
    )
    for one, other in zip(here, there, strict=True):
        assert isinstance(other.x, FakeArray)
        assert np.array_equal(one.x, other.x.get())


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("bsp / gossip:ring / mc+sign / whole / sgd:0.1", "keeps a residual of updates: use"),
        ("bsp / gossip:ring / identity / whole / none>sgd:0.1", "requires an inner optimizer"),
        ("bsp / gossip:hypercube / identity / whole / sgd:0.1", "use 4 or 8 ranks"),
    ],
)
def test_invalid_configuration_is_rejected_with_a_remedy(line, message):
    with pytest.raises(ConfigurationError, match=message):
        models(line, problems["iso"](6, seed=0), 2)
