"""The exchange of one model's gradients or updates, under `DistributedOptimizer` and `launch`.

It knows no optimizer. The caller lets one step, and then calls `end_step`:

    gradients are averaged   hooks on the parameters feed reducer.py in the backward pass
    updates are sent         `end_step` runs rounds.py

Post-local SGD does the first in its warm-up, and the second afterwards. What differs between the
two interfaces is in the subclasses, in optimizer_exchange.py and launch/exchange.py.
"""

import time
import warnings
import weakref
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from datetime import timedelta
from functools import partial
from math import inf
from typing import Any, NamedTuple, NoReturn

import torch
from torch import Tensor, nn
from torch.utils.hooks import RemovableHandle

from mpiddl.architecture import supports_in_place
from mpiddl.architecture.allreduce import AllReduce
from mpiddl.architecture.parameter_server import ParameterServer
from mpiddl.arrays import Array
from mpiddl.checkpoint.collective import run_on_all_ranks
from mpiddl.comm.collectives.chain import balanced_broadcast
from mpiddl.comm.engine import Task
from mpiddl.comm.watchdog import WARN_AFTER
from mpiddl.devices import device_of
from mpiddl.errors import ConfigurationError
from mpiddl.replica import Replica
from mpiddl.runtime.catch_up import MIN_SHARE_OF_ROUNDS
from mpiddl.runtime.coordinator import LOAD_STATE_DICT, SAVE
from mpiddl.runtime.replicas import CHECK_INTERVAL, Frozen, Layer
from mpiddl.runtime.session import POLL_SIGNALS, Session, StrPath
from mpiddl.runtime.sketch import Sketch
from mpiddl.runtime.streams import CallerStream
from mpiddl.variant import Variant
from mpiddl_extras.pytorch import handlers
from mpiddl_extras.pytorch.algorithm import Algorithm, CopyMean
from mpiddl_extras.pytorch.flat import FlatParameters, broadcast_tensors, tensor_checksum
from mpiddl_extras.pytorch.garbage import collect_earlier_models
from mpiddl_extras.pytorch.gradients.reducer import Reducer
from mpiddl_extras.pytorch.gradients.sparse_tables import find_tables, layout_without
from mpiddl_extras.pytorch.internals import after_backward, ignored_names, runs_last
from mpiddl_extras.pytorch.local_steps.loads import Loads
from mpiddl_extras.pytorch.local_steps.rounds import Rounds
from mpiddl_extras.pytorch.mean_model import OwnValues, show_mean
from mpiddl_extras.pytorch.ownership import (
    MANAGED_PARAM_IDS,
    require_process_group,
    require_unmanaged,
)
from mpiddl_extras.pytorch.probe import GradientProbe, sketch_of
from mpiddl_extras.pytorch.saving.state_dicts import OptimizerStateHooks
from mpiddl_extras.pytorch.saving.stored_layouts import StoredLayouts
from mpiddl_extras.pytorch.saving.training_state import ResumeAdvice, TrainingState
from mpiddl_extras.pytorch.script_check import ScriptCheck
from mpiddl_extras.pytorch.tensors import as_array, caller_stream, on_stream


class Handover(NamedTuple):
    """What an exchange leaves to the one that replaces it."""

    parameters: list[Tensor]
    steps: int
    bytes_sent: int
    reduced_bytes: int
    wait_seconds: float
    exceptional_passes: int
    log: dict[str, Any] | None
    bytes_between_hosts: int | None = 0


class ExchangeOptions(NamedTuple):
    """The choices in which the two interfaces differ."""

    broadcast_buffers: bool
    resume_advice: ResumeAdvice
    gradient_as_bucket_view: bool = True
    can_switch_variant: bool = False  # then the caller acts on what rules the variant out
    has_equal_parameters: bool = False  # whether all ranks already hold those of rank 0


class ModelExchange(Session):
    """Exchanges the gradients or updates of `model`. Construction and `start` are collective."""

    _refuses_unequal_replicas = True

    def __init__(
        self,
        model: nn.Module,
        variant: str,
        outer: Any,
        comm: Any,
        options: ExchangeOptions,
        warn_after: float | None = WARN_AFTER,
        timeout: float | None = None,
    ) -> None:
        super().__init__(comm, warn_after, timeout)
        self.model = model
        self.options = options
        self.driver = self._driver
        self.hosts = self._comm.hosts
        with self._arguments.raise_on_all_ranks():
            self.algorithm = Algorithm(self._variant_for_hosts(variant), outer)
            self.named = self._named_parameters()
            self.ignored = ignored_names(model)
            self._shared = self._without_ignored(self.named.items())
            self.flat = self._trainable_parameters()
        collect_earlier_models(self.flat.layout.size)

        buffers = self._shared_buffers()
        descriptions = [_describe(*item) for item in (self._shared | buffers).items()]
        self._arguments.require_same("the model", descriptions)
        self._has_buffers = bool(buffers)
        self._stateless_buckets = self.algorithm.is_like_ddp

        self.has_gradients = False  # whether a backward pass has reached the model in this step
        self.has_mean = False  # whether `.grad` is averaged
        self.probe: GradientProbe | None = None
        self.script_check = ScriptCheck(self.algorithm, self.flat.parameters, self.rank)
        self._in_backward = False
        self._passes_before_first_step = 0
        self._last_step_time = -inf
        self._earlier_exceptional_passes = 0
        self._other_reduced_bytes = 0  # all-reduced beside the variant, or by earlier exchanges

    def _trainable_parameters(self) -> FlatParameters:
        """Return the parameters to exchange; raise ConfigurationError if that is not possible."""
        trainable = {name: tensor for name, tensor in self._shared.items() if tensor.requires_grad}
        require_unmanaged(trainable)
        require_process_group(self.model, self.size - self.algorithm.variant.architecture.servers)
        flat = FlatParameters(trainable)
        thread_level = self._comm.thread_level
        if flat.device.type == "cuda" and thread_level in ("SINGLE", "FUNNELED"):
            raise ConfigurationError(
                "PyTorch runs the backward pass of a CUDA module in another thread, but MPI "
                f"has thread level {thread_level}: keep mpi4py's default, MULTIPLE"
            )
        return flat

    def _shared_buffers(self) -> dict[str, Tensor]:
        if not self.options.broadcast_buffers:
            return {}
        return self._without_ignored(self.model.named_buffers())

    def _named_parameters(self) -> dict[str, Tensor]:
        return dict(self.model.named_parameters())

    def _without_ignored(self, named: Iterable[tuple[str, Tensor]]) -> dict[str, Tensor]:
        return {name: tensor for name, tensor in named if name not in self.ignored}

    def start(
        self,
        seed: int,
        log: StrPath | None,
        log_every: int | None,
        previous: Handover | None = None,
    ) -> None:
        """Begin with rank 0's weights, or continue a `previous` exchange with the present ones."""
        algorithm = self.algorithm
        flat = self.flat
        tables = find_tables(self.model, flat) if algorithm.averages_gradients else []
        self._arguments.require_same("the sparse embeddings", [f"layers {tables}"])
        layout = layout_without(flat.layout, tables)
        with self._arguments.raise_on_all_ranks(), on_stream(flat.device):
            vector = flat.zeros(layout.size)

        start_log = self._prepare_log(log, log_every, flat.layout.size)
        plan = self._arguments.plan(algorithm.variant_to_check, layout, vector, seed)

        loads = Loads(flat)
        with on_stream(flat.device):
            if not previous:
                self._broadcast_model()
            self._start(algorithm.variant, layout, plan, self._replica(vector), seed)
            self.core = self._core
            self.coordinator = self._coordinator
            self.reducer = Reducer(
                flat,
                self.core,
                self.model,
                tables,
                gradient_as_bucket_view=self.options.gradient_as_bucket_view,
                compresses=algorithm.compresses,
                warns=not self.options.can_switch_variant,
            )
            self.guard = self.reducer.guard  # None unless gradients are compressed
            self.rounds = None if algorithm.averages_gradients else self._open_rounds(loads)
        self._prepare_replica_check()

        if watchdog := self.driver.engine.watchdog:
            watchdog.while_waiting = handlers.run_overdue

        self._bucket_optimizers = [(bucket.inner, bucket.outer) for bucket in self.core.buckets]
        self._layer_hooks = [
            parameter.register_post_accumulate_grad_hook(partial(self._after_gradient, layer))
            for layer, parameter in enumerate(flat.parameters)
        ]
        self._hooks = [*self._layer_hooks, *self._other_hooks()]  # they are removed on closing
        MANAGED_PARAM_IDS.update(flat.layer_by_id)

        layouts = None if self.rounds else StoredLayouts(flat, self.reducer)
        self._loop.layouts = layouts
        self.training_state = TrainingState(
            self.core,
            flat,
            algorithm,
            loads,
            self.rounds,
            self.guard,
            layouts,
            advice=self.options.resume_advice,
        )
        self.state_dicts = OptimizerStateHooks(self, self.training_state)
        self._coordinator.tasks_by_action[LOAD_STATE_DICT] = self.training_state.apply_loads
        if self.rounds or algorithm.variant.channel.has_residual:
            self.state_dicts.watch_loads(self.model)

        start_log()
        self.driver.wait_seconds = 0.0
        self._host_bytes_offset = -self._comm.sent_to_other_hosts.bytes  # leaves out the set-up
        if previous:
            self._take_over(previous)

    def _broadcast_model(self) -> None:
        if not self.options.has_equal_parameters:
            parameters = broadcast_tensors(self._shared.values(), self._broadcast)
            self.driver.wait(parameters, "the broadcast of the parameters")
        self.driver.wait(self.broadcast_buffers(), "the broadcast of the buffers")

    def _replica(self, vector: Array) -> Replica:
        """Return the core's vectors. The parameters keep their own memory, and their aliases."""
        algorithm = self.algorithm
        architecture = algorithm.variant.architecture
        if algorithm.averages_gradients:
            return Replica.of_gradient(vector)
        self.flat.copy_to(self.flat.views(vector))
        if algorithm.blocking_allreduce and not algorithm.warmup_steps:
            return Replica.updated_in_place(vector)
        if _can_overwrite_x(algorithm.variant):
            replica = Replica.updated_in_place(vector)
            replica.in_place = True
            return replica

        shared = self._comm if architecture.shares_memory else None
        # In a warm-up, `.grad` is a view of the update.
        in_place = supports_in_place(architecture) and not algorithm.warmup_steps
        return Replica(vector, accumulate=False, shared_comm=shared, in_place=in_place)

    def _open_rounds(self, loads: Loads) -> Rounds:
        refuses = not self.options.can_switch_variant
        rounds = Rounds(self.flat, self.algorithm, self.coordinator, loads, refuses=refuses)
        if self.algorithm.blocking_allreduce:
            # synced_x differs between workers until a round has reconciled their writes
            del self.coordinator.tasks_by_action[SAVE]
        if self.workers > 2 and not self.core.variant.architecture.sends_gradients:
            self._start_thread(POLL_SIGNALS)  # a writer may ask a worker that is not its neighbour
        return rounds

    def _prepare_replica_check(self) -> None:
        check = self._replica_check
        check.refuses = self._refuses_unequal_replicas
        # Rounds reconcile the weights themselves, and under DDP one rank may step alone.
        if self.active_rounds or not check.refuses:
            check.last_checked_step = 0
        # A stale worker waits for no round, so it would wait here for one that skipped the step.
        if self.core.variant.sync.staleness and not check.refuses:
            check.always_equal = False
        for name, tensor in self._shared.items():
            if not tensor.requires_grad and _has_bits(tensor):
                layer = partial(_frozen_layer, self.flat, self.model, name, tensor)
                checksum = partial(_frozen_checksum, self.model, name, tensor)
                # In half precision, the allowance for rounding would hide a fine-tuned layer.
                may_round = tensor.dtype in (torch.float32, torch.float64)
                check.frozen[name] = Frozen(checksum, layer if may_round else None)

    def hand_over(self) -> Handover:
        """Close without a last row in the log. Workers may have loaded different weights."""
        self._replica_check.checks_at_close = False
        log = self._log.hand_over(self.steps) if self._log else None
        self.close()
        return Handover(
            parameters=self.flat.parameters,
            steps=self.steps,
            bytes_sent=self.bytes_sent,
            reduced_bytes=self.reduced_bytes,
            wait_seconds=self.driver.wait_seconds,
            exceptional_passes=self.exceptional_passes,
            log=log,
            bytes_between_hosts=self.bytes_between_hosts,
        )

    def _take_over(self, previous: Handover) -> None:
        """Continue the counts and the log of `previous`; rounds end at multiples of the period."""
        self.steps = previous.steps
        self.driver.wait_seconds = previous.wait_seconds
        self._sent_before = previous.bytes_sent
        self._earlier_exceptional_passes = previous.exceptional_passes
        self._other_reduced_bytes = previous.reduced_bytes
        self._host_bytes_offset += previous.bytes_between_hosts or 0

        self.core.resume({"position": divmod(self.steps, self.core.sync.period)})
        for bucket in self.core.buckets:
            bucket.skip(self.core.clock - 1)
        if self.rounds:  # so that the first round compares the workers' weights
            self.rounds.history.marks.written.update(self.flat.layer_by_id.values())

        if self._log:
            self._log.load_state_dict(previous.log)
        self._begin_step()

    @property
    def active_rounds(self) -> Rounds | None:
        """The rounds, unless the current step averages gradients."""
        return None if self.steps < self.algorithm.warmup_steps else self.rounds

    @property
    def bytes_sent(self) -> int:
        """The bytes of gradients, updates and models that this rank has sent in all its steps."""
        if self.rounds:
            return super().bytes_sent + self.rounds.exact_bytes + self.rounds.bitmap_bytes
        return super().bytes_sent + self.reducer.bypass.bytes_sent

    @property
    def reduced_bytes(self) -> int:
        """The bytes of the all-reduced vectors that `bytes_sent` leaves out."""
        return self._other_reduced_bytes + self._comm.traffic.native_bytes

    @property
    def bytes_between_hosts(self) -> int | None:
        """The bytes that this worker has sent to other hosts, or got from dedicated servers there.

        None under MPI's native all-reduce, whose messages are not visible.
        """
        comm = self._comm
        if comm.traffic.native_bytes:
            return None
        servers = set(range(self.workers, self.size)) - comm.local_ranks
        replies = sum(comm.traffic.received_from[server].bytes for server in servers)
        return self._host_bytes_offset + comm.sent_to_other_hosts.bytes + replies

    @property
    def exceptional_passes(self) -> int:
        """The backward passes that were sent uncompressed for their exceptional gradients."""
        own = self.guard.exceptional_passes if self.guard else 0
        return self._earlier_exceptional_passes + own

    @property
    def stages_messages(self) -> bool:
        """Whether messages are copied between a GPU and the host."""
        is_on_gpu = device_of(self.core.replica.x) is not None
        return is_on_gpu and self.size > 1 and self._comm.staging == "staged"

    def set_timeout(self, timeout: timedelta | None) -> None:
        """Raise `Timeout` if from now on a wait for other ranks sees no progress for this long."""
        if watchdog := self.driver.engine.watchdog:
            watchdog.timeout = inf if timeout is None else timeout.total_seconds()

    def run[T](self, task: Task[T], name: str) -> T:
        """Wait for `task`; an exception ends training on all ranks."""
        with self._public_call(name):
            return self.driver.wait(task, name)

    def sum_over_workers(self, vector: Array, name: str) -> None:
        """Replace `vector` (b,) by its sum, beside the variant's own messages; collective."""
        self.run(self.reducer.sum_over_workers(vector), name)
        self._other_reduced_bytes += vector.nbytes

    def broadcast_buffers(self, root: int = 0) -> Task[None]:
        """Copy the buffers of the rank `root` to all ranks, if the options ask for that."""
        buffers = self._shared_buffers() if self._has_buffers else {}
        return broadcast_tensors(buffers.values(), partial(self._broadcast, root=root))

    def broadcast_latest_buffers(self) -> Task[None]:
        """Copy the buffers that fit the final weights to all ranks, once all workers have stopped.

        The statistics of a worker that finished early belong to the weights of that time.
        """
        if not self._has_buffers:
            return
        progress = self.steps, time.monotonic() - self._last_step_time
        rows = yield from run_on_all_ranks(self._uncounted_comm, lambda: progress)
        steps, idle_seconds = zip(*rows[: self.workers], strict=True)

        root = steps.index(max(steps))
        if self.core.variant.timing_dependent:  # a fast worker finishes early with as many steps
            required = MIN_SHARE_OF_ROUNDS * max(steps)
            current = [worker for worker in range(self.workers) if steps[worker] >= required]
            root = min(current, key=lambda worker: idle_seconds[worker])
        yield from self.broadcast_buffers(root)

    def export_training_state(self) -> dict[str, Any]:
        """Return this rank's training state, as far as it can be read now."""
        state = self.training_state
        if self._closed:
            return state.to_state_dict(self.steps, closed=True)

        in_flight = self._in_exchange()
        if in_flight or self._driver.error:  # from a signal handler, or after a failure
            whole = state.algorithm.blocking_allreduce and not in_flight
            with self._driver.lock:
                return state.to_state_dict(self.steps, whole=whole)

        with self._public_call("state_dict"):
            self._driver.wait(state.drain(), "state_dict()")
            return self._driver.call(state.to_state_dict, self.steps)

    def apply_pending_load(self, call: str) -> None:
        """In the public method `call`, let a loaded state take effect; collective."""
        with self._public_call(call):
            self._driver.wait(self._coordinator.load_state_dict(), "load_state_dict()")

    def set_steps(self, steps: int) -> None:
        """Continue with the count of `steps` of a loaded state."""
        self._continue_from(steps)
        self._begin_step()

    def _get_state(self) -> dict[str, Any]:
        state = super()._get_state()
        if self._has_buffers and self.core.variant.timing_dependent:
            # A resumed job that has no step left must still know whose buffers are the latest.
            state["idle seconds"] = time.monotonic() - self._last_step_time
        return state

    def _restore(self, state: dict[str, Any]) -> None:
        super()._restore(state)
        self._last_step_time = time.monotonic() - state.get("idle seconds", inf)

    def _in_exchange(self) -> bool:
        return self._in_backward or bool(self.rounds and self.rounds.in_flight)

    # What the interfaces define

    @property
    def syncs(self) -> bool:
        """Whether the running backward pass is to be averaged."""
        raise NotImplementedError

    @property
    def in_step(self) -> bool:
        """Whether the optimizer is known to be stepping, so that a pass is that of a closure."""
        return False

    def _variant_for_hosts(self, variant: str) -> str:
        """Return the form of `variant` to run on `hosts`."""
        return variant

    def _other_hooks(self) -> list[RemovableHandle]:
        """Register and return the hooks that are needed beside those of the layers."""
        return self.reducer.hooks()

    def _on_gradient(self, layer: int) -> None:
        """React to a gradient of `layer`, before anything else does."""

    def _is_complete(self, layer: int, parameter: Tensor) -> bool:
        """Return whether the gradient of `layer` is final; the script's hooks may yet change it."""
        return runs_last(parameter, self._layer_hooks[layer])

    def _around_reduction(self) -> AbstractContextManager[None]:
        """Return the context of the wait for the mean gradient."""
        return nullcontext()

    # The backward pass

    def _after_gradient(self, layer: int, parameter: Tensor) -> None:
        if self._undo_mean is not None:  # an evaluation of the mean model takes its own gradients
            return
        self._on_gradient(layer)
        self.has_gradients = True
        self.state_dicts.apply_loads("backward")

        if self.active_rounds or parameter.grad is None:
            if self.steps == 0 and layer == 0:
                self._passes_before_first_step += 1
                if self._passes_before_first_step == CHECK_INTERVAL:
                    self._warn_if_trained_by_hand()
            return

        self.reducer.mark_used(layer)
        self.has_mean = False
        with self._public_call("backward"):
            self.reducer.check_accumulation(layer, in_closure=self.in_step)
            if self.syncs:
                self._join_reduction()
                if self._is_complete(layer, parameter):  # otherwise taken at the end of the pass
                    self.driver.call(self.reducer.mark_ready, layer)

    def _join_reduction(self) -> None:
        """Begin the reduction of the running backward pass, unless an earlier layer has."""
        if not self._in_backward:
            self._begin_reduction(in_step=False)
            callback = self._end_reduction
            self._queued_callback = weakref.ref(callback)  # a failed pass drops it
            after_backward(callback)
        elif self._queued_callback() is None:
            self._refuse_failed_pass()

    def _refuse_failed_pass(self) -> NoReturn:
        raise ConfigurationError(
            f"a backward pass on rank {self.rank} ended with an exception after its gradients "
            "were partly sent: restart from the last checkpoint"
        )

    def _warn_if_trained_by_hand(self) -> None:
        """Warn if the parameters have changed, after backward passes without any step."""
        if self.rounds and self.rounds.writes.by_hand():
            warnings.warn(
                f"the parameters have changed, but step() was never called, and "
                f"{self.algorithm.text} communicates only there: update them with an optimizer's "
                "step()",
                stacklevel=1,
            )

    def _begin_reduction(self, in_step: bool) -> None:
        if not self._stateless_buckets:
            handlers.hold(self)
        self._in_backward = True
        self.reducer.begin(in_step)
        if self.rounds:
            for bucket in self.core.buckets:
                bucket.inner = None
                bucket.outer = CopyMean(bucket.g)
            self._advance_warmup(self.rounds)

    def _end_reduction(self) -> None:
        with self._around_reduction():
            self.run(self.reducer.finish(self.steps), "backward()")
            if self.guard and (own_norm := self.guard.compressed_norm):
                self.script_check.after_mean(self.steps, own_norm, self.reducer.scale)
            if self._has_buffers:
                self.run(self.broadcast_buffers(), "the broadcast of the buffers")
            if self.rounds:
                for bucket, pair in zip(self.core.buckets, self._bucket_optimizers, strict=True):
                    bucket.inner, bucket.outer = pair
            self._in_backward = False
            self.has_mean = True
            handlers.release(self)

    def forget_mean(self) -> None:
        """Note that `.grad` is reset, or about to be computed again."""
        self.has_mean = False

    def ensure_mean(self) -> None:
        """Average gradients that were assigned by hand, or accumulated without `syncs`."""
        if self.has_mean:
            return
        for layer, parameter in enumerate(self.flat.parameters):
            if parameter.grad is not None:
                self.reducer.mark_used(layer)
        self._begin_reduction(in_step=True)
        self._end_reduction()

    def _advance_warmup(self, rounds: Rounds) -> None:
        """During the warm-up, mark the model as synchronized and count one round per step."""
        core = self.core
        rounds.writes.record()
        rounds.writes.loads.counts.clear()
        core.replica.synced_x[...] = core.replica.x
        core.clock = self.steps
        core.rounds_started = self.steps
        for bucket in core.buckets:
            bucket.skip(self.steps - 1)

    # The step

    @contextmanager
    def stepping(self) -> Iterator[None]:
        """Enclose a step: signal handlers wait, and an exception ends training on all ranks."""
        with handlers.held(), self._public_call("step"):
            self._require_worker()
            if self._in_backward:
                self.driver.call(self._refuse_failed_pass)
            yield

    def end_step(self, logged_rate: Any, compared_rate: float | None, is_late: bool) -> None:
        """Count a step, within `stepping`; for the last two arguments, see `Rounds.end_step`."""
        if self.probe and self._log and self._log.row_due:
            self.driver.call(self._log.send, self.probe.gradient(), logged_rate)
        if rounds := self.active_rounds:
            self.driver.wait(self._exchange_update(rounds, compared_rate, is_late), "step()")

        self.steps += 1
        self._last_step_time = time.monotonic()
        self.has_mean = False
        self.has_gradients = False
        self.reducer.end_step()
        if not rounds:
            self._end_averaged_step()

        if self._replica_check.due(self.steps):
            self.driver.wait(self._replica_check.after_step(self.steps), "step()")
        self._begin_step()

    def _exchange_update(self, rounds: Rounds, rate: float | None, is_late: bool) -> Task[None]:
        yield from rounds.end_step(rate, is_late)
        if self.algorithm.blocking_allreduce and not self.core.local_step:
            yield from self.broadcast_buffers()

    def _end_averaged_step(self) -> None:
        if self.rounds:
            self._advance_warmup(self.rounds)
        if self.active_rounds:  # the warm-up is over, and the gradient's buffer will hold updates
            self._copy_gradients()
        if self.reducer.mixed_timing:
            self.driver.wait(self._require_same_step(), "step()")

    def _copy_gradients(self) -> None:
        for parameter in self.flat.parameters:
            if parameter.grad is not None:
                parameter.grad = parameter.grad.clone()

    def _require_same_step(self) -> Task[None]:
        """Raise if ranks that averaged in `step` have missed what the others did to the mean."""
        check = self._replica_check
        if check.had_equal_bits and (difference := (yield from check.difference_in_bits())):
            raise ConfigurationError(
                f"in step {self.steps - 1}, some ranks had no gradient to average in backward(), "
                f"so their clipping or unscaling did not apply to the mean, and now {difference}: "
                "run backward() through the model on all ranks, with the loss times 0 if need be"
            )

    # What `Session` leaves to its subclasses

    @contextmanager
    def _public_call(self, call: str) -> Iterator[None]:
        with super()._public_call(call), on_stream(self.flat.device):
            yield

    def _caller_stream(self) -> CallerStream[torch.cuda.Stream] | None:
        return caller_stream(self.flat.device)

    def _begin_step(self) -> None:
        if self._log:
            super()._begin_step()
            self.probe = self.probe or GradientProbe(self.flat, self._log.sketch)
            self.probe.reset(self._log.probe_due)

    def _undelivered_share(self) -> float | None:
        return self.guard.undelivered.latest if self.guard else None

    def _holds_signal(self) -> bool:
        return handlers.are_pending()

    def _has_nan_weights(self) -> bool:
        return any(weights.isnan().any() for weights in self.flat.parameters)

    def _sketch_model(self, sketch: Sketch) -> Array:
        if not self.active_rounds:  # the workers' models are equal
            return sketch.xp.zeros(1)
        layers = enumerate(self.flat.parameters)
        return sum(sketch_of(self.flat, sketch, layer, weights) for layer, weights in layers)

    def _common_layers(self, final: bool) -> Iterable[Array]:
        if final or not self.rounds:
            return self.flat.parameter_bytes()
        return super()._common_layers(final)

    def _common_layer(self, index: int, final: bool) -> Layer:
        if self.rounds and not final:
            return super()._common_layer(index, final)
        return _as_layer(self.flat, self.flat.parameters[index])

    def _flush(self) -> Task[None]:
        if self.rounds:
            yield from self.rounds.flush()

    def _finish(self) -> Task[None]:
        if self.rounds:
            if not any(self.coordinator.rounds):  # a save has taken writes that no round has sent
                self.rounds.set_aside.kept |= dict.fromkeys(self.rounds.history.marks.written)
            yield from self.rounds.publish_common()
            if not any(self.coordinator.rounds):
                yield from self._average_resumed_models()
            if self.workers < self.size:
                yield from self._copy_to_servers()
        yield from self.broadcast_latest_buffers()

    def _average_resumed_models(self) -> Task[None]:
        """Take the mean if all workers have resumed their own models and not stepped."""
        comm = self._uncounted_comm
        state = self.training_state
        own = self.steps if state.holds_saved_weights() else None
        steps = (yield from run_on_all_ranks(comm, lambda: own))[: self.workers]
        if state.were_saved_together(steps):
            trained = dict(zip(self.flat.layout.names, self.flat.parameters, strict=True))
            never_undone = OwnValues(ExitStack())
            yield from show_mean(comm, trained, range(self.workers), 0, never_undone)

    def _copy_to_servers(self) -> Task[None]:
        """Give the dedicated servers rank 0's weights, if it has any that no round has sent."""
        comm = self._uncounted_comm
        checksums = yield from run_on_all_ranks(comm, self.training_state.weights_checksum)
        if set(checksums[self.workers :]) == {checksums[0]}:
            return

        weights = self.flat.zeros()
        views = self.flat.views(weights)
        self.flat.copy_to(views)
        yield from balanced_broadcast(comm, weights, root=0)
        if not self.is_worker:
            self.flat.update_from(views)

    def _release(self) -> None:
        super()._release()
        if self.core.variant.architecture.shares_memory:
            self.reducer.release()
            self._copy_gradients()

    def _break_cycles(self) -> None:
        super()._break_cycles()
        self.state_dicts.session = weakref.proxy(self)

    def _detach(self) -> None:
        super()._detach()
        if self.probe:
            self.probe.reset(False)
        self.state_dicts.detach()
        if self._hooks:
            MANAGED_PARAM_IDS.difference_update(self.flat.layer_by_id)
        while self._hooks:
            self._hooks.pop().remove()
        handlers.release(self)


def _can_overwrite_x(variant: Variant) -> bool:
    """Return whether a pipeline or servers have finished with an update when they next set x.

    The update can then take the memory of x, since the parameters hold the weights meanwhile.
    """
    architecture = variant.architecture
    if type(architecture) is AllReduce:
        return bool(variant.sync.staleness) and architecture.quorum == "all"
    if type(architecture) is ParameterServer and not architecture.backup:
        # On closing, synchronous workers use the update as scratch for dedicated servers.
        return variant.timing_dependent or not architecture.servers
    return False


def _has_bits(tensor: Tensor) -> bool:
    return bool(tensor.layout == torch.strided and tensor.numel() and not tensor.is_meta)


def _as_layer(flat: FlatParameters, parameter: Tensor) -> Layer:
    values = parameter.data.to(flat.device, flat.dtype).contiguous().reshape(-1)
    return Layer(as_array(values), str(parameter.dtype).removeprefix("torch."))


def _current_frozen(model: nn.Module, name: str, tensor: Tensor) -> Tensor:
    """Return the frozen `tensor`, or what the script has put in its place; empty without bits."""
    with suppress(AttributeError):
        tensor = model.get_parameter(name)
    return tensor if _has_bits(tensor) else torch.empty(0)


def _frozen_checksum(model: nn.Module, name: str, tensor: Tensor) -> int:
    return tensor_checksum(_current_frozen(model, name, tensor))


def _frozen_layer(flat: FlatParameters, model: nn.Module, name: str, tensor: Tensor) -> Layer:
    return _as_layer(flat, _current_frozen(model, name, tensor))


def _describe(name: str, tensor: Tensor) -> str:
    description = f"{name} {tuple(tensor.shape)} {tensor.dtype}"
    return f"{description} trainable" if tensor.requires_grad else description
