"""`TorchProblem`: the training, the state and the evaluation of each worker's module."""

import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from copy import deepcopy
from functools import cached_property
from itertools import chain
from math import isnan, nan
from numbers import Real
from typing import Any

import numpy as np
import torch
from torch import nn

from mpiddl.arrays import Array, Purpose, block_slices, ceil_div, random_stream
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Constants, Event
from mpiddl.problems.sampling import Batch, SampledProblem
from mpiddl.problems.sharding import DIRICHLET, given
from mpiddl.runtime.agreement import DATA_KEY, digest
from mpiddl.system.launcher import rank
from mpiddl.system.validation import require_integer
from mpiddl_extras.pytorch.internals import BatchNorm, own_buffers
from mpiddl_extras.pytorch.problem.accuracy import correct_predictions, rewards_labels
from mpiddl_extras.pytorch.problem.arguments import check_choice, check_module
from mpiddl_extras.pytorch.problem.backward import (
    ModuleCopy,
    all_trainable,
    differentiate,
    trainable_parameters,
)
from mpiddl_extras.pytorch.problem.batches import (
    BatchStream,
    as_pair,
    check_loader,
    collated,
    fingerprint,
    labels_of,
    leaves,
    sample_count,
    uniform_rows,
)
from mpiddl_extras.pytorch.problem.cloning import FrozenTensors, combine
from mpiddl_extras.pytorch.problem.forward import (
    autograd_enabled,
    forward_loss,
    predict,
    without_graph,
)
from mpiddl_extras.pytorch.problem.module_state import State, changed_state, restore
from mpiddl_extras.pytorch.problem.seeding import seeded
from mpiddl_extras.pytorch.versions import with_version_note

SHARDINGS = "replicated", "disjoint", "iid", "sorted", f"{DIRICHLET}:ALPHA"
TRAINING_MODES_ATTR = "_mpiddl_training"  # set by `to_module`: the submodules that were training


class TorchProblem(SampledProblem):
    """The mean loss of a module over the samples of a loader.

    If each rank has its own data, set the attribute `problem.local_data = True` on all ranks.
    The curve then covers rank 0's.

    >>> from torch.utils.data import DataLoader, TensorDataset
    >>> inputs = torch.linspace(-1, 1, 32).reshape(32, 1)
    >>> loader = DataLoader(TensorDataset(inputs, 3 * inputs + 1), batch_size=4)
    >>> model = torch.nn.Linear(1, 1)
    >>> problem = mpiddl.pytorch.TorchProblem(model, torch.nn.MSELoss(), loader, workers=2)
    >>> job = mpiddl.Run("bsp / sgd:0.5", problem, rounds=40, curve=False)
    >>> print(mpiddl.simulate(job)[0].x.round(2))  # the weight and the bias
    [3. 1.]

    - Hooks, parametrizations, pruning, tied and frozen parameters, sparse gradients, activation
      checkpointing and autocast work. Gradient hooks, reentrant checkpointing and detached weights
      turn `overlap` off.
    - Each worker has a copy of the module and the loss, whose buffers and plain attributes evolve
      separately. Checkpoints include them, and the curve uses worker 0's.
    - Samples are loaded in the training process, so `num_workers` has no effect. Dropout and
      augmentation are seeded by the seed, the worker and the step.
    - Default samplers, `DistributedSampler`, `SubsetRandomSampler` and lists of indices count as
      uniform. In the loader's order, worker i of n takes batch ``n * step + i``.
    - Shards need a uniform sampler, and must hold each sampled index once. Sorted and Dirichlet
      shards need one number as the label, in a pair or under the key "labels".
    - The accuracy is defined for class indices, one-hot targets, and binary labels under `BCELoss`,
      `BCEWithLogitsLoss` or `SoftMarginLoss`.
    - These are refused: iterable data sets, ``batch_size=None``, lazy parameters, different
      parameters that share memory, trainable tensors outside the module and the loss, and
      attributes that `copy.deepcopy` rejects.

    ``to_module(x)`` and ``to_loss_fn(x)`` return the trained module and loss. The module is in
    evaluation mode, so call `train()` before you train it in your own loop.

    Parameters
    ----------
    module : torch.nn.Module
        A CPU module in float32 or float64. It is copied, not modified.
    loss : callable or None
        Maps the outputs and targets of a batch to the mean loss, e.g. `CrossEntropyLoss()`. If it
        is a module, its parameters are trained too. With None, the module is called with the
        entries of the batch and returns the loss, or an object or dict that has a `loss`.
    loader : torch.utils.data.DataLoader
        Yields (input, target) pairs, unless `loss` is None. Its batch size is per worker.
    workers, seed, zeta2
        As in `SampledProblem`.
    sharding : str or list
        "replicated", "iid" (or "disjoint"), "sorted" by label, "dirichlet:ALPHA", or each worker's
        indices into the data set.
    held_out : torch.utils.data.DataLoader or None
        Test batches, for the accuracy, the held-out loss or `metric`.
    order : {"auto", "loader"}
        With "loader", workers take the loader's batches in turn. "auto" does so unless the sampler
        is uniform over a set of samples, from which workers then draw with replacement.
    batch_norm : {"recompute", "running"}
        Whether evaluation recomputes batch norm statistics or uses the running ones.
    overlap : bool
        Whether layers may be sent during the backward pass.
    eval_samples : int or None
        Compute the reported loss and the batch norm statistics from this many of the loader's
        samples, always the same ones; None takes all. Training and `held_out` are not affected.
    metric : callable, "accuracy", "loss" or None
        What a sweep reports on `held_out`; None is the accuracy if its meaning is certain, and else
        the loss. A function maps outputs and targets (with `loss=None`, outputs and the batch) to
        the batch's mean, or to a tensor with one value for each item that counts.
    higher_is_better : bool
        False if the function `metric` is an error.

    Raises
    ------
    ConfigurationError
        If the module or the loader is unsupported, or an option is out of range.
    """

    @with_version_note
    def __init__(
        self,
        module: Any,
        loss: Any,
        loader: Any,
        workers: int,
        seed: int = 0,
        *,
        sharding: str | Sequence[Sequence[int]] = "replicated",
        zeta2: float = 0.0,  # the heterogeneity
        held_out: Any = None,
        order: str = "auto",
        batch_norm: str = "recompute",
        overlap: bool = True,
        eval_samples: int | None = None,
        metric: Callable[[Any, Any], Any] | str | None = None,
        higher_is_better: bool = True,
    ) -> None:
        check_module(module, loss)
        check_loader(loader)
        check_choice("order", order, "auto", "loader")
        check_choice("batch_norm", batch_norm, "recompute", "running")
        is_function = callable(metric) and not isinstance(metric, type)
        if not is_function and metric not in (None, "accuracy", "loss"):
            raise ConfigurationError(
                f"metric = {metric!r}: must be 'accuracy', 'loss' or a function"
            )

        layers = all_trainable(module, loss)
        layout = Layout(tuple(layers), tuple(tuple(one.shape) for one in layers.values()))
        self._x0 = np.concatenate([one.detach().numpy().ravel() for one in layers.values()])

        uniform = uniform_rows(loader) if order == "auto" else None
        if isinstance(sharding, str) and not sharding.startswith(DIRICHLET):
            check_choice("sharding", sharding, *SHARDINGS)
        if uniform is None and not (isinstance(sharding, str) and sharding == "replicated"):
            raise ConfigurationError(
                "workers take the batches of this loader's sampler in turn, so they cannot have "
                "fixed shards: omit sharding, or use a uniform sampler with order='auto'"
            )

        self._loader_batches: list[Array] = []  # one epoch, if workers follow the sampler
        if uniform is None:
            batches = BatchStream(loader, require_integer("seed", seed, 0))
            self._loader_batches = batches.first_epoch()
        self._indices = np.concatenate(self._loader_batches) if uniform is None else uniform
        if self._indices.size < require_integer("workers", workers, 1):
            raise ConfigurationError(
                f"only {self._indices.size} samples for {workers} workers: use fewer workers"
            )

        self._eval_rows: Array = np.arange(self._indices.size)
        if eval_samples is not None:
            if uniform is None:
                raise ConfigurationError(
                    "the batches of this loader's sampler are evaluated as they are: omit "
                    "eval_samples, or use a uniform sampler with order='auto'"
                )
            shuffled = random_stream(0, Purpose.SAMPLES).permutation(self._eval_rows)
            self._eval_rows = np.sort(shuffled[: require_integer("eval_samples", eval_samples, 2)])

        rows = np.empty((self._indices.size, 0))  # only their number and their labels are used
        if not isinstance(sharding, str):
            shards = given(len(rows), workers, sharding, numbers=self._indices)
            sharding = [shard.tolist() for shard in shards.rows]
        elif sharding == "sorted" or sharding.startswith(DIRICHLET):
            with seeded(require_integer("seed", seed, 0)):
                rows = labels_of(loader, self._indices)[:, None]

        options: dict[str, Any] = {"sharding": sharding, "batch": loader.batch_size, "zeta2": zeta2}
        super().__init__("torch", workers, seed, layout, rows, dtype=self._x0.dtype, **options)

        self._module = module
        self._loss = loss
        self._loader = loader
        self._held_out = [*held_out] if isinstance(held_out, Iterator) else held_out
        self._test_metric = metric
        self._higher_is_better = higher_is_better
        self._is_accuracy_certain = True if metric else None  # None until it is first computed
        self._recomputes_norms = batch_norm == "recompute"
        self._overlap = overlap
        state = digest([*chain(module.parameters(), module.buffers())])
        self.options = options | {"start, alike after torch.manual_seed": state}
        self.local_data = False

        self._copies: dict[int, ModuleCopy] = {}  # by worker: the simulator runs them all
        self._frozen = FrozenTensors()
        self._streams: dict[int, BatchStream] = {}
        self._final_states: dict[int, State] = {}  # by worker
        self._states_by_model: dict[str, dict[int, State]] = {}  # by hash of x, then worker
        self._snapshot_in_use: State | None = None
        self._snapshot_norms: dict[str, list[State]] = {}  # recomputed with it, by hash of x
        self._thread = ThreadPoolExecutor(1, "backward")
        self._threaded = overlap

    @property
    def constants(self) -> Constants:
        """The constants; only zeta2 is known, and only for replicated data."""
        zeta2 = self._zeta2 if self._shards.is_replicated else None
        return Constants(None, None, None, zeta2, None)

    @property
    def optimum(self) -> None:
        """Not known."""

    def start(self) -> Array:
        """Return x0 (d,), the parameters of the module."""
        return self._x0.copy()

    def values_to_compare(self) -> dict[str, Any]:
        """Return what ranks must agree on besides the options; see `mpiddl.runtime.agreement`."""
        with self._seeded():
            self._fetch(self.batch(0, 0)[2].rows)  # so that servers too reject a wrong batch type
        combined = combine(self._module, self._loss)
        values: dict[str, Any] = {
            "the submodules of the module and the loss, and their settings": [
                # other classes may show per-rank values
                (name, type(one), type(one).__module__.startswith("torch.nn") and _settings(one))
                for name, one in combined.named_modules()
            ],
            "the order of batches": "loader" if self._loader_batches else "uniform",
        }
        if not self.local_data:
            samples = fingerprint(self._loader.dataset, self._indices.tolist())
            values[DATA_KEY] = [self._loader_batches or self._indices, samples]
            owner = combined["loss"]  # class weights, for instance, derive from the data
            values["the loss"] = [
                getattr(self._loss, "__qualname__", None),
                owner is None or [*owner.parameters(), *owner.buffers()],
            ]
        return values

    def data_digest(self) -> str:
        """Return a hash of every training and test sample, which reads them all once."""
        return digest([digest(batch) for batch in self._all_samples()])

    def _all_samples(self) -> Iterator[object]:
        """Yield the training and test batches, with the same augmentation each time."""
        size = self._loader.batch_size
        batches = self._loader_batches or np.split(
            self._indices, range(size, self.train_size, size)
        )
        with self._seeded():
            yield from map(self._fetch, batches)
            yield from () if self._held_out is None else self._held_out

    # Training

    def batch(self, worker: int, step: int) -> Any:
        """Return the worker, the step and the sampled rows of the data set."""
        if not self._loader_batches:
            rows, scale, shift = super().batch(worker, step)
            return worker, step, Batch(self._indices[rows], scale, shift)
        self._wait_for_backward()
        if worker not in self._streams:
            key = worker if self.local_data else 0
            self._streams[worker] = BatchStream(self._loader, self.seed, key)
        rows = self._streams[worker].at(step if self.local_data else step * self.workers + worker)
        return worker, step, Batch(rows, 1.0 / rows.size, float(self._shifts[worker]))

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[tuple[Event, int]]:
        """Write g_i at `x` (d,) into `out` (d,), yielding the events of `Problem.gradient`."""
        worker, step, sampled = batch
        yield from ((PARAMS_NEEDED, layer) for layer in range(len(self._spans)))

        with ExitStack() as seeds:  # closed when the backward pass ends
            seeds.enter_context(self._seeded(worker, step))
            with autograd_enabled():
                if worker not in self._copies:
                    self._copies[worker] = self._copy({})
                copy = self._copies[worker]
                copy.bind(x, out)

                samples = self._fetch(sampled.rows)
                loss = forward_loss(copy.module, copy.loss, samples)
                if (weight := sampled.rows.size * sampled.scale) != 1:
                    loss = loss * weight

                copy.check_graph(loss, leaves(samples))
                layers = copy.backward(loss, self._thread if self._threaded else None, seeds.close)
                last = next(layers)

            with closing(layers):
                for layer in chain([last], layers):
                    if sampled.shift:
                        out[self._spans[layer]] += sampled.shift
                    yield GRAD_READY, layer

    def _copy(self, state: State) -> ModuleCopy:
        """Return a copy of the module and the loss with `state`, in the modes for training."""
        copy = ModuleCopy(self._module, self._loss, self._frozen)
        if tuple(copy.names) != self.layout.names:
            raise ConfigurationError(
                "the module's trainable parameters changed after TorchProblem was created: set "
                "requires_grad first, or create a new problem"
            )

        # A part that came from `_eval_copy` gets back the modes that it had in training.
        for part in copy.combined.modules():
            names = vars(part).pop(TRAINING_MODES_ATTR, ())
            modes = (one.training for one in part.modules())
            if names and trainable_parameters(part) and not any(modes):
                for name, one in part.named_modules():
                    one.training = name in names

        restore(copy.combined, state)
        return copy

    def _wait_for_backward(self) -> None:
        """Wait for running backward passes: simulated workers share the global generators."""
        for copy in self._copies.values():
            copy.wait()

    def _seeded(self, *key: int) -> AbstractContextManager[None]:
        self._wait_for_backward()
        return seeded(self.seed, *key)

    def _fetch(self, rows: Array) -> Any:
        """Return the samples `rows` (b,) as a batch of the loader."""
        batch = collated(self._loader, rows)
        return batch if self._loss is None else as_pair(batch)

    def _batch_loss(self, copy: ModuleCopy, rows: Array) -> Any:
        return forward_loss(copy.module, copy.loss, self._fetch(rows))

    # State besides x; the training loop calls these methods between steps

    def begin(self, worker: int, overlap: bool = True) -> None:
        """Reset `worker` for a new run; `overlap` is whether the run gains from early layers."""
        self._wait_for_backward()
        self._copies.pop(worker, None)
        self._final_states.pop(worker, None)
        self._threaded = self._overlap and overlap

    def finish(self, worker: int, x: Array) -> None:
        """Keep the state of `worker` for its final model `x` (d,), and free its module."""
        state = self._final_states[worker] = self.state_dict(worker)
        if state:
            self._states_by_model.setdefault(digest(x), {})[worker] = state
        if worker in self._copies:
            self._copies.pop(worker).release()

    def state_dict(self, worker: int) -> State:
        """Return the buffers and attributes that `worker` changed; with x, enough to resume."""
        self._wait_for_backward()
        if worker not in self._copies:
            return self._final_states.get(worker, {})
        return changed_state(self._copies[worker].combined, combine(self._module, self._loss))

    def load_state_dict(self, worker: int, state: State) -> None:
        """Give `worker` the `state` that `state_dict` returned."""
        self._wait_for_backward()
        with autograd_enabled():
            self._copies[worker] = self._copy(state)

    def needs_every_step(self, worker: int) -> bool:
        """Return whether results depend even on steps of `worker` whose gradients are discarded."""
        is_evaluated = worker == 0 and not self._recomputes_norms  # with its running statistics
        return is_evaluated or self._remembers_steps

    @cached_property
    def _remembers_steps(self) -> bool:
        """Whether a step leaves state that later gradients may read, as under spectral norm."""
        rows = self._split_rows()[0][0]
        if not self._loader_batches:
            rows = np.resize(rows, self._loader.batch_size)
        with autograd_enabled(), self._seeded():
            copy = self._copy_at(self.start(), {})
            differentiate(self._batch_loss(copy, rows))
        changed = changed_state(copy.combined, combine(self._module, self._loss))

        # In training, PyTorch's own batch norm only writes its statistics.
        unread = tuple(
            f"{name}._buffers."
            for name, one in copy.module.named_modules(prefix="module")
            if type(one) in (nn.BatchNorm1d, nn.BatchNorm2d, nn.BatchNorm3d)
        )
        return not all(path.startswith(unread) for path in changed)

    def snapshot(self, worker: int) -> State:
        """Return the state with which to evaluate the current model of `worker` later."""
        return self.state_dict(worker)

    @contextmanager
    def use_buffers(self, snapshot: State) -> Iterator[None]:
        """Evaluate with the buffers of `snapshot` inside this context."""
        before = self._snapshot_in_use, self._snapshot_norms
        self._snapshot_in_use = snapshot
        self._snapshot_norms = {}
        try:
            yield
        finally:
            self._snapshot_in_use, self._snapshot_norms = before

    def _state_for(self, x: Array) -> State:
        """Return the state of the run that ended at `x` (d,), or else of the latest run."""
        if self._snapshot_in_use is not None:
            return self._snapshot_in_use
        if self._states_by_model and (states := self._states_by_model.get(digest(x))):
            return states[min(states)]
        return self.state_dict(min((*self._copies, *self._final_states), default=0))

    # Evaluation

    def _split_rows(self, worker: int | None = None) -> tuple[list[Array], Batch]:
        """Return all rows, or one worker's, both split into batches and as one `Batch`."""
        all_rows = Batch(self._eval_rows, 1.0 / self._eval_rows.size)
        batch = all_rows if worker is None else self._full_batch(worker)
        if self._loader_batches:
            return self._loader_batches, batch

        rows = self._indices[batch.rows]
        size = self._loader.batch_size
        if rows.size % size and self._needs_full_batches:
            batches = np.resize(rows, (max(1, rows.size // size), size))
            return [*batches], batch._replace(scale=batch.scale * rows.size / batches.size)

        count = ceil_div(rows.size, size)
        if size > 1:  # split evenly, since batch norm needs > 1 sample
            count = max(1, min(count, rows.size // 2))
        return np.array_split(rows, count), batch

    @cached_property
    def _needs_full_batches(self) -> bool:
        """Whether the loader has drop_last, and the module or the loss fails on a short batch."""
        if not getattr(self._loader, "drop_last", False):
            return False
        with autograd_enabled(), self._seeded():
            copy = self._copy_at(self._x0, self.state_dict(0))
            copy.combined.eval()
            try:
                self._batch_loss(copy, self._indices[: self._loader.batch_size - 1])
            except RuntimeError, ValueError, IndexError, AssertionError:
                return True
            finally:
                copy.release()
        return False

    def _weight(self, samples: int) -> int:
        """Return the weight of a batch in f; a summed loss is scaled to the loader's batch size."""
        summed = getattr(self._loss, "reduction", None) == "sum"
        return int(self._batch_size if summed and self._batch_size else samples)

    def _eval_copy(self, x: Array, owned: bool = False) -> ModuleCopy:
        """Return a copy in evaluation mode, with views of `x` (d,) and the matching buffers."""
        x = x if owned else np.array(x, self.dtype)  # the module might write to it
        if x.shape != self._x0.shape:
            raise ConfigurationError(
                f"x must have shape {self._x0.shape}, got {x.shape}: pass the x of a result"
            )

        state = self._state_for(x)
        copy = self._copy_at(x, state)

        if self._recomputes_norms and (norms := _batch_norms(copy.module)):
            for one, buffers in zip(norms, self._norm_buffers(x, state), strict=True):
                own_buffers(one).update(buffers)

        modes = [name for name, one in copy.module.named_modules() if one.training]
        vars(copy.module)[TRAINING_MODES_ATTR] = modes
        copy.combined.eval()
        return copy

    def _norm_buffers(self, x: Array, state: State) -> list[State]:
        """Return the buffers of each batch norm. The metrics of one snapshot share the work."""
        if self._snapshot_in_use is None:
            return self._recompute_norms(x, state)

        key = digest(x)
        if key not in self._snapshot_norms:
            self._snapshot_norms[key] = self._recompute_norms(x, state)
        return deepcopy(self._snapshot_norms[key])

    def _recompute_norms(self, x: Array, state: State) -> list[State]:
        """Return the buffers of each batch norm after a pass over all samples at `x` (d,)."""
        copy = self._copy_at(x, state)  # its own, since the pass also changes any other state
        norms = _batch_norms(copy.module)
        for one in norms:
            one.reset_running_stats()
            one.momentum = None  # the mean over all batches

        with self._seeded():
            self._losses(copy, self._shuffled_batches())
        copy.release()
        return [dict(own_buffers(one).items()) for one in norms]

    def _copy_at(self, x: Array, state: State) -> ModuleCopy:
        copy = self._copy(state)
        for parameter, value in zip(copy.layers, copy.views(x), strict=True):
            parameter.data = value
        return copy

    @contextmanager
    def _evaluating(self, x: Array, owned: bool = False) -> Iterator[ModuleCopy]:
        with autograd_enabled(), self._seeded():
            copy = self._eval_copy(x, owned)
            yield copy
            copy.release()

    def to_module(self, x: Array) -> Any:
        """Return a copy of the module with the parameters `x` (d,), in evaluation mode.

        It has the buffers of the run that ended at `x`, or else of the latest run. A new
        TorchProblem trains it in its former modes.
        """
        return self._export(x).module

    def to_loss_fn(self, x: Array) -> Any:
        """Return the loss with its parameters from `x` (d,), like `to_module` for the module."""
        return self._export(x).loss

    def _export(self, x: Array) -> ModuleCopy:
        with autograd_enabled():
            copy = self._eval_copy(x)
            for one in copy.layers:
                one.data = one.data.clone()  # torch.save would write all of x for a view
        return copy

    def _shuffled_batches(self) -> list[Array]:
        """Return all rows in batches like those of training: stored ones may hold one class."""
        batches = self._split_rows()[0]
        if self._loader_batches:
            return batches
        rows = random_stream(0, Purpose.SAMPLES).permutation(np.concatenate(batches))
        return np.split(rows, np.cumsum([one.size for one in batches[:-1]], dtype=int))

    def _losses(self, copy: ModuleCopy, batches: list[Array]) -> list[float]:
        """Return the weighted loss of each of the `batches`."""
        return without_graph(
            lambda: [
                self._batch_loss(copy, rows).item() * self._weight(rows.size) for rows in batches
            ]
        )

    def loss(self, x: Array) -> float:
        """Return f at `x` (d,)."""
        with self._evaluating(x) as copy:
            batches, all_rows = self._split_rows()
            return float(sum(self._losses(copy, batches))) * all_rows.scale

    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return grad f(x), or grad f_i(x) of one worker; float64 (d,), a new array."""
        batches, batch = self._split_rows(worker)
        out: Array = np.zeros(self.layout.size)
        if self.dtype == np.float32:  # to save memory, both vectors start as halves of the result
            values, g = np.split(out.view(np.float32), 2)
        else:
            values = np.empty_like(out)
            g = out
        values[...] = np.reshape(x, values.shape)

        with self._evaluating(values, owned=True) as copy:
            copy.bind(values, g)
            for rows in batches:
                loss = self._batch_loss(copy, rows)
                differentiate(loss * (self._weight(rows.size) * batch.scale))
            copy.collect_gradients()

        for span in block_slices(out.size):  # in ascending order, no unread entry is overwritten
            out[span] = g[span].astype(np.float64) + batch.shift
        return out

    def noise2(self, x: Array) -> float:
        """Return NaN: not known."""
        return nan

    def test_accuracy(self, x: Array) -> float:
        """Return the accuracy of `x` (d,) on the held-out data, or NaN if there is none.

        A function `metric` takes its place if higher is better.
        """
        if callable(self._test_metric):
            return self.test_metric(x) if self._higher_is_better else nan
        if self._held_out is None or self._test_metric == "loss":
            return nan

        accuracy = self._accuracy(x)
        if isnan(accuracy):
            warnings.warn(
                "the accuracy is NaN: held_out must yield class labels for the module's scores, "
                "or binary labels with BCELoss or BCEWithLogitsLoss. Otherwise pass metric=",
                stacklevel=2,
            )
        return accuracy

    def test_loss(self, x: Array) -> float:
        """Return the loss of `x` (d,) on the held-out data, or NaN if there is none."""

        def batch_loss(copy: ModuleCopy, batch: Any) -> float:
            samples = sample_count(batch, is_pair=copy.loss is not None)
            loss = float(forward_loss(copy.module, copy.loss, batch).detach())
            return loss * self._weight(samples) / samples

        return self._held_out_mean(x, batch_loss)

    def test_metric(self, x: Array) -> float:
        """Return `metric` for `x` (d,) on the held-out data, or NaN if there is none."""
        metric = self._test_metric
        if callable(metric):
            return self._held_out_mean(x, lambda copy, batch: metric(*predict(copy, batch)))
        return self.test_accuracy(x) if self._reports_accuracy() else self.test_loss(x)

    def _reports_accuracy(self) -> bool:
        if getattr(self.test_accuracy, "__func__", None) is not TorchProblem.test_accuracy:
            return True  # the user has defined it
        if self._is_accuracy_certain is None:
            self._accuracy(self._x0)
        return self._test_metric in (None, "accuracy") and bool(self._is_accuracy_certain)

    def _accuracy(self, x: Array) -> float:
        """Return the accuracy, or NaN. The first call also checks it against the loss."""
        rewarded = []

        def correct(copy: ModuleCopy, batch: Any) -> Any:
            labels = batch.get("labels") if isinstance(batch, Mapping) else None
            if copy.loss is None and getattr(labels, "ndim", None) != 1:
                return nan  # a model may shift the labels of a sequence
            outputs, targets = predict(copy, batch)
            found = correct_predictions(outputs, targets if labels is None else labels, copy.loss)
            if found is not None and self._is_accuracy_certain is None:
                rewarded.append(rewards_labels(outputs, targets, copy.loss))
            return nan if found is None else found

        accuracy = self._held_out_mean(x, correct)
        if self._is_accuracy_certain is None:
            self._is_accuracy_certain = all(rewarded) and not isnan(accuracy)
        if not all(rewarded) and rank() == 0:
            warnings.warn(
                "the accuracy counts labels that the loss skips or shifts, such as padding, so a "
                "sweep reports the held-out loss instead. Give TorchProblem a function as metric=, "
                "or metric='loss', or metric='accuracy' to count every label",
                stacklevel=3,
            )
        return accuracy

    def _held_out_mean(self, x: Array, measure: Callable[[ModuleCopy, Any], Any]) -> float:
        """Return the mean of the values of `measure`; a single number counts for each sample."""

        def sum_and_count(copy: ModuleCopy, batch: Any) -> tuple[float, int]:
            batch = batch if copy.loss is None else as_pair(batch, "held_out")
            result = measure(copy, batch)
            if not isinstance(result, torch.Tensor | np.ndarray | Real | list):
                raise ConfigurationError(
                    f"metric returned a {type(result).__name__}: return a number or a tensor"
                )
            values = torch.as_tensor(result, dtype=torch.float64).detach()
            if values.ndim == 0:
                values = values.expand(sample_count(batch, is_pair=copy.loss is not None))
            return float(values.sum()), values.numel()

        if self._held_out is None:
            return nan
        with self._evaluating(x) as copy:
            parts = without_graph(lambda: [sum_and_count(copy, b) for b in self._held_out])
        total, count = np.reshape(parts, (-1, 2)).sum(axis=0)
        return float(total / count) if count else nan


def _batch_norms(module: Any) -> list[Any]:
    norms = (one for one in module.modules() if isinstance(one, BatchNorm))
    return [one for one in norms if one.training and one.track_running_stats]


def _settings(module: Any) -> list[Any]:
    """Return the settings of one of PyTorch's modules, and its mode if that matters."""
    mode_matters = hasattr(module, "running_mean") or "Dropout" in type(module).__name__
    constants = [getattr(module, name, None) for name in getattr(module, "__constants__", ())]
    return [mode_matters and module.training, constants]
