"""The training of one DistributedDataParallel object.

A session outlives its exchange, which `auto` replaces when it moves to another rung. Its other
parts each have one job:

    passes    the forward and backward passes                              passes.py
    skipped   the steps that the script skips                              skipped_steps.py
    step      what the optimizers have done in the current step            steps.py
    common    the common model, while the script sees it                   common_model.py
    auto      the choice of `--variant auto`                               auto.py
    timings   the times for that choice and for the closing line           timings.py
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from datetime import timedelta
from math import inf
from typing import Any, NamedTuple
from weakref import proxy, ref

import torch
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer

from mpiddl.comm.guard import duplicate
from mpiddl.comm.placement import group_by_host
from mpiddl.compression.base import keeps_zeros
from mpiddl.system.malloc import reserve_heap
from mpiddl_extras.ladder import RUNGS
from mpiddl_extras.launch.auto import MOVED_ZEROS, AutoState, Workload
from mpiddl_extras.launch.common_model import CommonModel
from mpiddl_extras.launch.exchange import LaunchedExchange, PassListener, open_exchange
from mpiddl_extras.launch.final_save import Offers
from mpiddl_extras.launch.messages import notify
from mpiddl_extras.launch.passes import Passes
from mpiddl_extras.launch.roll_call import RollCall
from mpiddl_extras.launch.settings import LaunchSettings
from mpiddl_extras.launch.skipped_steps import SkippedSteps
from mpiddl_extras.launch.timings import Timings, busy_time
from mpiddl_extras.launch.waits import Position, Waits
from mpiddl_extras.pytorch import handlers
from mpiddl_extras.pytorch.process_group.group import group_of, serve_peers

# The channels of a model's waits, as messages name them.
ROUND = "the exchange"
LOAD = "the loading of a state dict"
CHOICE = "the choice of --variant auto"
CLOSE = "the end of training"
CHANNELS = ROUND, LOAD, CHOICE, CLOSE


@dataclass
class Step:
    """The current step. A model may have several optimizers, and it ends when all have stepped."""

    stepped_ids: set[int] = field(default_factory=set)  # of the parameters updated so far
    losses: list[Tensor] = field(default_factory=list)  # of its backward passes, for the log
    logged_rate: float | Tensor | None = None  # of the first group; a skipped step keeps the last
    total_rate: float | None = None  # of all groups, if the step is taken and ends a round


class DeferredLoad(NamedTuple):
    """A loaded state dict that waits for an exchange on its rung, and in its form."""

    optimizer: Optimizer
    state_dict: dict[str, Any]


class DDPSession:
    """Trains the module of `ddp`, at first through the exchange of `open_first`; collective."""

    def __init__(
        self,
        ddp: DistributedDataParallel,
        open_first: Callable[[PassListener], LaunchedExchange],
        settings: LaunchSettings,
        waits: Waits,
    ) -> None:
        self.ddp = ref(ddp)
        self.gradient_as_bucket_view: bool = ddp.gradient_as_bucket_view
        exchange = open_first(self)
        self.model = exchange.model
        self.settings = settings
        self.waits = waits

        self.group = group_of(ddp)
        self.workers = duplicate(self.group.comm)  # a thread of the script may use the group's
        self.owner = waits.register(self.workers, *CHANNELS)
        self.roll_call = RollCall(waits, self.owner, self.workers.size, serve_peers)
        self.offers = Offers(waits, self.workers)

        self.skipped = SkippedSteps(exchange.flat.parameters)
        self.passes = Passes(self.skipped)
        self.step = Step()
        session = proxy(self)  # without a cycle, a closed session goes with its last reference
        self.common = CommonModel(lambda: session.exchange)
        self.auto = AutoState.of(settings, self.workers.size)  # None for any other variant
        self.deferred_load: DeferredLoad | None = None

        self.new_steps = 0  # since construction
        self.optimizer_kind = ""  # in the ladder's table; known after the first step
        self.is_exchanging = False
        self.is_closing = False
        self._earlier_common_bytes = 0  # of the exchanges that were replaced
        self._training_mode = self.model.training  # in the last step
        self._broadcasts_buffers = ddp.broadcast_buffers
        self._has_noted_zeros = False

        self._connect(exchange)
        self.timings = Timings(exchange)

        # Spare each backward pass the page faults of the gradients that `zero_grad` has freed.
        # Any earlier, the heap would also keep a model that is built on the host and then moved.
        if self.flat.device.type == "cpu":
            gradients = [] if self.gradient_as_bucket_view else self.flat.parameters
            self._heap_reservation = reserve_heap(tensor.nbytes for tensor in gradients)

    # The exchange

    def _connect(self, exchange: LaunchedExchange) -> None:
        self.exchange = exchange
        self.core = exchange.core
        self.flat = exchange.flat  # the parameters that were trainable when the model was wrapped
        exchange.set_timeout(self.group.timeout)
        if exchange.rounds:
            note_load = self.common.note_load
            exchange.state_dicts.call_before_loads(self.model, self.flat.parameters, note_load)
        moves_zeros = not exchange.rounds and not keeps_zeros(self.core.variant.channel.compressor)
        if moves_zeros and not self._has_noted_zeros:
            notify(MOVED_ZEROS, self.workers)
            self._has_noted_zeros = True
        if watchdog := exchange.driver.engine.watchdog:
            watchdog.while_waiting = self.waits.check
        if ddp := self.ddp():  # its broadcast before each forward pass would synchronize each step
            ddp.broadcast_buffers = self._broadcasts_buffers and not exchange.rounds

    def move_to(self, name: str, form: str | None = None) -> None:
        """Continue with the variant `name`, in the `form` of a loaded state; collective."""
        outer = RUNGS[name].outer if self.auto else self.settings.outer
        settings = self.settings._replace(variant=name, outer=outer, form=form)
        after_rounds = self._broadcasts_buffers and bool(outer)

        began = busy_time(self.exchange)
        self.common.hide()
        with handlers.held():
            previous = self.exchange.hand_over()
            self._earlier_common_bytes += self.exchange.common_model_bytes
            del self.exchange, self.core  # its vectors must go before the next ones come
            exchange = open_exchange(
                self.model, settings, self.workers, after_rounds, listener=self, previous=previous
            )
            self._connect(exchange)
            if self.auto:
                self.auto.rung = name
        self.timings.leave_out(busy_time(self.exchange) - began)

    @property
    def keeps_in_step(self) -> bool:
        """Whether updates are sent, in rounds that need the same steps of all workers."""
        return bool(self.exchange.active_rounds) and not self.core.variant.timing_dependent

    def exchanged_nothing(self) -> bool:
        """Return whether the script has trained the model without the variant."""
        trained = self.passes.trained_layers
        if rounds := self.exchange.active_rounds:
            return not self.new_steps and not trained.isdisjoint(rounds.writes.by_hand())
        return bool(self.new_steps and trained and not self.passes.synced)

    def workload(self) -> Workload:
        """Return what `auto` chooses by."""
        return Workload(
            workers=self.workers,
            flat=self.flat,
            layout=self.core.layout,
            compute=self.timings.compute_seconds(),
            optimizer=self.optimizer_kind,
            group=group_by_host(self.exchange.hosts[: self.workers.size]),
        )

    # Waits for the other workers, in which waits.py looks for deadlocks

    @property
    def position(self) -> Position:
        """How far this worker has come."""
        return Position(self.exchange.steps, self.passes.expected)

    @property
    def progress(self) -> int:
        """A count that is equal on workers that can form the common model now."""
        return (self.passes.synced or self.new_steps) if self.keeps_in_step else 0

    @contextmanager
    def in_round(self) -> Iterator[None]:
        """Enclose a wait for the gradients or updates of the other workers."""
        variant = self.core.variant
        slack = inf if variant.timing_dependent else variant.sync.staleness
        position = Position(self.exchange.steps + 1, self.passes.expected)
        what = f"{ROUND} of step {position.steps}"
        with handlers.held(), self.waits.at((self.owner, ROUND), what, position, slack):
            self.is_exchanging = True
            yield
            self.is_exchanging = False

    def _waiting(self, channel: str) -> AbstractContextManager[None]:
        what = f"{channel} after step {self.exchange.steps}"
        return self.waits.at((self.owner, channel), what, self.position)

    def meet(self, channel: str) -> None:
        """Wait until all workers are at `channel`; then blocking calls on `workers` are safe."""
        tag = CHANNELS.index(channel)
        ranks = range(self.workers.size)
        requests = [self.workers.Isend(b"", rank, tag) for rank in ranks]
        requests += [self.workers.Irecv(bytearray(), rank, tag) for rank in ranks]
        # under torchrun, a rank may go on long after the others end
        timeout = timedelta.max if channel == CLOSE else None
        with self._waiting(channel):
            for request in requests:
                self.group.wait_for(request, channel, timeout)

    # A step, in the order of its events

    def is_training_pass(self) -> bool:
        """Return whether the forward pass that begins trains the model."""
        return bool((self.model.training or not self._training_mode) and torch.is_grad_enabled())

    def resume_training(self) -> None:
        """Return to the worker's own weights, and let loaded state dicts take effect."""
        self.common.hide()
        if self.exchange.training_state.pending_load:
            with handlers.held(), self._waiting(LOAD):
                self.is_exchanging = True
                self.exchange.state_dicts.apply_loads("backward")
                self.is_exchanging = False

    def expect_backward(self) -> None:
        """Note a forward pass whose gradient DDP would average."""
        may_move = self.auto is not None and not self.auto.is_final
        self.passes.expect_backward(needs_site=self.keeps_in_step or may_move)
        self.exchange.expect_backward(static_graph=getattr(self.ddp(), "static_graph", False))

    def on_gradient(self, layer: int) -> None:
        """Note that a backward pass has reached `layer`."""
        self.passes.on_gradient(layer)
        if self.exchange.training_state.pending_load:
            self.resume_training()
        has_begun = self.exchange.has_gradients or self.skipped.uncounted or self.step.stepped_ids
        if not has_begun and (rounds := self.exchange.active_rounds) and not self.common.is_shown():
            rounds.writes.take()  # as the others will, also if this worker skips the step

    def end_step(self, is_late: bool) -> None:
        """Count a step, taken or skipped; if it `is_late`, the script has run since."""
        exchange = self.exchange
        step = self.step
        self.common.end_step()
        if not is_late:
            self._training_mode = self.model.training
        if step.losses:
            exchange.log_loss(sum(step.losses[1:], step.losses[0]))

        ends_round = exchange.active_rounds and self.core.ends_round
        with self.in_round() if ends_round else nullcontext(), exchange.stepping():
            if exchange.probe:
                exchange.probe.sketch_assigned_grads()
            exchange.end_step(step.logged_rate, step.total_rate, is_late)

        self.step = Step(logged_rate=step.logged_rate)
        self.new_steps += 1
        self.timings.end_step(exchange)

    # The workers' own models, and the common one

    def is_busy(self) -> bool:
        """Return whether a pass, an exchange or a load is under way, so the weights must stay."""
        is_loading = self.deferred_load or self.exchange.training_state.pending_load
        return bool(self.passes.is_open or self.is_exchanging or is_loading)

    def differs(self) -> bool:
        """Return whether closing now could change the workers' own models."""
        variant = self.core.variant
        if not (self.exchange.active_rounds and (self.exchange.steps or self.step.stepped_ids)):
            return False
        if variant.timing_dependent or not variant.architecture.sends_gradients:
            return True
        return bool(variant.sync.staleness or self.core.local_step or self.step.stepped_ids)

    def may_differ(self) -> bool:
        """Return whether the models differ, or would once a skipped step is counted."""
        return self.differs() or (self.keeps_in_step and self.skipped.awaits_step)

    @property
    def common_model_bytes(self) -> int:
        """The bytes that this worker has sent to form the common model."""
        return self._earlier_common_bytes + self.exchange.common_model_bytes

    def show_common_model(self) -> None:
        """Put the common model into the parameters; collective."""
        # An asynchronous worker takes part even if it has taken no step itself.
        if self.differs() or self.core.variant.timing_dependent:
            self.common.show(has_uncounted_step=bool(self.step.stepped_ids))
