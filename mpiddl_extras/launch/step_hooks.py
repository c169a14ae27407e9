"""The hooks around the `step` of every optimizer of the script.

They find the models that an optimizer trains, and tell each model's `StepCounter` (steps.py). An
optimizer that is stepped by another is part of that one's step. A closure is the script's code,
although it runs within the step.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from torch.optim import Optimizer

from mpiddl_extras.launch.session import DDPSession
from mpiddl_extras.launch.state_dicts import StateDictHooks
from mpiddl_extras.launch.steps import ScriptOptimizers, StepCounter
from mpiddl_extras.pytorch import handlers
from mpiddl_extras.pytorch.ownership import MANAGED_PARAM_IDS, parameter_ids
from mpiddl_extras.pytorch.rates import only_creates_state

Arguments = tuple[tuple[Any, ...], dict[str, Any]]


class StepHooks:
    """The hooks of all optimizers; `on_unmanaged` gets the ids of other stepped parameters."""

    def __init__(self, on_unmanaged: Callable[[set[int]], None]) -> None:
        self.on_unmanaged = on_unmanaged
        self.optimizers = ScriptOptimizers()
        self.counters: dict[DDPSession, StepCounter] = {}  # of the open sessions, oldest first
        self.begun = 0  # calls of `step`

    def watch(self, optimizer: Optimizer) -> None:
        """Take note of a new optimizer of the script."""
        self.optimizers.hooks[optimizer] = StateDictHooks(optimizer, self.sessions_of)

    def add(self, session: DDPSession) -> None:
        """Count the steps of a new session."""
        self.counters[session] = StepCounter(session, self.optimizers)
        for other in self.counters:
            other.skipped.is_only_model = len(self.counters) == 1
        for optimizer, hooks in self.optimizers.hooks.items():
            hooks.deliver(optimizer, session)

    def sessions_of(self, optimizer: Optimizer) -> list[DDPSession]:
        """Return the open sessions that have parameters in `optimizer`, oldest first."""
        ids = parameter_ids(optimizer)
        return [own for own in self.counters if not ids.isdisjoint(own.flat.layer_by_id)]

    def _counters_of(self, optimizer: Optimizer) -> list[StepCounter]:
        return [self.counters[session] for session in self.sessions_of(optimizer)]

    def note_traffic(self, entries: int) -> None:
        """Note that the optimizer in `step`, if any, communicates this many entries."""
        if stepping := self.optimizers.stepping:
            for counter in self._counters_of(stepping[0]):
                counter.traffic.append(entries)

    def before_step(
        self, optimizer: Optimizer, arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> Arguments | None:
        """The hook before every `step`; it returns the step's arguments, if it replaces any."""
        closure = options.get("closure", arguments[1] if len(arguments) > 1 else None)
        counters = self._counters_of(optimizer)
        had_backward = any(counter.session.exchange.has_gradients for counter in counters)
        if closure is None and not had_backward and only_creates_state(optimizer):
            return None

        self.begun += 1
        if unmanaged := parameter_ids(optimizer) - MANAGED_PARAM_IDS:
            self.on_unmanaged(unmanaged)
        if not counters:
            return None

        is_outermost = not self.optimizers.stepping
        if is_outermost:
            self._begin_step(optimizer, counters)
        self.optimizers.stepping.append(optimizer)
        for counter in counters:
            counter.checks.before_step(optimizer)

        if not (is_outermost and callable(closure)):
            return None
        closure = partial(self._run_closure, self.sessions_of(optimizer), closure)
        if "closure" in options:
            return arguments, options | {"closure": closure}
        return (optimizer, closure, *arguments[2:]), options

    def _begin_step(self, optimizer: Optimizer, counters: list[StepCounter]) -> None:
        handlers.hold(self)
        for counter in counters:
            counter.begin_step(optimizer)
        for counter in counters:  # only now, since one model's late round may wait for another's
            counter.take_writes(optimizer)

    def _run_closure(
        self,
        sessions: list[DDPSession],
        closure: Callable[..., Any],
        *arguments: Any,
        **options: Any,
    ) -> Any:
        """Run a step's `closure`, whose writes and collectives are not the optimizer's."""
        for session in sessions:
            if rounds := session.exchange.active_rounds:
                closure = partial(rounds.writes.run_closure, closure)

        stepping = self.optimizers.stepping
        self.leave_step()
        self.optimizers.open_closures += 1
        try:
            result = closure(*arguments, **options)
        finally:
            self.optimizers.open_closures -= 1

        handlers.hold(self)
        self.optimizers.stepping = stepping
        for session in sessions:
            session.skipped.note_all_counted()  # a closure's passes all belong to this step
            session.passes.on_step()
        return result

    def leave_step(self) -> None:
        """Note that the script's own code runs, as after a step that raised."""
        self.optimizers.stepping = []
        handlers.release(self)

    def after_step(self, optimizer: Optimizer, *arguments: object) -> None:
        """The hook after every `step`."""
        stepping = self.optimizers.stepping
        if not (stepping and stepping[-1] is optimizer):
            return
        stepping.pop()
        counters = self._counters_of(optimizer)
        for counter in counters:
            counter.checks.after_step(optimizer)
        self._end_step(optimizer, counters)

    def skip_step(self, optimizer: Optimizer) -> None:
        """Count a step that a GradScaler skipped, if the other workers may have taken it."""
        counters = self._counters_of(optimizer)
        if any(counter.session.exchange.active_rounds for counter in counters):
            self._begin_step(optimizer, counters)
            self._end_step(optimizer, counters)

    def _end_step(self, optimizer: Optimizer, counters: list[StepCounter]) -> None:
        for counter in counters:
            session = counter.session
            session.step.stepped_ids |= parameter_ids(optimizer) & session.flat.layer_by_id.keys()
        if not self.optimizers.stepping:
            for counter in counters:
                counter.end_step()
            handlers.release(self)
