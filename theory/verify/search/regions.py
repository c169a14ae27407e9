"""The parts of the space in which the search climbs, and the points at which it begins.

A bound is a sum of terms, and a large one hides a mistake in another. So a region has one source of
error, with the others switched off. Most bounds are nearly attained where the algorithm is plain
SGD, which would attract every climb. So most regions also hold one mechanism at extreme values.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from theory.verify.search.space import Point, Space

SOURCES = ("start", "noise", "heterogeneity")

# Each applies if the statement leaves its coordinates free. A climb begins at the first values.
_EXTREMES: tuple[Space, ...] = (
    {"n": (16, 64, 256)},
    {"H": (32, 128, 512)},
    {"tau": (16, 32, 128)},
    {"s": (8, 16, 64)},
    {"mom": (0.97, 0.99)},
    {"gc": (0.03, 0.01, 0.001)},
    {"damping": (0.03, 0.01, 0.003)},
    {"density": (0.0,), "d": (16, 64)},
    {"server_density": (0.0,), "d": (16, 64)},
)
# Noise that does not average out shows only with many workers and small steps.
_NOISE_FLOOR: Space = {"n": (64, 256), "step": (1 / 16, 1 / 32, 1 / 64), "T": (32, 64, 128)}
_NEGATIVE_EIGENVALUE: Space = {"damping": (1.45, 1.9), "step": (1 / 16, 1 / 4, 1.0)}

# Changes to a region's first point, which is a quadratic in one dimension. Models that drift apart
# cause no error on that. A change applies where the region has all of its values.
_SHAPES: tuple[dict[str, Any], ...] = (
    {"step": 0.5, "T": 1},
    {"asymmetry": 0.3},
    {"tail": 0.0, "width": 0.25},
    {"noise": 0.0, "contrast": 0.3, "step": 0.5},
    {"noise": 0.0, "contrast": 0.01, "tail": 0.0, "width": 0.5, "step": 0.5},
    {"noise": 1.0, "n": 64, "asymmetry": 0.3, "T": 2},
    {"heterogeneity": 1.0, "n": 4, "pattern": "outlier", "step": 1 / 16, "T": 16},
    {"start": 1.0, "tail": -1.0, "width": 0.5},
    {"start": 1.0, "step": 1 / 256},
    {"start": 1.0, "d": 2, "condition": 10.0},
    {"density": 0.0, "d": 4, "pattern": "irregular", "n": 3},
)
# The number of workers matters through the other mechanisms, so its regions begin with these.
_MODERATE: dict[str, Any] = {"H": 4, "tau": 2, "s": 1, "damping": 0.5}
_FIRST_T = 4  # enough for noise and differences to cause an error
_UNSTABLE_LAGS = 8  # enough for an unstable run to outgrow its start

# The parameters that can be followed beyond the space: the first value, and the factor of a move.
_UNBOUNDED: dict[str, tuple[float, float]] = {
    "n": (16, 4),
    "H": (8, 4),
    "tau": (8, 4),
    "s": (4, 4),
    "d": (4, 4),
    "damping": (1 / 8, 1 / 4),
}
_SETTLED_LAGS = 16  # enough for the workers' drift to move the mean model to its limit
_MAX_ENTRIES = 2_000_000  # of a run's recorded models, which limits the memory


class Region(NamedTuple):
    """A part of the space, and the points to try first."""

    space: Space
    first: list[Point]
    furthest: dict[str, Any]  # the most extreme values of its mechanism


def regions_of(space: Space) -> Iterator[Region]:
    """Yield the regions of a statement's space."""
    sources = [name for name in SOURCES if name in space]
    for source in sources:
        alone = space | {name: (float(name == source),) for name in sources}
        if source == "heterogeneity":
            alone["n"] = tuple(n for n in space["n"] if n > 1)
        else:
            yield _region(alone, {})

        special = {"noise": [_NOISE_FLOOR], "heterogeneity": [_NEGATIVE_EIGENVALUE]}
        for extreme in (*_EXTREMES, *special.get(source, ())):
            if extreme.keys() <= space.keys():
                yield _region(alone, extreme)


def stability_tests(space: Space) -> Iterator[list[Point]]:
    """Yield long runs at the largest step size for each mechanism, the most extreme one first.

    A limit on the step size with a wrong power of a parameter fails only at its large values.
    """
    for extreme in _EXTREMES:
        if extreme.keys() <= space.keys():
            plain = _region(space | {"start": (1.0,)}, extreme).first[0]
            plain = plain._replace(T=_UNSTABLE_LAGS) if plain.in_lags else plain
            *_, name = extreme
            yield [plain._replace(**{name: value}) for value in reversed(extreme[name])]


def rays_of(region: Region) -> Iterator[list[Point]]:
    """Yield, for each first point, long runs in which the region's parameter grows ever harder."""
    for name in region.furthest.keys() & _UNBOUNDED.keys():
        first_value, factor = _UNBOUNDED[name]
        for shape in (point for point in region.first if point.in_lags):
            changes: dict[str, Any] = {name: first_value, "T": _SETTLED_LAGS}
            point = shape._replace(**changes)
            ray = []
            while point.T * point.lag * point.n * point.d <= _MAX_ENTRIES:
                ray.append(point)
                point = point._replace(**{name: getattr(point, name) * factor})
            if ray:
                yield ray


def _region(space: Space, extreme: Space) -> Region:
    space = space | extreme
    if extreme and _FIRST_T in space["T"]:
        space["T"] = tuple(steps for steps in space["T"] if steps > 1)
    point = Point(**{name: values[0] for name, values in space.items()})

    if _FIRST_T in space["T"] and (extreme or not point.start):
        point = point._replace(T=_FIRST_T, in_lags=bool(extreme))
    if point.density < 1 and "gc" in space:  # compressed gossip needs a small consensus step
        point = point._replace(gc=0.01, in_lags=False)
    if extreme:
        # A start tests stability, which takes the largest step size.
        point = point._replace(n=max(2, point.n), limits_step=not point.start)

    plain = point
    if extreme.keys() == {"n"}:
        point = point._replace(**{name: x for name, x in _MODERATE.items() if name in space})

    allowed = {name: (value,) for name, value in point._asdict().items()} | space
    shapes = [
        point._replace(**{name: value for name, value in shape.items() if name not in extreme})
        for shape in _SHAPES
        if all(name in extreme or value in allowed[name] for name, value in shape.items())
    ]
    return Region(space, [plain, *shapes], {name: values[-1] for name, values in extreme.items()})
