"""Layers and communication buckets of the flat parameter vector.

A model with d parameters is one flat vector. A `Layout` locates its layers, and a `BucketPlan`
partitions it into buckets that are exchanged independently. The plan is fixed before step 0, so
residuals and optimizer state can be kept per bucket.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate
from math import prod
from typing import Any

from mpiddl.errors import ConfigurationError
from mpiddl.system.validation import MAX_LAYERS, require_at_most


@dataclass(frozen=True)
class Layout:
    """The names and shapes of the layers in a model's flat vector (d,), first layer first."""

    names: tuple[str, ...]
    shapes: tuple[tuple[int, ...], ...]

    def __post_init__(self) -> None:
        require_at_most(len(self.names), MAX_LAYERS, "layers", "merge adjacent ones")
        if len(self.names) != len(self.shapes) or not self.names:
            raise ConfigurationError(
                f"a layout needs one shape per name and at least one layer, "
                f"got {len(self.names)} names and {len(self.shapes)} shapes"
            )

    @property
    def size(self) -> int:
        """Number of parameters d."""
        return self._bounds[-1]

    @property
    def sizes(self) -> tuple[int, ...]:
        """Number of parameters of each layer."""
        return tuple(map(prod, self.shapes))

    def layer_slices(self, span: slice) -> tuple[slice, ...]:
        """Return the slices of the layers that intersect `span`, relative to its start."""
        return intersect((self.span(layer) for layer in self._candidate_layers(span)), span)

    def layer_shapes(self, span: slice) -> tuple[tuple[int, ...], ...]:
        """Return the shapes of the layers in `span`, or () if it splits a layer."""
        inside = [k for k in self._candidate_layers(span) if intersect([self.span(k)], span)]
        splits_layer = sum(prod(self.shapes[k]) for k in inside) != span.stop - span.start
        return () if splits_layer else tuple(self.shapes[k] for k in inside)

    def span(self, layer: int) -> slice:
        """Return the slice of the flat vector that holds `layer`."""
        return slice(*self._bounds[layer : layer + 2])

    def views(self, x: Any) -> list[Any]:
        """Return the layers of the flat vector `x` (d,), as views in their shapes."""
        return [x[self.span(layer)].reshape(shape) for layer, shape in enumerate(self.shapes)]

    def _candidate_layers(self, span: slice) -> range:
        """Return the layers from the first to the last that can intersect `span`."""
        first = max(bisect_right(self._bounds, span.start) - 1, 0)
        return range(first, min(bisect_left(self._bounds, span.stop), len(self.names)))

    @cached_property
    def _bounds(self) -> tuple[int, ...]:
        return (0, *accumulate(self.sizes))


@dataclass(frozen=True)
class Bucket:
    """A slice of the flat vector that is exchanged as a unit; it overlaps `layers`."""

    index: int
    span: slice
    layers: range

    @property
    def size(self) -> int:
        """Number of elements b."""
        return int(self.span.stop - self.span.start)


@dataclass(frozen=True)
class BucketPlan:
    """Buckets whose spans partition [0, d) in order; a gap or overlap raises ConfigurationError.

    `credit`, if not None, limits the uncompressed bytes in flight; lower indices are sent first.
    """

    buckets: tuple[Bucket, ...]
    credit: int | None = None

    def __post_init__(self) -> None:
        end = 0
        for index, bucket in enumerate(self.buckets):
            if bucket.index != index or bucket.span.start != end:
                raise ConfigurationError(
                    f"bucket {index} starts at {bucket.span.start}, expected {end}: "
                    "the buckets of a plan must partition the vector in order"
                )
            end = bucket.span.stop

    @classmethod
    def from_groups(cls, layout: Layout, groups: Iterable[range]) -> BucketPlan:
        """Return the plan with one bucket for each group of consecutive layers, in order."""
        buckets = []
        for index, layers in enumerate(groups):
            span = slice(layout.span(layers[0]).start, layout.span(layers[-1]).stop)
            buckets.append(Bucket(index, span, layers))
        return cls(tuple(buckets))

    def overlapping(self, layer: int) -> Iterable[Bucket]:
        """Return the buckets that overlap `layer`."""
        return iter(self._by_layer.get(layer, ()))

    @cached_property
    def _by_layer(self) -> dict[int, list[Bucket]]:
        found: dict[int, list[Bucket]] = {}
        for bucket in self.buckets:
            for layer in bucket.layers:
                found.setdefault(layer, []).append(bucket)
        return found


def intersect(pieces: Iterable[slice], span: slice) -> tuple[slice, ...]:
    """Return the nonempty intersections of `pieces` with `span`, relative to its start."""
    cut = ((max(piece.start, span.start), min(piece.stop, span.stop)) for piece in pieces)
    return tuple(slice(a - span.start, b - span.start) for a, b in cut if a < b)
