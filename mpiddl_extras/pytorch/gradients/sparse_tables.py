"""Average the gradients of embeddings with `sparse=True` by their used rows, as DDP does.

Such a table has no place in the flat vector, so it is never compressed.

Cost    an uncounted all-reduce of the numbers of rows, then an all-gather of each table's rows

A table that also gets a dense gradient, as from a penalty or `hidden @ table.weight.T`, is sent
whole in that pass. Rank 0 warns once if the tables defeat compression; build such a table with
`sparse=False`. A table that another module shares is treated like any other layer, and so is a
plain parameter with a sparse gradient. A resumed run treats each table as the saved run did.

An unused row of a table with `sparse=False` stays unchanged under a channel without a memory, such
as `int8`. Under `powersgd` it stays if it has never had a gradient. Under other channels with a
memory, such as `ef+sign`, it can move.
"""

import warnings

import numpy as np
import torch
from torch import Tensor, nn

from mpiddl.comm.collectives import recursive_doubling
from mpiddl.comm.engine import Task
from mpiddl.compression import Compressor
from mpiddl.compression.after import without_delay
from mpiddl.layout import Layout
from mpiddl_extras.pytorch.bypass import Bypass
from mpiddl_extras.pytorch.flat import FlatParameters
from mpiddl_extras.pytorch.tensors import as_array

TAG = 7  # on the uncounted communicator
DENSE_GRADIENT = -1  # in place of a number of rows
PLACEHOLDER_SHAPE = (1,)  # a table's layer keeps its number, and no bucket is empty
CLEAR_GAIN = 2  # the factor in bytes from which compressing the tables is worth a warning


def find_tables(model: nn.Module, flat: FlatParameters) -> list[int]:
    """Return the layers that belong only to sparse embeddings; a tied one has a dense gradient."""
    in_tables: set[int] = set()
    elsewhere: set[int] = set()
    for module in model.modules():
        is_table = isinstance(module, nn.Embedding | nn.EmbeddingBag) and module.sparse
        for name, parameter in module.named_parameters(recurse=False):
            owners = in_tables if is_table and name == "weight" else elsewhere
            owners.add(id(parameter))
    return sorted(flat.layer_by_id[key] for key in flat.layer_by_id.keys() & in_tables - elsewhere)


def layout_without(layout: Layout, tables: list[int]) -> Layout:
    """Return `layout` with a placeholder for each of the layers `tables`."""
    shapes = list(layout.shapes)
    for layer in tables:
        shapes[layer] = PLACEHOLDER_SHAPE
    return Layout(layout.names, tuple(shapes))


class SparseTables:
    """The parameters of `flat` in the `layers` that the reducer sets."""

    def __init__(self, flat: FlatParameters, bypass: Bypass) -> None:
        self.layers: list[int] = []
        self._parameters = flat.parameters
        self._dtype = flat.dtype
        self._bypass = bypass
        self._comm = bypass.comm
        self._layout = flat.layout
        self._warning_bytes: float | None = None  # of one pass; None if no warning is due

    def compare_with(self, compressor: Compressor, dtype: np.dtype) -> None:
        """Warn later if the tables send clearly more than `compressor` would of all layers."""
        size = self._layout.size
        wire = without_delay(compressor).for_shapes(self._layout.shapes).wire_format(size, dtype)
        # The largest payload says little if its size depends on the data.
        self._warning_bytes = min(CLEAR_GAIN * wire.nbytes, size * dtype.itemsize / CLEAR_GAIN)

    def warn_if_large(self, nbytes: int) -> None:
        """Warn once if the `nbytes` of the tables' gradients in one pass defeat compression."""
        if self._warning_bytes is not None and nbytes > self._warning_bytes:
            self._warning_bytes = None
            names = ", ".join(self._layout.names[layer] for layer in self.layers)
            warnings.warn(
                f"sparse embeddings are never compressed, and one gradient of {names} has "
                f"{nbytes:,} bytes: to compress a table that is tied or widely used, build it "
                "with sparse=False",
                stacklevel=1,
            )

    def own_gradients(self) -> list[Tensor]:
        """Return this worker's gradient of each table, with each row at most once."""
        gradients = []
        for layer in self.layers:
            table = self._parameters[layer]
            gradient = table.grad
            if gradient is None:
                gradient = torch.zeros_like(table, layout=torch.sparse_coo)
            elif gradient.is_sparse and gradient.sparse_dim() == 1:
                gradient = gradient.coalesce()
            else:
                gradient = gradient.to_dense()
            gradients.append(gradient.detach().to(self._dtype))
        return gradients

    def average(self, gradients: list[Tensor]) -> Task[list[Tensor]]:
        """Return the means of the workers' `own_gradients`; collective."""
        if not gradients:
            return []

        row_counts = np.zeros((len(gradients), self._comm.size), np.int64)
        for table, gradient in enumerate(gradients):
            own = len(gradient.values()) if gradient.is_sparse else DENSE_GRADIENT
            row_counts[table, self._comm.rank] = own
        yield from recursive_doubling.allreduce(self._comm, row_counts.reshape(-1), TAG)

        means = []
        for counts, gradient in zip(row_counts.tolist(), gradients, strict=True):
            if DENSE_GRADIENT in counts:  # the script has also used the table in another way
                mean = gradient.to_dense().contiguous() / self._comm.size
                yield from self._bypass.allreduce(as_array(mean).reshape(-1), TAG)
            else:
                mean = yield from self._sparse_mean(gradient, counts)
            means.append(mean)
        return means

    def _sparse_mean(self, gradient: Tensor, counts: list[int]) -> Task[Tensor]:
        """Gather each worker's indices and rows, of which it has `counts`."""
        if not any(counts):
            return gradient

        rank = self._comm.rank
        workers = self._comm.size
        indices = gradient.indices().new_empty(sum(counts))
        rows = gradient.values().new_empty(sum(counts), gradient.shape[1])
        parts = list(zip(indices.split(counts), rows.split(counts), strict=True))

        own_indices, own_rows = parts[rank]
        own_indices.copy_(gradient.indices()[0])
        torch.div(gradient.values(), workers, out=own_rows)
        yield from self._gather_in_place(parts)
        self._bypass.bytes_sent += (workers - 1) * (own_indices.nbytes + own_rows.nbytes)

        joined = torch.sparse_coo_tensor(
            indices[None], rows, gradient.shape, check_invariants=False
        )
        return joined.coalesce()

    def _gather_in_place(self, parts: list[tuple[Tensor, Tensor]]) -> Task[None]:
        """Fill in the other workers' `parts` by a ring all-gather, whose sizes may be unequal."""
        comm = self._comm
        successor = (comm.rank + 1) % comm.size
        predecessor = (comm.rank - 1) % comm.size
        arrays = [[as_array(one.view(-1)) for one in part if one.numel()] for part in parts]
        for step in range(comm.size - 1):
            sends = [comm.isend(array, successor, TAG) for array in arrays[comm.rank - step]]
            receives = [comm.irecv(array, predecessor, TAG) for array in arrays[predecessor - step]]
            yield [*sends, *receives]


def nonzero_rows(dense: Tensor) -> Tensor:
    """Return `dense` as a sparse tensor of rows; `to_sparse` is a hundred times slower."""
    indices = dense.reshape(len(dense), -1).any(1).nonzero().T
    rows = torch.sparse_coo_tensor(indices, dense[indices[0]], dense.shape, check_invariants=False)
    return rows.coalesce()
