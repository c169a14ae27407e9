"""Find the optimizers that would defeat the exchange of updates, by what they do.

    it sends weights or updates in `step`       each tensor learns from one worker   refused
    its state has a copy equal to the weights   the copy undoes each exchange        set to them
    its state has a copy ahead of the weights   likewise                             averaged
    it trains copies instead of the weights     likewise                             refused

Averaging a copy is right only if a round averages the weights; other variants refuse it.
`auto` moves to a rung that averages gradients instead of refusing. In mpiddl_extras/pytorch,
shared_updates.py finds the first kind, and weight_copies.py the copies.
"""

from typing import NoReturn
from weakref import WeakKeyDictionary

from torch.optim import Optimizer

from mpiddl_extras.ladder.stalls import stall_warning
from mpiddl_extras.launch.messages import refuse
from mpiddl_extras.launch.session import DDPSession
from mpiddl_extras.pytorch.local_steps.weight_copies import (
    CHECKED_STEPS,
    WeightCopies,
    update_copies,
    watch_copies,
)
from mpiddl_extras.pytorch.ownership import states_like
from mpiddl_extras.pytorch.rates import rate_notice
from mpiddl_extras.pytorch.tensors import on_stream


def refuse_own_weights(optimizer: Optimizer, key: str) -> NoReturn:
    """Raise ConfigurationError for a copy ahead of the weights that cannot be averaged."""
    refuse(
        f"{type(optimizer).__name__}, which keeps its own weights in state[{key!r}], with this "
        "variant",
        'use --variant "local:8 / allreduce:auto" or "bsp / allreduce:auto", without --outer',
    )


class OptimizerChecks:
    """Checks the optimizers of `session`. Only under `auto` is a finding no error."""

    def __init__(self, session: DDPSession) -> None:
        self.session = session
        self.unmanaged_steps = 0  # of other parameters, at the last search for trained copies
        self._copy_keys: set[str] = set()  # of the states that are averaged
        self._copies: WeakKeyDictionary[Optimizer, list[WeightCopies]] = WeakKeyDictionary()

    def _watchers(self, optimizer: Optimizer) -> list[WeightCopies]:
        session = self.session
        if not session.exchange.rounds or session.workers.size == 1:
            return []
        if optimizer not in self._copies:
            self._copies[optimizer] = watch_copies(optimizer, set(session.flat.layer_by_id))
        return self._copies[optimizer]

    def advice(self, optimizers: list[Optimizer]) -> str:
        """Return the one most important remark on how `optimizers` suit the variant, or ""."""
        algorithm = self.session.exchange.algorithm
        groups = [group for optimizer in optimizers for group in optimizer.param_groups]
        if warning := self.session.exchange.script_check.at_start(groups):
            return f"warning: {warning}"
        if algorithm.averages_models:
            return rate_notice(optimizers, self.session.workers.size)

        if algorithm.recipe and algorithm.has_outer and algorithm.variant.sync.period == 1:
            return ""  # its outer momentum is the only one, as in ordinary training
        is_adam = any("betas" in optimizer.defaults for optimizer in optimizers)
        return stall_warning(algorithm.variant, is_adam)

    def before_step(self, optimizer: Optimizer) -> None:
        """Sample the state of `optimizer`."""
        for watcher in self._watchers(optimizer):
            watcher.before_step(optimizer)

    def after_step(self, optimizer: Optimizer) -> None:
        """Object to a copy ahead of the weights that cannot be averaged."""
        rounds = self.session.exchange.rounds
        for watcher in self._watchers(optimizer):
            watcher.after_step(optimizer)
            keys = watcher.leading_keys - self._copy_keys
            if rounds and keys and not self._can_average_copies():
                if not self.session.auto:
                    refuse_own_weights(optimizer, min(keys))
                rounds.alarm = True

    def _can_average_copies(self) -> bool:
        """Return whether a round plainly averages the weights, and copies are still sought."""
        algorithm = self.session.exchange.algorithm
        is_early = self.session.new_steps <= CHECKED_STEPS + algorithm.variant.sync.period
        return algorithm.blocking_allreduce and algorithm.averages_exactly and is_early

    def after_round(self, optimizers: list[Optimizer]) -> str:
        """Make the copies of the weights in `optimizers` follow an exchange; collective.

        Return the optimizer for which `auto` must leave local steps, or "".
        """
        rounds = self.session.exchange.rounds
        assert rounds

        leading_keys: set[str] = set()
        for optimizer in optimizers:
            for watcher in self._copies.get(optimizer, ()):
                update_copies(optimizer, watcher.equal_keys - self._copy_keys)
                leading_keys |= watcher.leading_keys

        if self._can_average_copies():
            self._copy_keys.update(*self.session.workers.allgather(leading_keys))
        for key in sorted(self._copy_keys):
            with on_stream(self.session.flat.device):
                self._average(optimizers, key)

        if rounds.alarm:
            return "an optimizer that keeps its own weights"
        return rounds.update_check.finding

    def _average(self, optimizers: list[Optimizer], key: str) -> None:
        exchange = self.session.exchange
        flat = exchange.flat
        vector = flat.zeros()
        copies = []
        for parameter, view in zip(flat.parameters, flat.views(vector), strict=True):
            states = (states_like(parameter, optimizer) for optimizer in optimizers)
            own = [state[key].data for state in states if key in state]
            view.copy_(own[0] if own else parameter.data)  # which may never have stepped
            copies += [(copy, view) for copy in own]
        exchange.sum_over_workers(vector, "the average of the optimizer's weights")
        for copy, view in copies:
            copy.copy_(view / exchange.workers)
