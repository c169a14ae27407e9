"""Push-sum against its recursion: directed graphs, de-biasing weights and mass conservation."""

import numpy as np
import pytest

from mpiddl.architecture import push_sum
from mpiddl.architecture.push_sum import check_push_sum_weights
from mpiddl.architecture.topology import find_topology, matrix_cycle
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.variant import Variant
from tests.mpiddl.recursions import SIZES, gradients, models, topk

GAM = 0.125


def pushed(problem, matrices, steps, gamma=1.0, period=1, code=None):
    """Return Z (n, d) and w (n,) of the paper's recursion, compressed by `code` if given."""
    n = len(matrices[0])
    z = np.tile(problem.start(), (n, 1))
    x, w, h = z.copy(), np.ones(n), z.copy()
    for t in range(steps):
        p, y = matrices[t % len(matrices)], z
        for step in range(t * period, (t + 1) * period):
            y = y - GAM * gradients(problem, y, step)
        sent = x - (z - y)
        h = sent if code is None else h + np.array([code(v) for v in sent - h])
        x, w = sent + gamma * (p @ h - h), (1 - gamma) * w + gamma * (p @ w)
        z = x / w[:, None]
    return z, w


def case(graph="directed_random:0.3", more="", plan="whole", channel="identity", sync="bsp"):
    return f"{sync} / push_sum:{graph}{more} / {channel} / {plan} / sgd:{GAM}"


CASES = [
    ("directed_random:0.3", {}),
    ("directed_random:0.5;seed=4", {"plan": "layerwise"}),
    ("directed_random:0", {}),
    ("one_peer_exponential", {}),
    ("exponential", {"sync": "local:3"}),
    ("directed_random:0.4", {"sync": "local:4", "more": ",gamma=0.5"}),
    ("star", {}),
]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(("graph", "options"), CASES)
@pytest.mark.parametrize("n", SIZES)
def test_push_sum_matches_the_recursion(graph, options, n):
    problem, line = problems["nc"](n, seed=5, layers=2, zeta2=0.5), case(graph, **options)
    variant = Variant.parse(line)
    matrices, period = variant.architecture.matrices(n), variant.sync.period
    expected, _ = pushed(problem, matrices, 30, variant.architecture.gamma, period)
    assert np.allclose(models(line, problem, 30), expected, rtol=0, atol=1e-13)
    assert str(variant) == line


@pytest.mark.slow
@pytest.mark.parametrize("name", ["het", "breast_cancer", "diabetes"])
def test_recursion_matches_on_other_problems(name):
    made = {"het": {"zeta2": 2.0, "sigma2": 1.0}}.get(name, {"sharding": "disjoint", "sort": True})
    problem = problems[name](5, seed=2, **made)
    expected, _ = pushed(problem, [find_topology("directed_random:0.3").matrix(5)], 25)
    assert np.allclose(models(case(), problem, 25), expected, rtol=1e-13, atol=1e-13)


def test_difference_compression_matches_the_recursion():
    problem, p = (
        problems["nc"](5, seed=5, zeta2=0.5),
        find_topology("directed_random:0.3").matrix(5),
    )
    expected, _ = pushed(problem, [p], 30, 0.2, code=lambda v: topk(v, 0.2))
    line = case(more=",gamma=0.2", channel="diff+topk:0.2")
    assert np.allclose(models(line, problem, 30), expected, rtol=0, atol=1e-13)


@pytest.mark.slow
@pytest.mark.parametrize("graph", ["exponential", "one_peer_exponential", "ring"])
def test_doubly_stochastic_push_sum_equals_gossip(graph):
    problem = problems["nc"](6, seed=5, zeta2=0.5)
    one, other = (models(case(graph).replace("push_sum", arch), problem, 40) for arch in WHO)
    assert np.allclose(one, other, rtol=0, atol=1e-13)


WHO = ("push_sum", "gossip")


def watched(monkeypatch):
    """Return a list that records (rank, round, X', w, delta) for every push."""
    seen = []

    class Watched(push_sum._Exchange):
        def push(self, clock, is_finite):
            super().push(clock, is_finite)
            row = self.numerator.copy(), float(self.weight[0]), self.bucket.delta.copy()
            seen.append((self.mixer.comm.rank, clock, *row))

    monkeypatch.setattr(push_sum, "_Exchange", Watched)
    return seen


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("channel", ["identity", "fp16", "qsgd:4", "randk:0.3", "diff+topk:0.2"])
@pytest.mark.parametrize("graph", ["directed_random:0.3", "one_peer_exponential"])
def test_mass_is_conserved_with_any_compressor(channel, graph, monkeypatch):
    seen = watched(monkeypatch)
    problem = problems["nc"](5, seed=3, zeta2=1.0)
    models(case(graph, ",gamma=0.5", channel=channel), problem, 25)
    total = 5 * problem.start()
    for clock in range(25):
        rows = [row for row in seen if row[1] == clock]
        assert sum(row[3] for row in rows) == pytest.approx(5, abs=1e-13)
        total = total - sum(row[4] for row in rows)
        assert np.allclose(sum(row[2] for row in rows), total, rtol=0, atol=1e-12)
        assert min(row[3] for row in rows) > 0
    flat = all(abs(row[3] - 1) < 1e-13 for row in seen)
    assert flat == (graph == "one_peer_exponential")  # doubly stochastic


@pytest.mark.slow
def test_weights_remove_the_bias_of_directed_graphs():
    """Pure averaging: Z converges to the mean at the rate of P's second eigenvalue; X does not."""
    n, p = 8, find_topology("directed_random:0.2").matrix(8)
    start = np.random.default_rng(0).standard_normal(n)
    x, w = start.copy(), np.ones(n)
    gaps = []
    for _ in range(60):
        x, w = p @ x, p @ w
        gaps.append(np.abs(x / w - start.mean()).max())
    second = np.sort(np.abs(np.linalg.eigvals(p)))[-2]
    assert (gaps[30] / gaps[10]) ** (1 / 20) == pytest.approx(second, rel=0.1)
    assert np.abs(x - start.mean()).max() > 0.01
    problem = problems["iso"](n, seed=1, sigma2=0.0)
    z = models(case("directed_random:0.2"), problem, 300)
    assert np.allclose(z, problem.optimum, rtol=0, atol=1e-12)


@pytest.mark.slow
def test_minimum_is_not_biased_towards_central_ranks():
    problem = problems["heta"](5, seed=1, sigma2=0.0, spectrum=(0.5, 0.6, 0.8, 1.0))
    graph, gaps = "directed_random:0.2", []
    for rate in (0.02, 0.01):
        line = case(graph).replace(f"sgd:{GAM}", f"sgd:{rate}")
        gaps.append(np.abs(models(line, problem, 1000) - problem.optimum).max())
    assert gaps[1] < 0.6 * gaps[0] < 0.1  # the gap shrinks with the step size


# mixing matrices


def test_directed_edges_of_a_file_get_equal_weights(tmp_path):
    path = tmp_path / "oneway.txt"
    path.write_text("0 > 1\n1 > 2\n2 > 0\n0 > 2  # rank 0 sends to both\n", "utf-8")
    expected = [[1 / 3, 0, 1 / 2], [1 / 3, 1 / 2, 0], [1 / 3, 1 / 2, 1 / 2]]
    assert np.allclose(find_topology(str(path)).matrix(3), expected, rtol=0, atol=1e-15)
    problem = problems["nc"](3, seed=5, zeta2=0.5)
    found = models(case(str(path)), problem, 20)
    assert np.allclose(found, pushed(problem, [np.array(expected)], 20)[0], rtol=0, atol=1e-13)
    with pytest.raises(ConfigurationError, match="or push_sum if the columns sum to 1"):
        models(case(str(path)).replace("push_sum", "gossip"), problem, 2)


def test_directed_and_undirected_edges_can_be_mixed(tmp_path):
    path = tmp_path / "mixed.txt"
    path.write_text("0 1\n1 > 2\n2 > 0\n", "utf-8")
    assert np.allclose(
        find_topology(str(path)).matrix(3),
        [[1 / 2, 1 / 3, 1 / 2], [1 / 2, 1 / 3, 0], [0, 1 / 3, 1 / 2]],
    )
    path.write_text("0 > 1 .2\n1 > 2 .2\n0 1 .3\n2 > 0 .2\n", "utf-8")
    with pytest.raises(ConfigurationError, match="line 3: the edge 0 1 duplicates line 1"):
        find_topology(str(path)).matrix(3)


ROWS = np.array([[0.5, 0.5, 0.0], [0.0, 0.5, 0.5], [0.25, 0.25, 0.5]])


@pytest.mark.parametrize(
    ("p", "message"),
    [
        (ROWS, "only its rows sum to 1: use the transpose"),
        (ROWS.T * 0.9, "column j holds rank j's outgoing weights"),
        (np.array([[1.5, 0.0], [-0.5, 1.0]]), "weight -0.5 in row 1, column 0"),
        (
            np.array([[0.5, 0.0], [0.5, 1.0]]),
            "rank 0 is unreachable from rank 1; add a directed path",
        ),
        (np.eye(3), "not strongly connected"),
        (np.roll(np.eye(3), 1, axis=0), "no self-weight"),
    ],
)
def test_invalid_mixing_matrices_are_rejected(p, message):
    with pytest.raises(ConfigurationError, match=message):
        check_push_sum_weights([p], "mine")


def test_transpose_and_jointly_connected_graphs_are_accepted():
    check_push_sum_weights([ROWS.T], "mine")
    one, other = np.array([[0.5, 0.0], [0.5, 1.0]]), np.array([[1.0, 0.5], [0.0, 0.5]])
    check_push_sum_weights([one, other], "mine")
    for n in (1, 2, 3, 5, 8, 13):
        for graph in ("directed_random:0", "directed_random:0.3", "one_peer_exponential"):
            check_push_sum_weights(matrix_cycle(find_topology(graph), n), graph)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("asp / push_sum:ring / identity / whole / sgd:0.1", "use gossip:ring or ps"),
        ("bsp / push_sum:ring / ef+sign / whole / sgd:0.1", "keeps a residual of updates: use"),
        ("bsp / push_sum:ring / identity / whole / none>sgd:0.1", "requires an inner optimizer"),
        ("bsp / push_sum:directed_random:2 / identity / whole / sgd:0.1", r"in \[0, 1\]"),
    ],
)
def test_invalid_configuration_is_rejected_with_a_remedy(line, message):
    with pytest.raises(ConfigurationError, match=message):
        models(line, problems["iso"](5, seed=0), 2)
