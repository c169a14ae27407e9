"""Resume a state whose buckets hold other layers than this job's.

Sparse embeddings have only a placeholder in the buckets. But a state may have been saved with them
inside: by an earlier release, or without `sparse=True`. A compressor's memory belongs to whole
buckets, and cannot in general be cut by layer. So the job takes over the stored layout, and
continues as the saved one would have.
"""

import sys
from typing import Any

from mpiddl.checkpoint.settings import layout_settings
from mpiddl.layout import BucketPlan, Layout
from mpiddl.replica import Replica
from mpiddl_extras.pytorch.flat import FlatParameters
from mpiddl_extras.pytorch.gradients.reducer import Reducer
from mpiddl_extras.pytorch.gradients.sparse_tables import PLACEHOLDER_SHAPE, layout_without


class StoredLayouts:
    """The layouts that the core of `reducer`, which averages gradients, can take."""

    def __init__(self, flat: FlatParameters, reducer: Reducer) -> None:
        self._flat = flat
        self._reducer = reducer
        self._core = reducer.core
        self._own_tables = reducer.tables.layers

    def settings_like(self, stored: dict[str, Any]) -> dict[str, Any]:
        """Return the model's layers and buckets, with placeholders where `stored` has them."""
        layout, plan = self._plan(self._tables_in(stored))
        return layout_settings(layout, [bucket.span for bucket in plan.buckets])

    def adopt(self, stored: dict[str, Any]) -> None:
        """Open new buckets if the `stored` settings need them, with no message in flight."""
        tables = self._tables_in(stored)
        if tables == self._reducer.tables.layers or not self._reducer.guard:  # dense has no state
            return

        layout, plan = self._plan(tables)
        self._core.open_buckets(layout, plan, Replica.of_gradient(self._flat.zeros(layout.size)))
        self._reducer.use_buckets(tables)

        if set(self._own_tables).difference(tables) and self._core.comm.rank == 0:
            print(
                "mpiddl: the loaded run compressed its sparse embeddings, so this one does too. "
                "A new run sends only their used rows",
                file=sys.stderr,
                flush=True,
            )

    def _tables_in(self, stored: dict[str, Any]) -> list[int]:
        layout = self._flat.layout
        lines = set(stored.get("parameter", ()))
        return [
            layer
            for layer, name in enumerate(layout.names)
            if f"{name} {PLACEHOLDER_SHAPE}" in lines and len(layout.shapes[layer]) == 2
        ]

    def _plan(self, tables: list[int]) -> tuple[Layout, BucketPlan]:
        layout = layout_without(self._flat.layout, tables)
        return layout, self._core.variant.schedule.plan(layout, self._flat.dtype.itemsize)
