"""Count the steps of one model, and keep the workers' counts equal.

A step ends when all the model's optimizers have stepped, or when one of them steps again. Where
updates are sent, a step that the script skips must count too, or its worker would end the round
later than the others. Such a step is counted *late*, when the script has already gone on:

    `count_skipped`   this worker sees that a gradient was discarded (skipped_steps.py)
    `catch_up`        another worker waits for it in a round (waits.py)
    `align`           all workers are in one collective, and compare their counts

A step is not counted if its learning rates and gradients are all zero and no backward pass came
before it. `torch.distributed.checkpoint` takes such a step to create the optimizer's state.
"""

from dataclasses import dataclass, field
from functools import partial
from weakref import WeakKeyDictionary

from torch.amp import GradScaler
from torch.optim import Optimizer

from mpiddl_extras.launch import auto
from mpiddl_extras.launch.messages import notify
from mpiddl_extras.launch.optimizers import OptimizerChecks
from mpiddl_extras.launch.session import CHOICE, DDPSession
from mpiddl_extras.launch.state_dicts import StateDictHooks, apply_deferred_load
from mpiddl_extras.launch.waits import Position
from mpiddl_extras.pytorch import handlers
from mpiddl_extras.pytorch.local_steps.rounds import Rounds
from mpiddl_extras.pytorch.local_steps.shared_updates import needs_averaged_gradients
from mpiddl_extras.pytorch.ownership import parameter_ids
from mpiddl_extras.pytorch.rates import total_rate


@dataclass
class ScriptOptimizers:
    """All optimizers of the script, and what they are doing."""

    hooks: WeakKeyDictionary[Optimizer, StateDictHooks] = field(default_factory=WeakKeyDictionary)
    scalers: WeakKeyDictionary[Optimizer, GradScaler] = field(default_factory=WeakKeyDictionary)
    stepping: list[Optimizer] = field(default_factory=list)  # inside `step`, but not its closure
    open_closures: int = 0

    def of(self, session: DDPSession) -> list[Optimizer]:
        """Return those that have parameters of `session`, oldest first."""
        ids = session.flat.layer_by_id
        return [optimizer for optimizer in self.hooks if parameter_ids(optimizer) & ids.keys()]


class StepCounter:
    """Counts the steps of `session`, which some of the `optimizers` train."""

    def __init__(self, session: DDPSession, optimizers: ScriptOptimizers) -> None:
        self.session = session
        self.optimizers = optimizers
        self.checks = OptimizerChecks(session)
        self.traffic: list[int] = []  # the entries of each call that an optimizer makes in a step
        session.waits.catch_up[session.owner] = self.catch_up

    def begin_step(self, optimizer: Optimizer) -> None:
        """Before `optimizer` steps, apply the loads and count the steps that are still open."""
        session = self.session
        apply_deferred_load(session)
        session.resume_training()
        if session.step.stepped_ids & parameter_ids(optimizer):  # another optimizer took no part
            self._count(is_late=True)
        session.passes.on_step()
        self.count_skipped()
        if not session.step.stepped_ids:
            session.step.logged_rate = optimizer.param_groups[0].get("lr")
            if session.exchange.rounds and session.core.ends_round:
                session.step.total_rate = total_rate(optimizer)

    def take_writes(self, optimizer: Optimizer) -> None:
        """Take what the script has written; what changes from now on is an update."""
        if rounds := self.session.exchange.active_rounds:
            rounds.writes.before_step(optimizer, partial(self._sample_update, optimizer, rounds))

    def _sample_update(self, optimizer: Optimizer, rounds: Rounds) -> None:
        rounds.update_check.sample(optimizer, len(self.traffic), sum(self.traffic))

    def end_step(self) -> None:
        """After an optimizer has stepped, count the step unless another has yet to."""
        session = self.session
        if session.exchange.active_rounds:  # not in a variable, which would outlive a move
            session.exchange.active_rounds.writes.after_step()
        self.traffic.clear()
        waiting = session.flat.layer_by_id.keys() - session.step.stepped_ids
        if not (waiting and any(waiting & parameter_ids(other) for other in self.optimizers.hooks)):
            self._count(is_late=False)

    def count_skipped(self) -> None:
        """Count the steps that the script is known to have skipped."""
        session = self.session
        while session.skipped.uncounted and not self.optimizers.open_closures:
            session.skipped.uncounted -= 1
            if session.keeps_in_step:
                if session.step.stepped_ids:  # the step before the skipped one is still open
                    self._count(is_late=True)
                self._count(is_late=True)

    def catch_up(self, other: Position) -> bool:
        """Count the steps by which `other` is ahead, if they were skipped here; return whether."""
        session = self.session
        if session.is_exchanging or self.optimizers.stepping or not session.keeps_in_step:
            return False

        own = session.position
        core = session.core
        behind = other.steps - own.steps
        left_in_round = core.sync.steps(core.clock) - core.local_step
        ends_last_round = session.is_closing and core.local_step and behind == left_in_round
        if behind <= 0 or (own.passes < other.passes and not ends_last_round):
            return False

        if own.passes <= other.passes:
            session.skipped.note_all_counted()
        while session.exchange.steps < other.steps:
            session.skipped.note_counted()
            self._count(is_late=True)
        return True

    def align(self) -> bool:
        """Let workers that skipped steps catch up; return whether all are level. Collective."""
        session = self.session
        furthest = max(session.workers.allgather(session.position))
        passes = session.position.passes
        if furthest.passes == passes or session.is_closing:  # all have ended within a round
            self.catch_up(Position(furthest.steps, passes))
        levels = session.workers.allgather((session.exchange.steps, bool(session.step.stepped_ids)))
        return len(set(levels)) == 1

    def _count(self, is_late: bool) -> None:
        """End the step, and let the checks and `auto` act on it."""
        session = self.session
        with handlers.held():
            session.end_step(is_late)
            if session.exchange.active_rounds and not session.core.local_step:
                optimizers = self.optimizers.of(session)
                if objection := self.checks.after_round(optimizers):
                    self._fall_back(optimizers, objection)

            if session.new_steps == 1:
                self._inspect_optimizers()
            self._check_script()
            self._step_down_if_harmful()

            if session.auto and session.auto.after_step(ends_round=not session.core.local_step):
                session.meet(CHOICE)
                name = session.auto.choose(session.workload())
                if name != session.auto.rung:
                    session.move_to(name)

    def _check_script(self) -> None:
        """Warn of a schedule or clipping that does not act as it should."""
        check = self.session.exchange.script_check
        if check.is_watching:
            optimizers = self.optimizers.of(self.session)
            groups = [group for optimizer in optimizers for group in optimizer.param_groups]
            if warning := check.after_step(groups):
                notify(f"warning: {warning}", self.session.workers)

    def _step_down_if_harmful(self) -> None:
        """Move a session of `auto` off a compressor that does not suit the script; collective."""
        session = self.session
        finding = session.exchange.guard and session.exchange.guard.finding
        if finding and session.auto and session.auto.rung != auto.FALLBACK:
            session.meet(CHOICE)
            session.auto.step_down(finding, session.workers)
            session.move_to(auto.FALLBACK)

    def _inspect_optimizers(self) -> None:
        """After the first step, tell `auto` the kind of optimizer, and give advice on it."""
        session = self.session
        optimizers = self.optimizers.of(session)
        # the ladder's table knows no interplay of models, as in a GAN
        if session.skipped.is_only_model and not session.exchanged_nothing():
            trained = [session.flat.parameters[layer] for layer in session.passes.trained_layers]
            session.optimizer_kind = auto.optimizer_kind(optimizers, trained)
        if advice := self.checks.advice(optimizers):
            notify(advice, session.workers)

    def _fall_back(self, optimizers: list[Optimizer], cause: str) -> None:
        """Move a session of `auto` off local steps, which `cause` rules out; collective."""
        session = self.session
        assert session.auto
        assert session.exchange.rounds
        if session.exchange.rounds.warnings.rates_differ:
            raise needs_averaged_gradients(cause)  # the schedulers could not be made equal again

        sharded = session.exchange.rounds.update_check.shared_layers
        task = session.exchange.training_state.equalize(optimizers, sharded)
        session.exchange.run(task, "the mean of the workers' models")
        session.exchange.training_state.loads.expect(range(len(session.flat.parameters)))

        session.move_to(auto.FALLBACK)
        session.auto.is_final = True

        scalers = list(filter(None, map(self.optimizers.scalers.get, optimizers)))
        states = session.workers.bcast([scaler.state_dict() for scaler in scalers])
        for scaler, state in zip(scalers, states, strict=False):
            scaler.load_state_dict(state)

        message = f"auto moves to {auto.FALLBACK}, since {cause} needs averaged gradients"
        notify(message, session.workers)
