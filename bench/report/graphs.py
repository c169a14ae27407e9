"""Drawings of gossip topologies: a dot is a rank, and an edge joins two neighbours.

Edges and spectral gaps are computed from the mixing matrices used in training.
"""

from collections.abc import Callable, Sequence
from functools import reduce
from math import cos, pi, sin

import numpy as np

from bench.output.numbers import format_plain
from bench.report.markup import Markup, element, join
from mpiddl.architecture import topology
from mpiddl.architecture.topology import Matrix, find_topology, matrix_cycle
from mpiddl.errors import ConfigurationError

type Point = tuple[float, float]
RANKS = 16  # ranks drawn: a 4 x 4 torus, a 4-dimensional hypercube
RADIUS = 44.0
DOT_RADIUS = 3.4


def graphs(ranks: int | None) -> Markup:
    """Return all topologies, with their spectral gaps on `RANKS` and on `ranks` ranks."""
    return element("div", *(_figure(name, ranks) for name in LAYOUTS), class_="graphs")


def spectral_gap(matrices: Sequence[Matrix]) -> float:
    """Return the spectral gap 1 - lam of the product of `matrices`, one period of mixing matrices.

    If the rows do not sum to 1, as in push-sum, lam is the second largest eigenvalue modulus.
    """
    w = reduce(np.matmul, reversed(matrices))
    if np.allclose(w.sum(axis=1), 1):
        return 1 - topology.contraction(w)
    return 1 - float(np.sort(np.abs(np.linalg.eigvals(w)))[-2])


def _figure(name: str, ranks: int | None) -> Markup:
    """Draw a topology; one that changes over time gets the edges of all its rounds."""
    matrices = matrix_cycle(find_topology(name), RANKS)
    drawn_gap = format_plain(spectral_gap(matrices), 3)
    w = sum(matrices[1:], matrices[0])

    oneway = " one way" if (w != w.T).any() else ""
    rounds = f" in {len(matrices)} rounds" if len(matrices) > 1 else ""
    messages = topology.count_edges(matrices[0])
    notes = [f"1 - λ = {drawn_gap}{rounds}", f"{messages} messages{oneway}"]
    if ranks is not None and ranks != RANKS:
        try:
            run_gap = format_plain(spectral_gap(matrix_cycle(find_topology(name), ranks)), 3)
        except ConfigurationError:
            run_gap = "none"
        notes.append(f"on {ranks} ranks: {run_gap}")

    label = f"{name} of {RANKS} ranks, spectral gap {drawn_gap}"
    lines = (element("span", line) for line in notes)
    caption = element("figcaption", element("b", name), *lines)
    return element("figure", _drawing(w, LAYOUTS[name](RANKS), label), caption)


def _drawing(w: Matrix, positions: list[Point], label: str) -> Markup:
    pairs = np.argwhere(np.tril(w + w.T, k=-1))  # ranks i > j with a weight in either direction
    paths = "".join(_edge(positions[i], positions[j], positions) for i, j in pairs)
    dots = join(element("circle", cx=f"{x:.1f}", cy=f"{y:.1f}", r=DOT_RADIUS) for x, y in positions)
    return element(
        "svg",
        element("title", label),
        element("path", d=paths),
        dots,
        viewBox="-54 -54 108 108",
        role="img",
        aria_label=label,
    )


def _edge(a: Point, b: Point, positions: list[Point]) -> str:
    """Return an SVG path from `a` to `b`, curved if a straight line would cross a dot."""
    ax, ay = a
    bx, by = b
    length = ((bx - ax) ** 2 + (by - ay) ** 2) ** 0.5

    # A dot p is crossed if its distance from the line, |(b - a) x (p - a)| / length, is below 0.5,
    # and it lies between the ends: (p - a) . (p - b) < 0.
    crosses_dot = any(
        (x, y) not in (a, b)
        and abs((bx - ax) * (y - ay) - (by - ay) * (x - ax)) < 0.5 * length
        and (x - ax) * (x - bx) + (y - ay) * (y - by) < 0
        for x, y in positions
    )
    start = f"M{ax:.1f} {ay:.1f}"
    if not crosses_dot:
        return f"{start}L{bx:.1f} {by:.1f}"

    # A quadratic Bezier curve, whose control point is the midpoint moved at a right angle.
    bend = 0.32 if (ax + bx) * (by - ay) - (ay + by) * (bx - ax) > 0 else -0.32  # outwards
    middle = (ax + bx) / 2 + bend * (by - ay), (ay + by) / 2 - bend * (bx - ax)
    return f"{start}Q{middle[0]:.1f} {middle[1]:.1f} {bx:.1f} {by:.1f}"


def _polar(radius: float, angle: float) -> Point:
    return radius * cos(angle), radius * sin(angle)


def _circle(n: int) -> list[Point]:
    return [_polar(RADIUS, 2 * pi * rank / n - pi / 2) for rank in range(n)]


def _arc(n: int) -> list[Point]:
    return [_polar(RADIUS, 2 * pi * (rank / (n - 1) - 0.5) * 0.82 - pi / 2) for rank in range(n)]


def _wheel(n: int) -> list[Point]:
    return [(0.0, 0.0), *_circle(n - 1)]


def _square(n: int) -> list[Point]:
    side = round(n**0.5)
    step = 66 / (side - 1)
    return [(-33 + step * (rank % side), -33 + step * (rank // side)) for rank in range(n)]


def _cube(n: int) -> list[Point]:
    """Project a hypercube onto the plane, with one direction per bit of the rank."""
    bits = (n - 1).bit_length()
    length = RADIUS * sin(pi / (2 * bits))  # puts the outermost vertices at distance RADIUS
    directions = [_polar(length, pi * (bit + 0.5) / bits) for bit in range(bits)]
    signs = []
    for rank in range(n):
        signs.append([1 if (rank >> bit) & 1 else -1 for bit in range(bits)])
    return [(x, y) for x, y in np.dot(signs, directions).tolist()]


def _nodes(n: int) -> list[Point]:
    """Return positions for nodes of four ranks each, arranged in a circle."""
    centres = [_polar(30, 2 * pi * (node + 0.5) / (n // 4) - pi / 2) for node in range(n // 4)]
    offsets = [_polar(14, pi / 2 * (rank + 0.3)) for rank in range(4)]
    return [(x + dx, y + dy) for x, y in centres for dx, dy in offsets]


LAYOUTS: dict[str, Callable[[int], list[Point]]] = {
    "path": _arc,
    "ring": _circle,
    "star": _wheel,
    "torus": _square,
    "hypercube": _cube,
    "exponential": _circle,
    "one_peer_exponential": _circle,
    "complete": _circle,
    "two_level:4": _nodes,
    "random_regular:4": _circle,
    "erdos_renyi:0.3": _circle,
    "directed_random:0.1": _circle,
}
