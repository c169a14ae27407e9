"""Closed forms of the mixing rate lam against singular values."""

from functools import reduce

import numpy as np
import pytest

from tests.sampling import sweep
from theory.communication.mixing import (
    EXTREMES,
    distance_from_identity,
    extremes,
    fastest_weight,
    lam,
    measured_lam,
    mixing_matrix,
    one_peer,
    period_matrices,
    smallest_eigenvalue,
    torus_sides,
)

NAMED = [graph for graph in EXTREMES if graph != "two_level"]
LEVELS = [f"two_level:{group}" for group in (1, 2, 3, 4, 8)]
ONE_PEER = "one_peer_exponential"
GRAPHS = [*NAMED, "exponential"]
ALL = [*GRAPHS, ONE_PEER, *LEVELS, *(f"{graph},weights=fastest" for graph in (*NAMED, *LEVELS))]
LAZY = [f"{text},gamma={gamma}" for text in ALL if text != ONE_PEER for gamma in (0.5, 0.8)]


def constructible(topology: str, n: int) -> bool:
    """Whether n workers can form the graph; if not, check that an error is raised."""
    group = int(topology.split(",")[0].partition(":")[2] or 1)
    if (topology.startswith("hypercube") and n & (n - 1)) or n % min(group, n):
        for function in (mixing_matrix, lam):
            with pytest.raises(ValueError, match=r"needs 2\^m workers|cannot be split into nodes"):
                function(topology, n)
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("topology", [*ALL, *LAZY])
def test_closed_forms(topology: str) -> None:
    for n in sweep(quick=(1, 2, 3, 4, 8, 9, 12), full=(*range(1, 33), 48, 49, 63, 64)):
        if not constructible(topology, n):
            continue
        w = mixing_matrix(topology, n)
        assert lam(topology, n) == pytest.approx(measured_lam(w), abs=1e-12), n
        np.testing.assert_allclose(w.sum(axis=0), 1)
        np.testing.assert_allclose(w.sum(axis=1), 1)
        np.testing.assert_allclose(w @ w.T, w.T @ w, atol=1e-14)  # normal, so lam bounds all powers
        assert w.min() > -1e-15
        if "exponential" not in topology:
            np.testing.assert_allclose(w, w.T, atol=1e-15)
            values = np.linalg.eigvalsh(w)
            assert distance_from_identity(w) == pytest.approx(1 - values[0], abs=1e-12)
            assert smallest_eigenvalue(topology, n) == pytest.approx(values[0], abs=1e-12)
            assert np.abs(values[:-1]).max(initial=0) == pytest.approx(lam(topology, n), abs=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize("graph", [*NAMED, *LEVELS])
def test_extreme_laplacian_eigenvalues_match_the_spectrum(graph: str) -> None:
    """lam depends on only one of the two extreme eigenvalues, so check both."""
    for n in filter(lambda n: constructible(graph, n), range(2, 34)):
        linked = (mixing_matrix(graph, n) > 0) & ~np.eye(n, dtype=bool)
        degrees = linked.sum(axis=1)
        found = np.linalg.eigvalsh(np.diag(degrees) - linked.astype(float))[[1, -1]]
        slow, top, degree = map(float, extremes(graph, n))
        assert (slow, top) == pytest.approx(tuple(found), abs=1e-12)
        assert degree == degrees.max()


@pytest.mark.slow
@pytest.mark.parametrize("graph", [*NAMED, *LEVELS])
def test_fastest_uniform_edge_weight_is_optimal(graph: str) -> None:
    for n in filter(lambda n: constructible(graph, n), (2, 3, 5, 8, 12, 16)):
        slow, top, degree = map(float, extremes(graph, n))
        weights = np.linspace(0, 1 / degree, 4001)
        best = np.maximum(abs(1 - weights * slow), abs(1 - weights * top)).min()
        assert lam(f"{graph},weights=fastest", n) <= best + 1e-12
        assert lam(f"{graph},weights=fastest", n) <= lam(graph, n) + 1e-12
        assert 0 < fastest_weight(graph, n) <= 1 / degree + 1e-15


def test_one_peer_cycle_is_exact_only_for_powers_of_two() -> None:
    for n in range(1, 257):
        m = (n - 1).bit_length()
        assert (lam(ONE_PEER, n) == 0) == (n == 2**m)
        assert lam(ONE_PEER, n) <= 1 / 3 + 1e-15  # the maximum, attained at n = 3
    for n in range(1, 65):
        assert period_matrices(ONE_PEER, n) is not None
        product = reduce(np.matmul, one_peer(n))
        np.testing.assert_array_equal(product, mixing_matrix(ONE_PEER, n))
        values = np.abs(np.linalg.eigvals(product))
        assert np.sort(values)[:-1].max(initial=0) == pytest.approx(lam(ONE_PEER, n), abs=1e-9)


def test_lazy_mixing_shifts_the_spectrum_to_nonnegative_values() -> None:
    for n in (3, 4, 8, 9, 32):
        for graph in ("ring", "star", "torus", "path"):
            assert np.linalg.eigvalsh(mixing_matrix(f"{graph},gamma=0.5", n)).min() > -1e-15
            second = float(extremes(graph, n).eigenvalues[0])
            assert lam(f"{graph},gamma=0.5", n) == pytest.approx((1 + second) / 2)
    assert lam("ring,gamma=0.5", 2) == 0.5
    assert lam("ring,gamma=1", 7) == lam("ring", 7)


def test_degenerate_two_level_graphs_are_ring_or_complete() -> None:
    for n in (1, 2, 3, 7, 8):
        assert lam("two_level:1", n) == lam("ring", n)
        assert lam(f"two_level:{n}", n) == lam(f"two_level:{n + 3}", n) == 0
    # three nodes of two: the slowest mode is within a node, not between nodes
    assert lam("two_level:2", 6) == pytest.approx(1 / 2)
    for group, nodes in ((4, 8), (8, 4), (2, 16)):
        slow = (group + 2 * np.cos(2 * np.pi / nodes)) / (group + 2)
        assert lam(f"two_level:{group}", group * nodes) == pytest.approx(slow)


@pytest.mark.slow
@pytest.mark.parametrize("topology", [*ALL, *LAZY])
def test_closed_form_fails_for_another_size_or_a_perturbed_matrix(topology: str) -> None:
    """Negative control: one worker more, or one weight moved, is detected."""
    n, other = (24, 48) if ":" in topology else (16, 32 if "cube" in topology else 17)
    w = mixing_matrix(topology, n)
    left, _, right = np.linalg.svd(w - 1 / n)
    for size in (1e-8, 1e-2):
        perturbed = w + size * np.outer(left[:, 0], right[0])
        assert abs(measured_lam(perturbed) - lam(topology, n)) > size / 2
    if "complete" not in topology:  # its mixing rate does not depend on n
        assert abs(lam(topology, other) - measured_lam(w)) > 1e-4


def test_a_torus_is_as_square_as_possible_and_a_ring_where_n_is_prime() -> None:
    assert [torus_sides(n) for n in (1, 2, 9, 12, 13, 16)] == [
        (1, 1), (1, 2), (3, 3), (3, 4), (1, 13), (4, 4)
    ]  # fmt: skip
    assert lam("torus", 13) == pytest.approx(lam("ring", 13), abs=1e-14)
    assert (mixing_matrix("torus", 12)[mixing_matrix("torus", 12) > 0] == 1 / 5).all()


def test_odd_exponential_graphs_mix_faster_than_even_ones() -> None:
    for n in range(3, 65):
        m = (n - 1).bit_length()
        bound = (m - 1) / (m + 1)
        assert lam("exponential", n) <= bound + 1e-14
        assert (lam("exponential", n) < bound - 1e-9) == (n % 2 == 1)


@pytest.mark.parametrize("topology", GRAPHS)
def test_closed_form_fails_for_another_graph(topology: str) -> None:
    """Negative control: at n = 16 no two of these graphs mix equally fast, but for one pair."""
    equal = {other for other in GRAPHS if abs(lam(other, 16) - lam(topology, 16)) < 1e-9}
    same = {"hypercube", "exponential", "torus"}  # (m - 1) / (m + 1) = 3/5 twice, 4 x 4: 3/5 too
    assert equal == (same if topology in same else {topology})


def test_a_bipartite_ring_needs_absolute_values() -> None:
    """Negative control: without them a ring without self weight seems to mix."""
    eye = np.eye(8)
    w = (np.roll(eye, 1, axis=0) + np.roll(eye, -1, axis=0)) / 2
    assert np.sort(np.linalg.eigvalsh(w))[-2] < 0.71
    assert measured_lam(w) == pytest.approx(1)


def test_faulty_matrices_and_unsupported_topologies() -> None:
    lopsided = mixing_matrix("lopsided", 8)
    np.testing.assert_allclose(lopsided.sum(axis=1), 1)
    assert not np.allclose(lopsided.sum(axis=0), 1)
    assert measured_lam(mixing_matrix("alone", 8)) == pytest.approx(1)
    unknown = ("lopsided", "ring:3", "ring,weights=metropolis", f"{ONE_PEER},gamma=0.5")
    for text in (*unknown, "exponential,weights=fastest"):
        for n in (1, 2, 8):
            with pytest.raises(ValueError, match="no closed form"):
                lam(text, n)
    with pytest.raises(ValueError, match="no closed form"):
        mixing_matrix(f"{ONE_PEER},gamma=0.5", 8)
    with pytest.raises(ValueError, match="unknown topology"):
        mixing_matrix("star of rings", 8)
