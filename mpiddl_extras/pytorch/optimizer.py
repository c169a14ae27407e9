"""Any variant in the user's own PyTorch loop."""

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, NoReturn, Self

import torch
from torch import nn
from torch.optim import Optimizer

from mpiddl.comm.watchdog import WARN_AFTER
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.session import StrPath, is_normal_end, watched
from mpiddl_extras.pytorch.optimizer_exchange import OptimizerExchange
from mpiddl_extras.pytorch.ownership import parameters_of
from mpiddl_extras.pytorch.rates import only_creates_state, rate_notice, total_rate
from mpiddl_extras.pytorch.versions import with_version_note


class DistributedOptimizer(Optimizer):  # type: ignore[misc]
    """Make a PyTorch optimizer distributed. Construction is collective.

    >>> model = torch.nn.Linear(1, 1)
    >>> sgd = torch.optim.SGD(model.parameters(), lr=0.1)
    >>> optimizer = mpiddl.pytorch.DistributedOptimizer(model, sgd, "local:4 / allreduce")
    >>> for _ in range(20):
    ...     optimizer.zero_grad()
    ...     loss = (model(torch.ones(1)) - 3).square()
    ...     loss.backward()
    ...     optimizer.step()
    >>> optimizer.close()
    >>> round(model(torch.ones(1)).item(), 2)
    3.0

    With ``bsp / allreduce`` and no `outer`, gradients are averaged during `backward`, and error
    feedback applies to them. Otherwise `optimizer` takes local steps and its updates are exchanged.

    ``post_local`` averages gradients in its warm-up, unless it has a compressor or `outer`.

    Schedulers, parameter groups, clipping, gradient hooks, autocast, `GradScaler`, and tied,
    frozen, unused and sparse parameters behave as under DDP with ``find_unused_parameters=True``.
    These things differ:

    - Buffers are not broadcast before `forward`, so one rank can evaluate alone.
    - `.grad` is a view of a bucket. Clone it to keep it.
    - `no_sync()` must enclose `backward()`. With compression, accumulate under it. Otherwise the
      mean so far is compressed again, which ``mc+``, ``lp+``, ``ecq+``, ``diff+`` and ``diana+``
      refuse.
    - Half-precision gradients are sent as float32, unless the compressor is ``fp16`` or ``bf16``.
      With local steps, the common model is kept in float32.
    - Compressors see gradients without the loss scale, except ``fp16`` without a memory. With local
      steps, a step that a `GradScaler` skips counts toward the round.
    - Except in uncompressed BSP, every trainable parameter must be in the optimizer. For two
      optimizers, wrap each with ``torch.nn.ParameterList(its_parameters)`` as the model.
    - Small buckets do not work with ``checkpoint(use_reentrant=True)`` around shared weights.
    - Replicas that should be equal, but differ beyond rounding, are an error. They are compared
      in the first step if gradients are averaged, every 100 steps under a full all-reduce, and on
      closing. Frozen parameters that differ are an error only in that first step, and not if every
      rank has loaded them. Otherwise they draw a warning. Parameters that the model lists in
      ``_ddp_params_and_buffers_to_ignore`` may differ.
    - A rank that waits in a collective of your own is found only by `warn_after` and `timeout`.
    - Complex parameters, ``backward(create_graph=True)``, DDP around the same parameters and
      unfreezing a parameter later are refused. `SyncBatchNorm` needs `init_process_group`.
    - With local steps, a schedule-free optimizer is refused. So is one that communicates its
      updates in the default group of `torch.distributed`; subgroups and mpi4py are not seen.

    Load the state dicts of the model and of this object on all workers, in either order, after you
    have constructed it. They take effect in the next `backward`, `step` or `save`.

    `load` multiplies the saved learning rates, also in the schedulers in `extra`, by the ratio of
    the new initial rate to the former. For another schedule, build the scheduler after `load`. To
    resume exactly, give a `DataLoader` its own `generator`. Its workers ignore SIGUSR1 and SIGUSR2
    if they start after this object, but SIGTERM ends them, and can end the rank before `autosave`
    saves.

    `mean_model` undoes what its block does to trained parameters and buffers, including a cast or a
    move, and frees no GPU memory. Integer buffers are those of the furthest worker. Sparse tensors,
    and those of unequal shapes, stay each worker's own.

    If two successive models do not fit into memory, call ``gc.collect()`` before you build the
    second.

    Parameters
    ----------
    model : torch.nn.Module
        On its final device. Rank 0's parameters and buffers are copied to all ranks.
    optimizer : torch.optim.Optimizer
        Shares its parameter groups, state and hooks with this object. Rank 0's state is copied to
        all ranks or, where updates are exchanged, to those that have none.
    variant : str
        SYNCHRONIZATION / ARCHITECTURE / COMPRESSOR / SCHEDULE. Trailing parts default to
        ``allreduce / identity / fused:25MB``. A recipe such as ``slowmo:period=8``, or a rung such
        as ``int8``, stands for a variant and, by default, its `outer`.
    comm, seed, warn_after, timeout, log, log_every
        As in `mpiddl.Trainer`.
    outer : str or torch.optim.Optimizer or callable or None
        The optimizer that applies the mean update, such as ``sgd:1.5``. Of a PyTorch optimizer,
        which must be elementwise, the type and options are copied; a callable builds one from a
        list of parameters.
    broadcast_buffers : bool
        Whether rank 0's buffers replace the others' after each synchronous all-reduce, and those
        of the worker that trained last in `close`.

    Attributes
    ----------
    saved_workers : int or None
        The number of workers that wrote the loaded checkpoint; None before `load`.

    Raises
    ------
    ConfigurationError
        On all ranks, if an argument is invalid or differs between ranks.
    """

    saved_workers: int | None = None

    @watched
    @with_version_note
    def __init__(
        self,
        model: nn.Module,
        optimizer: Optimizer,
        variant: str = "bsp / allreduce:auto",
        comm: Any = None,
        *,
        outer: Any = None,
        broadcast_buffers: bool = True,
        seed: int = 0,
        warn_after: float | None = WARN_AFTER,
        timeout: float | None = None,
        log: StrPath | None = None,
        log_every: int | None = None,
    ) -> None:
        exchange = OptimizerExchange(
            model,
            optimizer,
            variant=variant,
            outer=outer,
            comm=comm,
            broadcast_buffers=broadcast_buffers,
            warn_after=warn_after,
            timeout=timeout,
        )

        self._exchange = exchange
        self.variant = exchange.algorithm.text
        self.rank = exchange.rank
        self.size = exchange.size
        self.workers = exchange.size - exchange.algorithm.variant.architecture.servers
        self.is_worker = self.rank < self.workers

        exchange.start(seed, log, log_every)
        self._checks = exchange.checks

        if exchange.algorithm.averages_models and self.rank == 0:
            if notice := rate_notice([optimizer], self.workers):
                print(f"mpiddl: {notice}", file=sys.stderr, flush=True)

    @property
    def model(self) -> nn.Module:
        """The model that is trained."""
        return self._exchange.model

    @property
    def optimizer(self) -> Optimizer:
        """The wrapped optimizer."""
        return self._exchange.optimizer

    @property
    def steps(self) -> int:
        """The steps that this worker has taken, including those of a loaded checkpoint."""
        return self._exchange.steps

    @property
    def bytes_sent(self) -> int:
        """The bytes of gradients, updates and models that this rank has sent in all its steps."""
        return self._exchange.bytes_sent

    def __getattr__(self, name: str) -> Any:
        """Share `param_groups`, `state`, `defaults` and the hooks with the wrapped optimizer."""
        if "_exchange" not in vars(self):
            raise AttributeError(name)
        return getattr(self.optimizer, name)

    def __setattr__(self, name: str, value: Any) -> None:
        if name in ("variant", "outer") and "variant" in vars(self):
            raise AttributeError(
                f"setting {name} would not change a DistributedOptimizer: close it, and pass "
                f"{name} to the constructor of a new one"
            )
        shared = name in ("param_groups", "state", "defaults")
        object.__setattr__(self.optimizer if shared else self, name, value)

    def __getstate__(self) -> NoReturn:
        raise TypeError("a DistributedOptimizer cannot be pickled or copied: use save(folder)")

    def __repr__(self) -> str:
        return f"DistributedOptimizer({self.optimizer!r}, {self.variant!r})"

    def state_dict(self) -> dict[str, Any]:
        """Return the wrapped optimizer's state with this rank's steps, residuals and outer state.

        It is not collective. Only `save` includes the other ranks, servers and messages in flight.
        """
        return self._exchange.optimizer_state_dict()

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Load what `state_dict` returned, on all workers; warn about what it cannot restore."""
        self._exchange.require_own_model("load_state_dict")
        self.optimizer.load_state_dict(state_dict)

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        """Add a group of parameters that were trainable when this object was constructed."""
        self.optimizer.add_param_group(param_group)

    def zero_grad(self, set_to_none: bool = True) -> None:
        """Reset the gradients."""
        self.optimizer.zero_grad(set_to_none)
        self._exchange.forget_mean()

    @contextmanager
    def no_sync(self) -> Iterator[None]:
        """Accumulate gradients locally; the next `backward` outside, or `step`, averages them."""
        with self._exchange.no_sync():
            yield

    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        """Take one step, and exchange updates if it ends a round; return the closure's value.

        Raises ConfigurationError if a worker that this one needs has closed, or a parameter became
        trainable later. Raises Diverged if an update that is to be sent is not finite.
        """
        exchange = self._exchange
        with exchange.stepping():
            if not (closure or exchange.has_gradients) and only_creates_state(self.optimizer):
                return exchange.step_optimizer(None)

            exchange.driver.call(self._require_managed)
            exchange.state_dicts.apply_loads("step")

            if exchange.probe:
                exchange.probe.sketch_assigned_grads()
            if self._checks:
                self._checks.before_step()
            loss = self._local_step(closure)
            ends_round = exchange.active_rounds and exchange.core.ends_round
            if self._checks:
                self._checks.after_step()
            exchange.check_script()

            compared_rate = total_rate(self.optimizer) if ends_round else None
            exchange.end_step(self.param_groups[0].get("lr"), compared_rate, is_late=False)
            if self._checks and ends_round:
                self._checks.after_round()
        return loss

    @contextmanager
    def mean_model(self) -> Iterator[None]:
        """Hold the mean of the workers' parameters and buffers in the model, for evaluation.

        Every worker that has not closed must enter the block, between two steps. The mean is what
        `load_model(folder, mean=True)` would return after a `save`, in the model's dtypes. Autograd
        is off inside, and training continues unchanged afterwards.

        >>> model = torch.nn.Linear(1, 1)
        >>> sgd = torch.optim.SGD(model.parameters(), lr=0.1)
        >>> with mpiddl.pytorch.DistributedOptimizer(model, sgd, "local:4") as optimizer:
        ...     with optimizer.mean_model():
        ...         prediction = model(torch.ones(1))
        """
        with self._exchange.mean_model(), torch.no_grad():
            torch.clear_autocast_cache()  # an enclosing autocast has copies of the former weights
            try:
                yield
            finally:
                torch.clear_autocast_cache()

    def log_loss(self, loss: Any) -> None:
        """Record this worker's minibatch `loss` for the log, if any; call it before `step`."""
        self._exchange.log_loss(loss)

    def progress(self) -> None:
        """Answer peers now. Only needed if MPI was initialized without THREAD_MULTIPLE."""
        self._exchange.progress()

    def serve(self) -> None:
        """On a dedicated server, serve the workers and their checkpoints until all have closed."""
        self._exchange.serve()

    def save(
        self, folder: StrPath, extra: Mapping[str, Any] | None = None, keep: int | None = None
    ) -> None:
        """Write all training state to the shared `folder`, replacing its checkpoint atomically.

        Every worker that has not closed must call this between two steps, with the same `folder`.

        Parameters
        ----------
        extra : mapping or None
            This rank's own state by name: plain data, arrays, random generators, or objects with
            `state_dict` and `load_state_dict`, such as a learning rate scheduler.
        keep : int or None
            How many of the newest checkpoints stay. `load` falls back on the earlier ones. By
            default, the last `keep` for this folder applies, or else as many stay as it holds.

        Raises
        ------
        CheckpointError
            On all ranks, if a file cannot be written or another job saves to `folder`. Training can
            continue.
        """
        self._exchange.save(folder, extra, keep)

    def autosave(
        self,
        folder: StrPath,
        every: int | None = None,
        extra: Mapping[str, Any] | None = None,
        keep: int | None = None,
    ) -> None:
        """Save every `every` steps, and on a termination signal; call it after each iteration.

        From the first call on, SIGTERM, SIGINT, SIGUSR1 and SIGUSR2 make all workers save after the
        same step, close, and raise SystemExit with code 128 + the signal's number. The first call
        raises CheckpointError unless all ranks share `folder` and rank 0 can write to it, or if it
        holds a checkpoint that was neither loaded nor saved through this object.

        Under ASP and with backup workers, the first worker that is due asks for the save, and the
        others join after their current step. While a worker pauses, the save is put off.
        """
        self._exchange.autosave(folder, every, extra, keep)

    def load(self, folder: StrPath, extra: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Restore the checkpoint in `folder` and return its extra state; called by all workers.

        Random generators in `extra`, and objects with a `load_state_dict`, are restored in place.
        The step size and the numbers of workers and servers may differ from the saved ones. Then
        every worker continues from the mean of the `saved_workers`, and one that was added takes a
        peer's `extra` but keeps its own generators.

        Raises
        ------
        CheckpointError
            On all ranks, with nothing changed, if the checkpoint is missing, damaged, or from
            another variant or model.
        """
        loaded = self._exchange.load(folder, extra)
        self.saved_workers = self._exchange.saved_workers
        return loaded

    def close(self) -> None:
        """Send and apply all pending updates, then serve the other ranks until all have closed.

        All ranks then hold the same model: under gossip, `easgd` and `dynamic`, the workers' mean.
        Later calls, and calls after a failure, do nothing.
        """
        self._exchange.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if is_normal_end(error):
            self.close()  # which a subclass may extend
        else:
            self._exchange.__exit__(kind, error, trace)

    @property
    def _step_supports_amp_scaling(self) -> bool:
        """Make a GradScaler call `step` after a local overflow too, so that the step is counted."""
        return self._exchange.active_rounds is not None

    def _local_step(self, closure: Callable[[], Any] | None) -> Any:
        """Step the wrapped optimizer, unless a GradScaler has found an overflow."""
        exchange = self._exchange
        rounds = exchange.active_rounds

        if vars(self).get("found_inf"):
            if rounds:
                rounds.writes.take()
            return None

        if (scale := vars(self).get("grad_scale")) is not None:
            for parameter in parameters_of(self):
                if parameter.grad is not None:
                    parameter.grad.div_(scale)

        if rounds and self._checks:
            rounds.writes.before_step(self.optimizer, self._checks.sample_update)
            loss = exchange.step_optimizer(closure and partial(self._checks.run_closure, closure))
            rounds.writes.after_step()
            return loss

        if closure:
            return exchange.step_optimizer(partial(self._run_and_average, closure))
        exchange.ensure_mean()
        return exchange.step_optimizer(None)

    def _run_and_average(self, closure: Callable[[], Any]) -> Any:
        self._exchange.forget_mean()
        loss = closure()
        self._exchange.ensure_mean()
        return loss

    def _require_managed(self) -> None:
        exchange = self._exchange
        for parameter in parameters_of(self):
            if id(parameter) in exchange.flat.layer_by_id or parameter.grad is None:
                continue
            names = (name for name, tensor in exchange.named.items() if tensor is parameter)
            name = next(names, tuple(parameter.shape))
            if name not in exchange.ignored:
                raise ConfigurationError(
                    f"parameter {name} was frozen or absent when the DistributedOptimizer was "
                    "constructed, so it is not averaged: close() it and construct a new one"
                )
