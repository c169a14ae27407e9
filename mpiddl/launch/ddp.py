"""Train the script's DistributedDataParallel objects with the core of `DistributedOptimizer`.

Idea    A DDP object keeps its class and its `forward`, but its reducer is a stand-in. When DDP
        prepares that for a backward pass, a `DistributedOptimizer` around a do-nothing optimizer
        averages the pass. Once the script's own optimizers have stepped, so does that one, which
        exchanges updates where the variant sends them.
"""

import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable
from datetime import timedelta
from itertools import count
from math import inf
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple, NoReturn, Self
from weakref import WeakKeyDictionary, WeakSet, ref

import torch

from mpiddl.errors import ConfigurationError
from mpiddl.launch.state_dicts import StateDictHooks
from mpiddl.launcher import rank, size
from mpiddl.pytorch import internals, process_group
from mpiddl.pytorch.algorithm import Algorithm
from mpiddl.pytorch.optimizer import DistributedOptimizer
from mpiddl.pytorch.ownership import MANAGED_PARAM_IDS
from mpiddl.runtime.training_log import LOG_EVERY

_log_numbers = count(1)


class LaunchSettings(NamedTuple):
    """The options of the command that every session shares."""

    variant: str
    outer: str | None
    seed: int
    log: str | None = None
    log_every: int = LOG_EVERY


def refuse(feature: str, remedy: str) -> NoReturn:
    """Raise ConfigurationError for something that the launcher cannot honour."""
    raise ConfigurationError(f"mpiddl launch does not support {feature}: {remedy}")


def notify(message: str) -> None:
    """Print `message` on rank 0."""
    if rank() == 0:
        print(f"mpiddl: {message}", file=sys.stderr, flush=True)


def parameter_ids(optimizer: Any) -> set[int]:
    """Return the ids of the parameters of `optimizer`."""
    return {id(one) for group in optimizer.param_groups for one in group["params"]}


def _log_file(name: str, comm: Any) -> Path:
    """Return a new session's log: `name`, with a suffix for later models and other groups."""
    path, number = Path(name), next(_log_numbers)
    suffix = f"-{number}" * (number > 1) + f"-rank{rank()}" * (comm.rank == 0 and rank() > 0)
    return path.parent / f"{path.stem}{suffix}{path.suffix}"


class NoOpOptimizer(torch.optim.Optimizer):  # type: ignore[misc]
    """Takes the place of the script's optimizers, which may be several or not exist yet."""

    def step(self, closure: None = None) -> None:
        """Do nothing."""


class DDPSession(DistributedOptimizer):
    """The training of one DDP object's module."""

    def __init__(
        self, module: Any, settings: LaunchSettings, comm: Any, broadcast_buffers: bool
    ) -> None:
        while isinstance(module, torch.nn.parallel.DistributedDataParallel):  # wrapped twice
            module = module.module
        ignored = internals.ignored_names(module)
        shared = (one for name, one in module.named_parameters() if name not in ignored)
        optimizer = NoOpOptimizer([one for one in shared if one.requires_grad], {})
        super().__init__(
            module,
            optimizer,
            settings.variant,
            comm,
            outer=settings.outer,
            broadcast_buffers=broadcast_buffers,
            seed=settings.seed,
            log=None if settings.log is None else _log_file(settings.log, comm),
            log_every=settings.log_every,
        )
        self.lr: Any = None  # of the first optimizer in the current step
        self._losses: list[Any] = []  # of the backward passes in the current step
        self._got_gradient = False  # in the current backward pass
        self._sync = self._expects_pass = False
        self.static_graph = False
        self._arrivals: Counter[int] = Counter()  # of gradients in the current pass, by layer
        self._usual_arrivals: Counter[int] = Counter()  # in the previous pass of a static graph
        self.stepped_ids: set[int] = set()  # the parameters updated in the current step
        self.new_steps = self.synced_passes = 0  # since construction
        self.started, self._driver.wait_seconds = time.perf_counter(), 0.0

    def set_timeout(self, timeout: timedelta | None) -> None:
        """Raise `Timeout` if from now on a wait for other ranks sees no progress for this long."""
        if watchdog := self._driver.engine.watchdog:
            watchdog.timeout = inf if timeout is None else timeout.total_seconds()

    def expect_backward(self) -> None:
        """Average the next backward pass, if the variant averages gradients."""
        self._sync = self._expects_pass = True

    def _refuse_second_reducer(self) -> list[Any]:
        """No DDP object has a reducer here, and a new one replaces this optimizer."""
        return []

    def _on_gradient(self, layer: int, parameter: Any) -> None:
        self.synced_passes += self._expects_pass
        self._expects_pass, self._got_gradient = False, True
        super()._on_gradient(layer, parameter)

    def _is_complete(self, layer: int, parameter: Any) -> bool:
        """In a static graph, a layer in several reentrant checkpoints gets a gradient from each."""
        is_last_hook = super()._is_complete(layer, parameter)
        if not self.static_graph:
            return is_last_hook
        self._arrivals[layer] += 1
        return is_last_hook and self._arrivals[layer] >= self._usual_arrivals.get(layer, inf)

    def begin_pass(self) -> None:
        """Forget the losses of the passes whose gradients the script has discarded."""
        self._got_gradient = False
        if self._losses and all(one.grad is None for one in self._flat.parameters):
            self._losses.clear()

    def end_pass(self, loss: Any) -> None:
        """Count `loss` toward this step's, if its backward pass reached the module."""
        if self._got_gradient and self._probe:
            scale = self._probe.scale
            self._losses.append(loss.detach().clone() if scale is None else loss.detach() / scale)

    def _learning_rate(self) -> Any:
        return self.lr

    def _end_reduction(self) -> None:
        super()._end_reduction()
        self._sync = False
        self._usual_arrivals = self._arrivals
        self._arrivals = Counter()

    def _reduce_now(self) -> None:
        """As in DDP, a gradient that no backward pass has averaged stays local."""

    def end_step(self) -> None:
        """Count the step that the script's optimizers have taken."""
        self.stepped_ids.clear()
        self.new_steps += 1
        if self._losses:
            self.log_loss(sum(self._losses[1:], self._losses[0]))
            self._losses.clear()
        self.step()

    def summary(self, workers: Any) -> str:
        """Describe the mean of `workers`, beside a ring all-reduce of gradients; collective."""
        ring_factor, traffic = 2 * (self.workers - 1) / self.workers, self._comm.traffic
        sent = traffic.sent.bytes + ring_factor * traffic.native_bytes
        dense = ring_factor * self.synced_passes * sum(one.nbytes for one in self._flat.parameters)
        elapsed = time.perf_counter() - self.started
        own = self.new_steps, sent, dense, self._driver.wait_seconds, elapsed
        steps, sent, dense, waited, seconds = map(fmean, zip(*workers.allgather(own), strict=True))
        percentage = f" ({100 * sent / dense:.3g} % of dense all-reduce)" if dense else ""
        return (
            f"per worker {steps:.0f} steps, {sent:,.0f} bytes sent{percentage}, {waited:.1f} of "
            f"{seconds:.1f} s waiting"
        )


class ReducerStub(internals.NoOpReducer):
    """Stands in for the reducer of `ddp`. A copy of a DDP object has no `session`."""

    def __init__(self, ddp: Any) -> None:
        self.ddp, self.group = ref(ddp), ddp.process_group
        self.parameters = {id(one) for one in ddp.module.parameters() if one.requires_grad}
        self.session: DDPSession | None = None
        self.used_without_session = False

    def prepare_for_backward(self, outputs: object) -> None:
        """Called after each forward pass outside `no_sync`, or by Lightning's `manual_backward`."""
        if self.session is None:
            self.used_without_session = True
        else:
            self.session.static_graph = getattr(self.ddp(), "static_graph", False)
            self.session.expect_backward()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        feature = internals.REDUCER_FEATURES.get(name, f"reducer.{name}")
        remedy = "leave it out; for uneven inputs, use a parameter server or asynchronous gossip"
        refuse(f"{feature} of DistributedDataParallel", remedy)


class SessionManager:
    """The sessions of this worker's DDP objects. Leaving the context closes them."""

    def __init__(
        self, settings: LaunchSettings, open_session: Callable[[Any, bool], DDPSession]
    ) -> None:
        self.settings, self.open_session = settings, open_session
        self.sends_updates = not Algorithm(settings.variant, settings.outer).averages_gradients
        self.reducers: WeakSet[ReducerStub] = WeakSet()
        self.sessions: dict[ReducerStub, DDPSession] = {}
        self.optimizers: WeakKeyDictionary[Any, StateDictHooks] = WeakKeyDictionary()
        self.built_ddp = self.stepped_without_ddp = False
        self.optimizer_steps = 0
        self.in_step = False  # between an optimizer's pre-hook and the next post-hook

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if error is not None:
            return self._abandon(error)
        try:
            process_group.announce_end()
            self.close(self.sessions)
        except BaseException as failure:
            self._abandon(failure)
            raise

    def _abandon(self, error: BaseException) -> None:
        process_group.abandon()
        while self.sessions:
            self.sessions.popitem()[1].__exit__(type(error), error, None)

    def reducer_for(self, ddp: Any) -> ReducerStub:
        """Return the stand-in for the reducer of a DDP object that is being built or copied."""
        self.reducers.add(reducer := ReducerStub(ddp))
        return reducer

    def attach(self, ddp: Any) -> None:
        """Start training a new DDP object; collective on its process group."""
        if option := internals.bypasses_reducer(ddp):
            refuse(f"{option} of DistributedDataParallel", "leave it out")
        new, group = ddp.reducer, ddp.process_group
        earlier = [one for one in self.sessions if one.group is group]
        garbage = group.comm.allgather([one.ddp() is None for one in earlier])
        self.close(one for one, *votes in zip(earlier, *garbage, strict=True) if all(votes))
        self.close(one for one in self.sessions if one.parameters & new.parameters)
        # DDP's broadcast before each forward pass would make every step synchronous.
        after_rounds = self.sends_updates and ddp.broadcast_buffers
        if after_rounds:
            ddp.broadcast_buffers = False
        self.sessions[new] = new.session = self.open_session(ddp, after_rounds)
        new.session.set_timeout(group.timeout)
        new.session._reducer.gradient_as_bucket_view = ddp.gradient_as_bucket_view
        self.built_ddp = True
        for optimizer, hooks in self.optimizers.items():
            hooks.deliver(optimizer, new.session)

    def pause(self, reducers: list[ReducerStub], timeout: timedelta | None) -> None:
        """Wait for the other workers, who may need more rounds than this one to get here."""
        pauses = {
            reducer: session._driver.call(session._coordinator.pause)
            for reducer, session in self.sessions.items()
            if reducer in reducers and session._core.variant.timing_dependent
        }
        for reducer, pause in pauses.items():
            session = self.sessions[reducer]
            session.set_timeout(timeout)
            session._driver.wait(pause, "a call of torch.distributed")
            session.set_timeout(reducer.group.timeout)

    def close(self, reducers: Iterable[ReducerStub]) -> None:
        """Close the sessions of `reducers` and print a line about each; collective."""
        reducers = list(reducers)
        self.pause(reducers if len(reducers) > 1 else [], None)  # peers may still need any of them
        for reducer in reducers:
            session = self.sessions[reducer]
            if session.stepped_ids:
                session.end_step()
            session.set_timeout(None)  # under torchrun, a rank may go on long after the others end
            session.close()
            reducer.session = None
            del self.sessions[reducer]
            outer = f", outer {self.settings.outer}" if self.settings.outer else ""
            notify(f"{session.variant}{outer}: {session.summary(reducer.group.comm)}")

    def sessions_of(self, optimizer: Any) -> list[DDPSession]:
        """Return the open sessions that have parameters in `optimizer`, oldest first."""
        own = () if isinstance(optimizer, NoOpOptimizer) else parameter_ids(optimizer)
        return [one for one in self.sessions.values() if not one._param_ids.isdisjoint(own)]

    def watch(self, optimizer: Any) -> None:
        """Take note of a new optimizer of the script."""
        if self.sends_updates and type(optimizer).__name__ == "ZeroRedundancyOptimizer":
            refuse("ZeroRedundancyOptimizer with local updates", "use bsp / allreduce")
        self.optimizers[optimizer] = StateDictHooks(optimizer, self.sessions_of)

    def before_step(self, optimizer: Any, *arguments: object) -> None:
        """End a step in which some optimizer took no part, if `optimizer` begins the next."""
        own = parameter_ids(optimizer)
        for session in self.sessions_of(optimizer):
            if session.stepped_ids & own:
                session.end_step()
            if not session.stepped_ids:
                session.lr = optimizer.param_groups[0].get("lr")
        self.in_step = True
        self.optimizer_steps += 1

    def after_step(self, optimizer: Any, *arguments: object) -> None:
        """End the step of each session once all its optimizers have stepped."""
        if not self.in_step or isinstance(optimizer, NoOpOptimizer):
            self.in_step = False
            return  # around another optimizer, whose step has been counted
        self.in_step, own = False, parameter_ids(optimizer)
        for session in self.sessions_of(optimizer):
            session.stepped_ids |= own & session._param_ids
            others = (one for one in self.optimizers if one is not optimizer)
            waiting = session._param_ids - session.stepped_ids
            if all(waiting.isdisjoint(parameter_ids(one)) for one in others):
                session.end_step()
        if local := own - MANAGED_PARAM_IDS:
            self._check_local(local)

    def skip_step(self, optimizer: Any) -> None:
        """Count a step that a GradScaler skipped, if the other workers may have taken it."""
        if not all(session._averages_gradients for session in self.sessions_of(optimizer)):
            self.before_step(optimizer)
            self.after_step(optimizer)

    def _check_local(self, stepped_ids: set[int]) -> None:
        """React to a step of parameters that no session manages."""
        if any(one.used_without_session and one.parameters & stepped_ids for one in self.reducers):
            refuse(
                "training a DistributedDataParallel that was copied or unpickled, or whose process "
                "group was destroyed",
                "wrap its module in a new one",
            )
        if not (self.built_ddp or self.stepped_without_ddp or MANAGED_PARAM_IDS):
            self.stepped_without_ddp = True
            notify("an optimizer steps, but no DistributedDataParallel exists to average it")

    def report_unused(self, required: bool) -> None:
        """Report a script without DDP; it is an error if it trained and a variant was given."""
        if not self.built_ddp:
            message = (
                f"the script built no DistributedDataParallel, so {self.settings.variant} was not "
                "used: wrap the model in one, or select the framework's DDP strategy"
            )
            if required and self.stepped_without_ddp and size() > 1:
                raise ConfigurationError(message)
            notify(message)
