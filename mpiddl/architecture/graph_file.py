"""User-defined graphs: the mixing matrix of an edge list or a matrix in a file.

    i j         an undirected edge between ranks i and j, with Metropolis weights
    i j w       the same with weight w; each rank keeps the remainder for itself
    i > j       a directed edge from i to j; if the file has any, each rank gives equal weight
                to itself and its out-neighbours (column-stochastic, for `push_sum`)
    w w ... w   n numbers on n lines: the matrix W, or a symmetric adjacency matrix of 0 and 1

Ranks are numbered from 0, or from 1 if the edges name n and not 0.
`mpiddl.system.inputs.graphs` reads the file formats.

A repeated edge counts once, and must repeat its weight. Self-loops without weights change nothing.
The first line may be the number of nodes. A first line `0,1` is an edge unless the other lines rule
that out; the header `source,target` avoids the doubt. A matrix that is stochastic up to its printed
precision, or to float32, is rescaled: three weights of 0.333 become 1/3.
"""

from dataclasses import dataclass, replace
from functools import lru_cache

import numpy as np

from mpiddl.architecture.weights import TOLERANCE, Matrix, adjacency, column_stochastic, metropolis
from mpiddl.system.inputs.errors import file_error
from mpiddl.system.inputs.loading import load, notify
lazy from mpiddl.system.inputs.graphs import GraphFile, read_graph

MAX_SINKHORN_STEPS = 10_000
MAX_SINKHORN_WORK = 10**9  # matrix entries over all steps


@dataclass(frozen=True)
class FromFile:
    """The graph in the file at `path`. In a run under MPI, only rank 0 needs the file."""

    path: str

    def __str__(self) -> str:
        return self.path

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n), or raise ConfigurationError if the file holds no graph of `n` ranks."""
        return _matrix(load(read_graph, self.path), n).copy()

    def notify_of_one_way_edges(self, n: int) -> None:
        """Say so if edges that may be meant as directed are used in both directions."""
        _notify_of_one_way_edges(load(read_graph, self.path), n)


@lru_cache(maxsize=4)  # keeps the notice from repeating
def _notify_of_one_way_edges(graph: GraphFile, n: int) -> None:
    if graph.states_direction or not _is_edge_list(graph, n):
        return
    pairs = {(i, j) for i, j in graph.values[:, :2].tolist()}
    if any((j, i) not in pairs for i, j in pairs):
        remedy = "write i > j for a directed edge, or i -- j for an undirected one"
        notify(graph.path, f"each edge is used in both directions; {remedy}")


def _check_node_count(graph: GraphFile, n: int) -> None:
    """Check a first line with the number of nodes, which lists of neighbours can have too."""
    if graph.nodes != n:
        cause = f"the first line gives {graph.nodes} nodes, but there are {n} ranks"
        raise file_error(graph.path, None, cause, "Start one rank for each node")

    # In such lists, row i names j whenever row j names i, and never i itself.
    if graph.kind is None and len(graph.values) == n and _is_edge_list(graph, n):
        named = {(i, j) for i, row in enumerate(graph.values.tolist()) for j in row}
        if all(i != j and (j, i) in named for i, j in named):
            cause = "the lines may be edges, or the neighbours of each node in turn"
            raise file_error(graph.path, None, cause, "Write one edge per line, as i -- j")


@lru_cache(maxsize=4)  # also keeps notices from repeating
def _matrix(graph: GraphFile, n: int) -> Matrix:
    if graph.nodes is not None:
        _check_node_count(graph, n)
    if _is_edge_list(graph, n):
        return _from_edges(_without_header(graph, n), n)
    w = graph.values
    if w.shape != (n, n):
        cause = f"found a matrix of shape {w.shape}, but {n} ranks need ({n}, {n})"
        remedy = "Start as many ranks as it has rows, or list edges as two ranks per line"
        raise file_error(graph.path, None, cause, remedy)
    if np.isin(w, (0, 1)).all() and np.array_equal(w, w.T):
        return metropolis(adjacency(w))
    return _rescale_if_rounded(graph, w)


def _is_edge_list(graph: GraphFile, n: int) -> bool:
    """Tell an edge list from a matrix; a 2 x 2 or 3 x 3 table could be either."""
    values = graph.values
    rows, width = values.shape
    if graph.kind is not None:
        return graph.kind == "edges"
    if width not in (2, 3) or rows != width:
        return width in (2, 3)

    endpoints = values[:, :2]
    if (endpoints != endpoints.round()).any():
        return False
    if rows != n:
        return width == 2 or not np.isin(values, (0, 1)).all()

    # An n x n table of integers is an edge list only if it lists the complete graph.
    pairs = {frozenset(pair) for pair in endpoints.tolist()}
    nodes = set(range(n)), set(range(1, n + 1))
    complete = len(pairs) == n * (n - 1) // 2 and all(len(pair) == 2 for pair in pairs)
    return complete and set(endpoints.flat) in nodes


def _without_header(graph: GraphFile, n: int) -> GraphFile:
    """Drop a first row of pandas' default column names, if it cannot be one more edge."""
    if not graph.maybe_header:
        return graph

    rest = graph.values[1:]
    pairs = {(i, j) for i, j in rest[:, :2].tolist()}
    nodes = {node for pair in pairs for node in pair}
    both_ways = all((j, i) in pairs for i, j in pairs - {(1, 0)})
    repeated = (0, 1) in pairs or ((1, 0) in pairs and not both_ways)
    mixing_weights = rest[:, 2:].size > 0 and rest[:, 2:].max() < 1  # the first would be 2
    if repeated or mixing_weights or (n in nodes and 0 not in nodes):
        notify(graph.path, f"line {graph.lines[0]} is read as column names")
        return replace(graph, values=rest, lines=graph.lines[1:])

    if {0, 1} <= nodes and (1, 0) not in pairs:
        remedy = "if it names the columns, write source,target instead"
        notify(graph.path, f"line {graph.lines[0]} is read as the edge 0 1; {remedy}")
    return graph


def _edge(graph: GraphFile, row: int) -> str:
    i, j = graph.values[row, :2]
    return f"the edge {i:g} {'> ' if row in graph.directed_rows else ''}{j:g}"


def _edge_rows(graph: GraphFile, n: int) -> dict[tuple[int, int], int]:
    """Return the row of each (sender, receiver); an undirected edge has both directions."""
    endpoints = graph.values[:, :2]
    first = int((endpoints == n).any() and not (endpoints == 0).any())
    in_range = np.isin(endpoints, np.arange(first, first + n)).all(axis=1)
    for row in np.flatnonzero(~in_range).tolist():
        numbered = f"the {n} ranks are numbered {first} .. {first + n - 1}"
        cause = f"{_edge(graph, row)} is out of range: {numbered}"
        raise graph.error(row, cause, "Start one rank for each node, or correct the edge")
    if first:
        notify(graph.path, f"the nodes 1 .. {n} are read as ranks 0 .. {n - 1}")

    pairs = [(i, j) for i, j in (endpoints - first).astype(int).tolist()]
    both_ways = not graph.directed_rows and {(j, i) for i, j in pairs} == {*pairs}
    rows: dict[tuple[int, int], int] = {}
    repeats = set()
    for row, (i, j) in enumerate(pairs):
        is_directed = both_ways or row in graph.directed_rows
        for pair in {(i, j)} if is_directed else {(i, j), (j, i)}:
            earlier = rows.setdefault(pair, row)
            if earlier == row:
                continue
            repeats.add(row)
            if (graph.values[row, 2:] != graph.values[earlier, 2:]).any():
                other = f"line {graph.lines[earlier]}" if graph.lines else "an earlier one"
                cause = f"{_edge(graph, row)} duplicates {other} with another weight"
                raise graph.error(row, cause, "Remove one, or write directed edges as i > j")

    if repeats:
        example = _edge(graph, min(repeats))
        notify(graph.path, f"{len(repeats)} repeated edge(s), such as {example}, count once")
    return rows


def _from_edges(graph: GraphFile, n: int) -> Matrix:
    if graph.values.shape[1] not in (2, 3):
        cause = f"an edge has 2 or 3 cells, found {graph.values.shape[1]}"
        raise graph.error(0, cause, "Write source, target and optionally a weight")
    if n > 1 and not len(graph.values):
        raise file_error(graph.path, None, "the file has no edges", "Write two ranks per line")

    rows = _edge_rows(graph, n)
    weighted = (graph.values[:, 2:] != 1).any()
    w = np.zeros((n, n))
    for (i, j), row in rows.items():
        w[j, i] = graph.values[row, 2] if weighted else 1
        if not 0 <= w[j, i] < np.inf:
            cause = f"{_edge(graph, row)} has the weight {w[j, i]:g}"
            raise graph.error(row, cause, "Use a finite weight of at least 0")

    loops = {i: row for (i, j), row in rows.items() if i == j}
    if not weighted:
        if 0 < len(loops) < n:
            notify(graph.path, f"{len(loops)} self-loop(s) ignored: each rank has a self-weight")
        np.fill_diagonal(w, 0)
        return column_stochastic(w > 0) if graph.directed_rows else metropolis(w > 0)

    if not graph.directed_rows:
        for i, j in np.argwhere(np.abs(w - w.T) > TOLERANCE).tolist():
            cause = f"{_edge(graph, rows[i, j])} has another weight in the opposite direction"
            raise graph.error(rows[i, j], cause, "Write directed edges as i > j WEIGHT")

    others = [i for i in range(n) if i not in loops]
    if others:
        notify(graph.path, "the edge weights are mixing weights; each rank keeps the remainder")
    w[others, others] = np.maximum(1 - w.sum(axis=0), 0)[others]
    return _rescale_if_rounded(graph, w)


def _rounding_errors(graph: GraphFile, w: Matrix) -> Matrix:
    """Return how far each weight may be from the value that was printed; zeros are exact."""
    exponents = np.floor(np.log10(np.where(w > 0, w, 1)))
    errors: Matrix = 0.5 * 10.0 ** np.maximum(-graph.decimals, exponents + 1 - graph.digits)
    if graph.digits <= 9 or np.array_equal(w.astype(np.float32), w):  # perhaps computed in float32
        errors += np.finfo(np.float32).eps
    return np.where(w > 0, errors, 0.0)


def _rescale_if_rounded(graph: GraphFile, w: Matrix) -> Matrix:
    """Rescale W if only rounding keeps it from being stochastic. Other faults are left in it."""
    if graph.decimals < 1 or not ((w >= 0) & (w <= 1)).all():
        return w

    deviation = np.abs(w.sum(axis=0) - 1)
    errors = _rounding_errors(graph, w)
    if deviation.max() <= TOLERANCE or (deviation > errors.sum(axis=0) + TOLERANCE).any():
        return w

    repaired: Matrix = w / w.sum(axis=0)
    rows_sum_to_one = (np.abs(w.sum(axis=1) - 1) <= errors.sum(axis=1) + TOLERANCE).all()
    if rows_sum_to_one:
        scaled = _doubly_stochastic(w)
        repaired = repaired if scaled is None else scaled

    notify(
        graph.path,
        "the weights sum to 1 only up to their precision and are rescaled; the largest change is "
        f"{np.abs(repaired - w).max():.1g}",
    )
    return repaired


def _doubly_stochastic(w: Matrix) -> Matrix | None:
    """Scale rows and columns to sum 1 (Sinkhorn-Knopp), keeping symmetry; None if that fails."""
    symmetric = np.array_equal(w, w.T)
    max_steps = max(100, min(MAX_SINKHORN_STEPS, MAX_SINKHORN_WORK // w.size))
    left = right = np.ones(len(w))

    with np.errstate(all="ignore"):  # the factors diverge if there is no solution
        for _ in range(max_steps):
            if symmetric:
                left = right = np.sqrt(right / (w * right).sum(axis=1))
            else:
                left = 1 / (w * right).sum(axis=1)
                right = 1 / (w.T * left).sum(axis=1)
            scaled: Matrix = w * np.outer(left, right)  # no BLAS: all hosts need the same bits
            if np.abs(scaled.sum(axis=1) - 1).max() < TOLERANCE / 100:
                return scaled
    return None
