"""Topologies: mixing matrices, mixing rates and validation errors."""

import numpy as np
import pytest

from mpiddl.architecture.d2 import D2
from mpiddl.architecture.gossip import Gossip
from mpiddl.architecture.push_sum import check_push_sum_weights
from mpiddl.architecture.topology import (
    contraction,
    count_edges,
    find_topology,
    matrices_of,
    matrix_cycle,
    metropolis,
)
from mpiddl.architecture.weights import check_mixing, components
from mpiddl.errors import ConfigurationError
from tests.cost import lines_executed
from theory.communication.mixing import lam, mixing_matrix, one_peer

SIZES = (*range(1, 14), 16, 17, 25, 31, 32, 36, 48, 63, 64)
CLOSED = ("complete", "exponential", "hypercube", "path", "ring", "star", "torus")
OF_NODES = tuple(f"two_level:{group}" for group in (1, 2, 3, 4, 6))
FASTEST = ("complete", "hypercube", "ring", "star")
OTHERS = (
    "one_peer_exponential",
    "random_regular:4",
    "random_regular:3;seed=2",
    "erdos_renyi:0.5",
    "two_level:4",
    "two_level:1",
    "directed_random:0.2",
)
every_graph = pytest.mark.parametrize("graph", CLOSED)


def allowed(graph, n):
    if graph.startswith("random_regular"):
        degree = find_topology(graph).degree
        return n == 1 or (degree < n and n * degree % 2 == 0)
    return graph != "hypercube" or n & (n - 1) == 0


def has_closed_form(graph, n):
    """Return whether a closed form exists for n ranks; two-level graphs need full nodes."""
    return allowed(graph, n) and (
        graph not in OF_NODES or n % min(find_topology(graph).group, n) == 0
    )


@pytest.mark.slow
@pytest.mark.parametrize("graph", [*CLOSED, *OF_NODES])
def test_mixing_rate_matches_the_closed_form(graph):
    for n in filter(lambda n: has_closed_form(graph, n), SIZES):
        w = find_topology(graph).matrix(n)
        check_mixing([w], graph)
        assert np.allclose(w, mixing_matrix(graph, n), rtol=0, atol=1e-15), n
        assert contraction(w) == pytest.approx(lam(graph, n), abs=1e-12), n
        assert (np.diagonal(w) > 0).all()


@pytest.mark.slow
@pytest.mark.parametrize("graph", FASTEST)
def test_fastest_weights_match_the_closed_form(graph):
    for n in filter(lambda n: has_closed_form(graph, n), SIZES):
        (w,) = matrices_of(graph, "fastest", n)
        text = f"{graph},weights=fastest"
        assert np.allclose(w, mixing_matrix(text, n), rtol=0, atol=1e-14), n
        assert contraction(w) == pytest.approx(lam(text, n), abs=1e-12), n


@pytest.mark.slow
@pytest.mark.parametrize("graph", [*(one for one in CLOSED if one != "exponential"), *OF_NODES])
def test_d2_takes_the_lazy_matrix_of_the_closed_form(graph):
    for n in filter(lambda n: has_closed_form(graph, n), SIZES):
        d2 = D2(graph)
        (w,) = d2.matrices(n)
        w = (1 - d2.gamma) * np.eye(n) + d2.gamma * w
        assert np.allclose(w, mixing_matrix(f"{graph},gamma=0.5", n), rtol=0, atol=1e-15), n
        assert contraction(w) == pytest.approx(lam(f"{graph},gamma=0.5", n), abs=1e-12), n


def test_one_peer_exponential_cycle_matches_the_closed_form():
    for n in SIZES:
        product, rounds = (
            find_topology("one_peer_exponential").matrix(n),
            matrix_cycle(find_topology("one_peer_exponential"), n),
        )
        assert all(map(np.array_equal, rounds, one_peer(n)))
        assert contraction(product) == pytest.approx(lam("one_peer_exponential", n), abs=1e-12), n
        assert np.allclose(product, 1 / n, rtol=0, atol=1e-15) == (n & (n - 1) == 0)


@pytest.mark.slow
@pytest.mark.parametrize("graph", [*(one for one in CLOSED if one != "complete"), *OF_NODES])
def test_closed_form_with_wrong_size_or_weights_is_detected(graph):
    sizes = [n for n in SIZES if n > 4 and has_closed_form(graph, n)]
    found = {n: contraction(find_topology(graph).matrix(n)) for n in sizes}

    def misfits(predicted):
        return [n for n in sizes if abs(found[n] - predicted(n)) > 1e-12]

    assert not misfits(lambda n: lam(graph, n))
    assert misfits(lambda n: lam(graph, sizes[-1]))
    assert misfits(lambda n: lam(f"{graph},gamma=0.999", n)) == sizes


@every_graph
def test_consensus_error_contracts_by_lam(graph):
    w = find_topology(graph).matrix(8)
    x = np.random.default_rng(0).standard_normal(8)
    x -= x.mean()
    away = [np.linalg.norm(np.linalg.matrix_power(w, t) @ x) for t in range(12)]
    assert (away <= contraction(w) ** np.arange(12) * away[0] + 1e-12).all()


@every_graph
def test_messages_are_counted_by_edges(graph):
    per_rank = {
        "complete": 7,
        "ring": 2,
        "torus": 3,  # 2 x 4: both neighbours along the side of 2 coincide
        "hypercube": 3,
        "exponential": 3,
        "path": 14 / 8,
        "star": 14 / 8,
    }
    assert count_edges(find_topology(graph).matrix(8)) == per_rank[graph] * 8
    assert count_edges(find_topology(graph).matrix(1)) == 0
    assert count_edges(find_topology(graph).matrix(2)) == 2


@pytest.mark.parametrize("n", [3, 5, 6, 7, 12])
def test_hypercube_names_the_nearest_numbers_of_ranks(n):
    with pytest.raises(ConfigurationError, match=f"got {n}: use [248] or (4|8|16) ranks"):
        find_topology("hypercube").matrix(n)


def test_two_ranks_of_any_graph_average():
    for graph in (*CLOSED, *OTHERS):
        if allowed(graph, 2):
            assert np.allclose(find_topology(graph).matrix(2), 0.5)


def test_metropolis_weights_are_doubly_stochastic_on_any_graph():
    rng = np.random.default_rng(1)
    for n in (1, 2, 3, 9):
        upper = np.triu(rng.random((n, n)) < 0.5, 1)
        w = metropolis(upper | upper.T)
        assert np.allclose(w.sum(axis=0), 1)
        assert np.array_equal(w, w.T)
        assert w.min() >= 0


def test_components_ignore_edge_direction():
    w = np.eye(6)
    w[0, 3] = w[4, 1] = 0.5
    assert components(w) == [[0, 3], [1, 4], [2], [5]]


SWAP = np.array([[0.0, 1.0], [1.0, 0.0]])
SKEW = np.array([[0.5, 0.5, 0.0], [0.0, 0.5, 0.5], [0.5, 0.0, 0.5]])  # circulant: normal
ODD = np.array(
    [[0.4, 0.2, 0.4, 0.0], [0.3, 0.4, 0.0, 0.3], [0.2, 0.4, 0.4, 0.0], [0.1, 0, 0.2, 0.7]]
)


@pytest.mark.parametrize(
    ("w", "message", "remedy"),
    [
        (SWAP, "periodic", "diagonal"),
        (np.roll(np.eye(5), 1, axis=0), "periodic", "diagonal"),
        (np.eye(3), r"disconnected: no edge joins \{0\}, \{1\}, \{2\}", "add an edge"),
        (np.kron(np.eye(2), np.full((2, 2), 0.5)), r"\{0, 1\}, \{2, 3\}", "add an edge"),
        (np.array([[0.5, 0.4], [0.5, 0.5]]), "row 0 sums to 0.9", "Metropolis"),
        (np.array([[0.9, 0.1], [0.5, 0.5]]), "column 0 sums to 1.4", "Metropolis"),
        (np.array([[1.5, -0.5], [-0.5, 1.5]]), "weight -0.5 in row 0, column 1", "at least 0"),
        (np.array([[np.nan, 0.5], [0.5, 0.5]]), "weight nan in row 0, column 0", "at least 0"),
        (ODD, "neither symmetric nor normal", r"\(W \+ W\^T\) / 2"),
    ],
)
def test_invalid_mixing_matrix_is_rejected_with_cause_and_remedy(w, message, remedy):
    with pytest.raises(ConfigurationError, match=message) as error:
        check_mixing([w], "mine")
    assert error.match(remedy)
    assert error.match(f"topology mine on {len(w)} ranks")


def test_normal_matrix_may_be_directed():
    check_mixing([SKEW], "mine")
    assert not np.allclose(SKEW, SKEW.T)
    assert np.allclose(ODD.sum(axis=0), 1)  # the rejected one is doubly stochastic
    assert np.allclose(ODD.sum(axis=1), 1)


# random, time-varying, two-level and directed graphs


@pytest.mark.parametrize("graph", OTHERS)
def test_other_graphs_have_valid_weights_for_any_number_of_ranks(graph):
    check = check_push_sum_weights if graph.startswith("directed") else check_mixing
    for n in filter(lambda n: allowed(graph, n), SIZES):
        matrices = matrix_cycle(find_topology(graph), n)
        check(matrices, graph)
        assert all((np.diagonal(w) > 0).all() for w in matrices), n
        assert all(
            np.array_equal(*pair)
            for pair in zip(matrices, matrix_cycle(find_topology(graph), n), strict=True)
        )


@pytest.mark.parametrize(
    "graph", [graph for graph in OTHERS if "random" in graph or "erdos" in graph]
)
def test_random_graph_depends_only_on_its_seed(graph):
    n = 12
    first = find_topology(graph).matrix(n)
    find_topology(graph).matrix(n + 2)
    assert np.array_equal(find_topology(graph).matrix(n), first)
    other = find_topology(f"{graph.partition(';')[0]};seed=5").matrix(n)
    assert not np.array_equal(other, first)


@pytest.mark.parametrize("degree", [2, 3, 4, 7, 15, 20, 28])
def test_random_regular_graph_has_the_requested_degree(degree):
    for seed in range(3):
        w = find_topology(f"random_regular:{degree};seed={seed}").matrix(30)
        linked = (w > 0) & ~np.eye(30, dtype=bool)
        assert (linked.sum(axis=0) == degree).all()
        assert np.array_equal(w, w.T)
        assert np.allclose(w[linked], 1 / (degree + 1))
        assert len(components(linked)) == 1


@pytest.mark.slow
def test_random_regular_edges_are_uniformly_distributed():
    """Every pair of ranks is adjacent with probability 4 / 11."""
    total = sum(
        find_topology(f"random_regular:4;seed={seed}").matrix(12) > 0 for seed in range(300)
    )
    apart = total[~np.eye(12, dtype=bool)] / 300
    assert abs(apart.mean() - 4 / 11) < 1e-12
    assert apart.min() > 4 / 11 - 0.12
    assert apart.max() < 4 / 11 + 0.12


def test_random_regular_graph_mixes_as_fast_as_its_degree_allows():
    for seed in range(3):
        found = contraction(find_topology(f"random_regular:4;seed={seed}").matrix(256))
        assert found == pytest.approx((1 + 2 * 3**0.5) / 5, abs=0.02)
    assert contraction(find_topology("ring").matrix(256)) > 0.999


@pytest.mark.parametrize(
    ("text", "n", "message"),
    [
        ("random_regular:3", 7, "use random_regular:2 or random_regular:4"),
        ("random_regular:8", 8, "use random_regular:6 or random_regular:7"),
        ("random_regular:1", 4, "use random_regular:2 or random_regular:3"),
        ("random_regular:4", 3, "use random_regular:2"),
        ("random_regular:4", 2, "use random_regular:1"),
        ("erdos_renyi:0.01", 40, r"well above ln n / n = 0.092, or random_regular:4"),
    ],
)
def test_infeasible_graph_error_suggests_alternatives(text, n, message):
    with pytest.raises(ConfigurationError, match=message):
        find_topology(text).matrix(n)


def test_one_peer_exponential_averages_exactly_only_for_powers_of_two():
    for n in (2, 4, 8, 16, 64):
        assert np.allclose(
            find_topology("one_peer_exponential").matrix(n), 1 / n, rtol=0, atol=1e-15
        )
        rounds = matrix_cycle(find_topology("one_peer_exponential"), n)
        assert len(rounds) == n.bit_length() - 1
        assert all(count_edges(w) == n for w in rounds)
        for t, w in enumerate(rounds):
            assert all(w[i, (i - 2**t) % n] == 0.5 for i in range(n))
    for n in (3, 5, 6, 7, 12):
        assert 0 < contraction(find_topology("one_peer_exponential").matrix(n)) < 0.5
    assert contraction(matrix_cycle(find_topology("one_peer_exponential"), 6)[1]) == pytest.approx(
        1
    )


@pytest.mark.parametrize(("group", "n"), [(4, 16), (4, 14), (5, 11), (3, 7), (4, 5), (2, 4)])
def test_two_level_is_complete_within_nodes_and_a_ring_between_them(group, n):
    w = find_topology(f"two_level:{group}").matrix(n)
    linked = (w > 0) & ~np.eye(n, dtype=bool)
    node, place = np.divmod(np.arange(n), group)
    within, nodes = node[:, None] == node, node[-1] + 1
    assert linked[within & ~np.eye(n, dtype=bool)].all()
    near = np.isin((node[:, None] - node) % nodes, (1, nodes - 1))
    assert np.array_equal(linked & ~within, near & (place[:, None] == place))
    assert np.array_equal(w, w.T)
    assert (linked & ~within).sum(axis=1).max() <= 2


def test_two_level_mixing_rate_matches_the_formula():
    """|W - J| = (G + 2 cos(2 pi / N)) / (G + 2) on N whole nodes."""
    for group, nodes in ((4, 8), (8, 4), (2, 16)):
        found = contraction(find_topology(f"two_level:{group}").matrix(group * nodes))
        assert found == pytest.approx((group + 2 * np.cos(2 * np.pi / nodes)) / (group + 2))


def test_two_level_reduces_to_ring_and_complete_graph():
    for n in (1, 2, 3, 7):
        assert np.allclose(find_topology("two_level:1").matrix(n), find_topology("ring").matrix(n))
        assert np.allclose(
            find_topology(f"two_level:{n}").matrix(n), find_topology("complete").matrix(n)
        )


def test_directed_random_is_column_but_not_row_stochastic():
    p = find_topology("directed_random:0.3").matrix(9)
    assert np.allclose(p.sum(axis=0), 1)
    assert not np.allclose(p.sum(axis=1), 1, atol=0.1)
    assert len({int(degree) for degree in (p > 0).sum(axis=0)}) > 2  # irregular
    with pytest.raises(ConfigurationError, match="use Metropolis .* or push_sum"):
        check_mixing([p], "mine")


# weights


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("graph", ["ring", "hypercube", "complete", "star"])
@pytest.mark.parametrize("n", [1, 2, 4, 8, 16, 64])
def test_fastest_is_the_best_constant_edge_weight(graph, n):
    (w,) = matrices_of(graph, "fastest", n)
    check_mixing([w], graph)
    linked = (find_topology(graph).matrix(n) > 0) & ~np.eye(n, dtype=bool)
    laplacian = np.diag(linked.sum(axis=0)) - linked
    assert not w[~linked & ~np.eye(n, dtype=bool)].any()
    alphas = np.linspace(0, 1 / max(1, linked.sum(axis=0).max()), 2001)
    best = min(contraction(np.eye(n) - alpha * laplacian) for alpha in alphas[:: 1 + n // 8])
    assert contraction(w) <= best + 1e-12
    assert contraction(w) <= contraction(find_topology(graph).matrix(n)) + 1e-12


@pytest.mark.parametrize("n", [5, 8, 31])
def test_fastest_ring_weights_match_the_laplacian_spectrum(n):
    """lam = (l_max - l_1) / (l_max + l_1) of the Laplacian."""
    ends = find_topology("ring").spectrum(n)
    (w,) = matrices_of("ring", "fastest", n)
    assert contraction(w) == pytest.approx((ends[1] - ends[0]) / (ends[1] + ends[0]), abs=1e-12)
    laplacian = np.eye(n) - w
    found = np.linalg.eigvalsh(laplacian / -w[0, 1] * -1)
    assert found[1] == pytest.approx(ends[0], abs=1e-12)
    assert found[-1] == pytest.approx(ends[1], abs=1e-12)


@pytest.mark.parametrize("graph", ["exponential", "directed_random:0.3", "one_peer_exponential"])
def test_metropolis_weights_are_symmetric(graph):
    for n in (1, 2, 5, 8):
        for w, own in zip(
            matrices_of(graph, "metropolis", n), matrix_cycle(find_topology(graph), n), strict=True
        ):
            assert np.array_equal(w, w.T)
            assert np.array_equal(w > 0, (own > 0) | (own.T > 0))
        check_mixing(matrices_of(graph, "metropolis", n), graph)


def test_metropolis_option_preserves_default_metropolis_weights():
    for graph in ("path", "star", "ring", "two_level:3", "random_regular:4"):
        assert np.allclose(
            *matrices_of(graph, "metropolis", 9), find_topology(graph).matrix(9), atol=1e-15
        )


@pytest.mark.parametrize("graph", ["torus", "exponential", "path", "two_level:2", "./mine.txt"])
def test_weights_without_a_closed_form_are_rejected(graph, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_graph(tmp_path, "0 1\n1 2\n2 3\n", "mine.txt")
    with pytest.raises(ConfigurationError, match=r"\(complete, hypercube, ring, star\)"):
        matrices_of(graph, "fastest", 4)
    with pytest.raises(ConfigurationError, match="graph, metropolis, fastest; got 'slowest'"):
        matrices_of(graph, "slowest", 4)


@pytest.mark.parametrize("graph", [*CLOSED, *(one for one in OTHERS if "directed" not in one)])
def test_large_matrices_are_cheap(graph):
    find_topology(graph).matrix(256)
    assert lines_executed(lambda: matrix_cycle(find_topology(graph), 256)) < 1_000_000


# files


def write_graph(tmp_path, text, name="graph.txt"):
    path = tmp_path / name
    path.write_text(text, "utf-8")
    return str(path)


def test_list_of_edges_gets_metropolis_weights(tmp_path):
    path = write_graph(tmp_path, "# a path of four\n0 1\n\n2 1  # in any order\n2 3\n")
    assert np.allclose(find_topology(path).matrix(4), find_topology("path").matrix(4))
    assert str(find_topology(path)) == path


PATTERN = "%%MatrixMarket matrix coordinate pattern symmetric\n"


@pytest.mark.parametrize(
    ("name", "once", "repeated"),
    [
        ("a.txt", "0 1\n1 2\n2 3\n", "0 1\n1 2\n2 3\n1 2\n"),
        ("a.txt", "0 1\n1 2\n2 3\n", "0 1\n1 2\n2 3\n2 1\n"),
        ("a.txt", "0 1\n1 2\n2 3\n", "0 1\n1 2\n2 3\n2 2\n"),
        ("a.txt", "0 1\n1 2\n2 3\n", "0 1\n1 0\n1 2\n2 1\n2 3\n3 2\n3 2\n"),
        ("a.txt", "0 1 .2\n1 2 .3\n2 3 .4\n", "0 1 .2\n1 2 .3\n2 3 .4\n2 1 .3\n"),
        ("a.txt", "0 > 1\n1 > 2\n2 > 3\n3 > 0\n", "0 > 1\n1 > 2\n2 > 3\n3 > 0\n0 > 1\n"),
        ("a.adjlist", "0 1\n1 2\n2 3\n", "0 1 1\n1 0 2\n2 3\n"),
        ("a.mtx", PATTERN + "4 4 3\n2 1\n3 2\n4 3\n", PATTERN + "4 4 4\n2 1\n3 2\n4 3\n3 2\n"),
    ],
)
def test_a_repeated_edge_or_a_self_loop_leaves_the_graph_as_it_is(tmp_path, name, once, repeated):
    expected = find_topology(write_graph(tmp_path, once, name)).matrix(4)
    found = find_topology(write_graph(tmp_path, repeated, f"other-{name}")).matrix(4)
    assert np.array_equal(found, expected)


@pytest.mark.parametrize("name", ["w.npy", "w.txt"])
def test_matrix_file_is_loaded_unchanged(tmp_path, name):
    w, path = find_topology("exponential").matrix(6), str(tmp_path / name)
    np.save(path, w) if name == "w.npy" else np.savetxt(path, w, fmt="%.17g")
    assert np.array_equal(find_topology(path).matrix(6), w)


def test_two_ranks_may_have_a_matrix_with_decimal_points(tmp_path):
    assert np.array_equal(
        find_topology(write_graph(tmp_path, "0.75 0.25\n.25 .75")).matrix(2),
        [[0.75, 0.25], [0.25, 0.75]],
    )


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "0 1 .2\n1 2 .2\n2 1 .3\n2 3 .2\n",
            r"line 3: the edge 2 1 duplicates line 2 with another",
        ),
        ("0 1\n1 4\n", r"line 2: the edge 1 4 is out of range: the 4 ranks are numbered 0 .. 3"),
        ("0 1\n1 -1\n", r"the edge 1 -1 is out of range"),
        ("0 1\n1 2 3\n", r"line 1: column 3 has a missing value"),
        ("0.5 0.5 0 0\nzero one two three\n", r"line 2: .*'zero'"),
        ("1 0 0\n0 1 0\n0 0 1\n", r"shape \(3, 3\), but 4 ranks"),
        ("1 0 0 0\n0 1 0 0\n", r"shape \(2, 4\), but 4 ranks need \(4, 4\)"),
        ("0 1\n2 3\n", r"disconnected: no edge joins \{0, 1\}, \{2, 3\}"),
        ("", "the file has no edges"),
        ("0 1 0 0\n1 0 0 0\n0 0 0 1\n0 0 1 0\n", "disconnected"),
        ("0.4 0.6 0 0\n0 0.4 0.6 0\n0 0 0.4 0.6\n0 0.6 0 0.4\n", "column 0 sums to 0.4"),
    ],
)
def test_invalid_graph_file_error_locates_the_fault(tmp_path, text, message):
    path = write_graph(tmp_path, text)
    with pytest.raises(ConfigurationError, match=message):
        check_mixing([find_topology(path).matrix(4)], path)


def test_file_that_cannot_be_read_is_named(tmp_path):
    for path in (str(tmp_path / "none.txt"), str(tmp_path / "none.npy"), str(tmp_path)):
        with pytest.raises(ConfigurationError, match=": the file cannot be read"):
            find_topology(path).matrix(4)
    for content in (b"", b"\xff\xfe no text", b"\x93NUMPY"):
        for name in ("broken.npy", "broken.txt"):
            (tmp_path / name).write_bytes(content)
            if content or name == "broken.npy":
                with pytest.raises(ConfigurationError):
                    find_topology(str(tmp_path / name)).matrix(4)


def test_matrix_of_wrong_shape_or_dtype_is_rejected(tmp_path):
    path = str(tmp_path / "w.npy")
    np.save(path, np.full((3, 3), 1 / 3))
    with pytest.raises(ConfigurationError, match=r"shape \(3, 3\), but 4 ranks need \(4, 4\)"):
        find_topology(path).matrix(4)
    for no_numbers in (np.array(["a", "b"]), np.full((2, 2), 0.5 + 0j)):
        np.save(path, no_numbers)
        with pytest.raises(ConfigurationError, match="expected real numbers"):
            find_topology(path).matrix(2)


def test_different_graph_files_have_different_signatures(tmp_path):
    here, there = (
        write_graph(tmp_path, "0 1\n1 2\n", "a.txt"),
        write_graph(tmp_path, "0 1\n0 2\n", "b.txt"),
    )
    same, missing = write_graph(tmp_path, "1 2\n0 1\n", "c.txt"), str(tmp_path / "none.txt")
    signatures = [Gossip(path).fingerprint(3) for path in (here, there, same, missing)]
    assert signatures[0] == signatures[2]
    assert len(set(signatures)) == 3
    assert "cannot be read" in signatures[3]


# spec strings


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("rign",), "unknown topology 'rign'"),
        ((4,), "unknown topology '4'"),
        (("ring", 0.0), r"gamma in \(0, 1\]"),
        (("ring", 1.5), r"gamma in \(0, 1\]"),
        (("ring", "much"), "gamma=0.2"),
        (("ring", 1.0, "act"), "atc or cta"),
        (("random_regular:0",), "at least 1"),
        (("random_regular:2.5",), "integer"),
        (("random_regular:4;seed=-1",), "seed of at least 0"),
        (("random_regular",), "random_regular takes degree, seed"),
        (("erdos_renyi:0",), r"edge probability in \(0, 1\]"),
        (("erdos_renyi:0.5;seed=a",), "seed"),
        (("two_level:0",), "use two_level:4"),
        (("directed_random:-1",), r"in \[0, 1\]"),
    ],
)
def test_invalid_gossip_options_are_rejected(arguments, message):
    with pytest.raises(ConfigurationError, match=message):
        Gossip(*arguments)


def test_gossip_prints_its_spec():
    assert str(Gossip("ring")) == "gossip:ring"
    assert (
        str(Gossip("./graphs/mine.txt", 0.2, "cta"))
        == "gossip:./graphs/mine.txt,gamma=0.2,order=cta"
    )
