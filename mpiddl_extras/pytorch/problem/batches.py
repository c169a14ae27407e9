"""Which samples a DataLoader yields, and in which batches.

A uniform sampler only defines a set of samples, from which workers draw as for any other problem.
Any other sampler is iterated, epoch after epoch. Either way a batch is a function of the seed, the
worker and the step, so a checkpoint needs no loader position.
"""

from collections.abc import Iterator, Mapping, Sized
from copy import deepcopy
from itertools import count, islice
from typing import Any, cast

import numpy as np
import torch
from torch.utils import data

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.agreement import digest
from mpiddl.system.validation import warn_at_users_line
from mpiddl_extras.pytorch.problem.seeding import seeded

CHUNK_BATCHES = 256  # drawn under one seed
MAX_EVAL_PASSES = 10  # over the data set: samplers may be endless
# compared between ranks, if samples are computed
PROBED_SAMPLES = 4096
PROBED_BYTES = 2**25


def check_loader(loader: Any) -> None:
    """Raise ConfigurationError unless the batches of `loader` can be fetched by index."""
    samples = getattr(loader, "dataset", None)
    if isinstance(samples, data.IterableDataset):
        raise ConfigurationError(
            f"samples are drawn by index, but {type(samples).__name__} is an IterableDataset: use "
            "a DataLoader with a batch_size over list(dataset), or your own loop with "
            "DistributedOptimizer"
        )

    batching = (getattr(loader, name, None) for name in ("batch_size", "batch_sampler"))
    if all(one is None for one in batching) or not hasattr(samples, "__len__"):
        raise ConfigurationError(
            "samples are drawn by index: use a DataLoader with a batch_size or a batch_sampler, "
            "over a data set that has a length"
        )

    if getattr(type(loader), "__iter__", None) not in (None, data.DataLoader.__iter__):
        raise ConfigurationError(
            f"the loader {type(loader).__name__} has its own __iter__, which would not be called: "
            "use a DataLoader, and move that code to its collate_fn or batch_sampler"
        )

    if getattr(loader, "num_workers", 0) and loader.worker_init_fn is not None:
        warn_at_users_line(
            "TorchProblem loads samples in the training process and seeds them itself; the "
            "loader's worker_init_fn is not called. Move any other set-up to the data set."
        )


def uniform_rows(loader: Any) -> Array | None:
    """Return the indices (m,) that `loader` samples uniformly, or None for any other sampler."""
    sampler: Any = getattr(loader, "sampler", None)
    if loader.batch_size is None:
        return None

    if sampler is None:
        return np.arange(len(loader.dataset))
    if type(sampler) in (data.SequentialSampler, data.RandomSampler):
        return np.arange(len(sampler.data_source))
    if type(sampler) is data.DistributedSampler:  # together, the ranks cover the data set
        return np.arange(len(cast(Sized, sampler.dataset)))

    if type(sampler) is data.SubsetRandomSampler:
        sampler = sampler.indices
    if isinstance(sampler, list | tuple | range | np.ndarray | torch.Tensor):
        rows = np.asarray(sampler)
        return np.sort(rows) if rows.ndim == 1 else None
    return None


class BatchStream:
    """The batches of indices of a loader's sampler over all epochs, by position.

    It iterates over a copy of the sampler, seeded from `seed` and `key`. Going back starts over.
    """

    def __init__(self, loader: Any, seed: int, key: int = 0) -> None:
        self._loader = loader
        self._seed = seed
        self._key = key
        self._batches = self._iterate()
        self._position = 0

    def at(self, position: int) -> Array:
        """Return the indices (b,) of the batch at `position`."""
        if position < self._position:
            self._batches = self._iterate()
            self._position = 0
        _, rows = next(islice(self._batches, position - self._position, None))
        self._position = position + 1
        return rows

    def first_epoch(self) -> list[Array]:
        """Return the batches of the first epoch."""
        batches = []
        remaining = MAX_EVAL_PASSES * len(self._loader.dataset)
        for epoch, rows in self._iterate():
            if epoch or remaining <= 0:
                break
            batches.append(rows)
            remaining -= max(rows.size, 1)
        return batches

    def _iterate(self) -> Iterator[tuple[int, Array]]:
        samples = self._loader.dataset
        try:
            batches = deepcopy(self._loader.batch_sampler, {id(samples): samples})
        except (TypeError, RuntimeError) as error:
            raise ConfigurationError(
                f"the loader's sampler cannot be copied ({error}): use a list, or a Sampler that "
                "creates its iterator in __iter__"
            ) from error

        sampler: Any = getattr(batches, "sampler", None)
        if type(sampler) is data.DistributedSampler:  # batches are distributed by the caller
            sampler = data.DistributedSampler(sampler.dataset, 1, 0, sampler.shuffle, sampler.seed)
            batches.sampler = sampler

        for epoch in count():
            for chunk in count():
                with seeded(self._seed, self._key, epoch, chunk):
                    if chunk == 0:
                        for one in (batches, sampler):
                            if hasattr(one, "set_epoch"):
                                one.set_epoch(epoch)
                        iterator = iter(batches)
                    drawn = [np.fromiter(rows, object) for rows in islice(iterator, CHUNK_BATCHES)]

                if not drawn and chunk == 0:
                    raise ConfigurationError(
                        f"the loader's sampler yields no batch in epoch {epoch}: it must be "
                        "iterable repeatedly, and with drop_last it must fill a batch"
                    )
                yield from ((epoch, rows) for rows in drawn)
                if len(drawn) < CHUNK_BATCHES:
                    break


def fetch(samples: Any, indices: list[Any]) -> Any:
    """Return the samples at `indices`, as a DataLoader passes them to its collate function."""
    if getattr(samples, "__getitems__", None):
        return samples.__getitems__(indices)
    return [samples[index] for index in indices]


def collated(loader: Any, indices: Array) -> Any:
    """Return the samples at `indices` (b,) as a batch of `loader`."""
    samples = loader.dataset
    if _stacks_rows(loader) and indices.dtype == np.int64 and indices.min() >= 0:
        rows = torch.tensor(indices)  # much faster than taking the samples one by one
        return [tensor[rows] for tensor in samples.tensors]
    return loader.collate_fn(fetch(samples, indices.tolist()))


def _stacks_rows(loader: Any) -> bool:
    """Return whether a batch of `loader` is nothing but rows of dense, contiguous tensors."""
    return (
        type(loader.dataset) is data.TensorDataset
        and loader.collate_fn is data.default_collate
        and all(
            type(one) is torch.Tensor and one.layout == torch.strided and one.is_contiguous()
            for one in loader.dataset.tensors
        )
    )


def labels_of(loader: Any, indices: Array) -> Array:
    """Return the label (m,) of each sample: the second of a pair, or the entry "labels"."""
    labels = []
    for start in range(0, len(indices), loader.batch_size):
        rows = indices[start : start + loader.batch_size]
        batch = collated(loader, rows)
        targets = None
        if isinstance(batch, Mapping):
            targets = batch.get("labels")
        elif isinstance(batch, tuple | list) and len(batch) == 2:
            targets = batch[1]

        if not isinstance(targets, torch.Tensor) or targets.numel() != len(rows):
            raise ConfigurationError(
                "sorted and Dirichlet shards need one number as each sample's label, in a pair "
                '(inputs, labels) or under "labels": give sharding a list of indices per worker'
            )
        labels.append(targets.detach().flatten().double())
    return torch.cat(labels).numpy()


def as_pair(batch: Any, source: str = "the loader") -> tuple[Any, Any]:
    """Return the inputs and targets of `batch`; raise ConfigurationError if it is not a pair."""
    found = f"a single {type(batch).__name__}"
    if isinstance(batch, Mapping):
        found = f"a dict with the keys {[*batch]}"
    elif hasattr(batch, "__iter__") and not isinstance(batch, torch.Tensor | np.ndarray | str):
        if len(parts := tuple(batch)) == 2:
            return parts[0], parts[1]
        found = f"a {type(batch).__name__} of length {len(parts)}"
    raise ConfigurationError(
        f"a batch of {source} must be a pair (inputs, targets), got {found}: give the loader a "
        "collate_fn that returns a pair, or pass loss=None if the module takes the whole batch "
        "and returns the loss"
    )


def leaves(value: Any) -> list[Any]:
    """Return the values inside nested lists, tuples and dicts."""
    if isinstance(value, Mapping):
        value = [*value.values()]
    if isinstance(value, tuple | list):
        return [leaf for part in value for leaf in leaves(part)]
    return [value]


def sample_count(batch: Any, is_pair: bool) -> int:
    """Return the length of the first tensor of `batch`, or of its targets; 1 if there is none."""
    values = leaves(batch[::-1] if is_pair else batch)
    return next((len(value) for value in values if getattr(value, "ndim", 0)), 1)


def fingerprint(samples: Any, indices: list[Any]) -> Any:
    """Return what identifies the samples at `indices`, for a comparison between ranks."""
    if type(samples) is data.TensorDataset:
        return samples.tensors
    if type(samples) is data.Subset:
        inner = [samples.indices[index] for index in indices]
        return np.asarray(samples.indices), fingerprint(samples.dataset, inner)
    order = np.random.default_rng(0).permutation(len(indices))[:PROBED_SAMPLES]
    probed = [indices[position] for position in order]
    first = _probe(samples, probed)
    second = _probe(samples, probed)
    # a field that changes between identically seeded reads has its own random generator
    return [one for one, again in zip(first, second, strict=False) if digest(one) == digest(again)]


def _probe(samples: Any, indices: list[Any]) -> list[list[Any]]:
    """Read samples up to PROBED_BYTES; return their values by field, without strings.

    Strings are often paths, which may differ between hosts. They count if there is nothing else.
    """
    fields: dict[int, list[Any]] = {}
    nbytes = 0
    with seeded(0):
        for index in indices:
            values = leaves(fetch(samples, [index]))
            non_strings = [value for value in values if not isinstance(value, str)]
            for field, leaf in enumerate(non_strings or values):
                fields.setdefault(field, []).append(leaf)

                sized = leaf
                if hasattr(leaf, "__array_interface__"):  # such as an image
                    sized = np.asarray(leaf)
                elif isinstance(leaf, torch.Tensor) and leaf.layout != torch.strided:
                    sized = None
                nbytes += getattr(sized, "nbytes", 128)

            if nbytes > PROBED_BYTES:
                break
    return [*fields.values()]
