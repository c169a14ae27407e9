"""Warnings of loops that run, but probably do not train what their author meant.

Where a correct loop looks the same, the advice says how it avoids the warning. Each comes once for
a model, however many optimizers it has in turn. Rank 0 speaks for all ranks where they see the
same.
"""

import warnings

import numpy as np
from torch import nn
from torch.utils.weak import WeakIdKeyDictionary

from mpiddl.errors import ConfigurationError
from mpiddl.runtime.replicas import checksum
from mpiddl_extras.pytorch.rule_optimizer.frozen import FrozenParameters
from mpiddl_extras.rules.runtime.lost_updates import LOST_UPDATE
from mpiddl_extras.rules.runtime.session import RuleSession

STILL_ROUNDS = 8  # for which a rule may leave its model alone, as while a queue of gradients fills

OVERWRITTEN = (
    "this new RuleOptimizer has overwritten {name} of rank {rank} with that of rank 0: keep a "
    "client's own layers outside the module that you pass, or else load or seed it alike on all "
    "ranks"
)
OTHER_FROZEN = (
    "the frozen parameter {name} differs from when the state dict was saved, which leaves it out: "
    "also save model.state_dict() on each rank, and load it after the optimizer's"
)
EARLY_START = (
    "a forward pass without backward() has started a round, so {effect}: run that pass under `with "
    "torch.no_grad()`, or if it trains, read between_rounds and set lr before it"
)
ZERO_RATE = (
    "this round began at lr=0 and keeps that rate for all its steps, although the scheduler's has "
    "risen: start the warm-up above 0"
)
UNUSED_COMPRESSOR = (
    "{rule} has not used compressor={compressor!r} in its {rounds} rounds. That is only for calls "
    "of worker.compress that name none"
)
NEVER_MOVES = "the model has not moved from its start: {cause}"

_warned = WeakIdKeyDictionary()  # the templates, by model


class LoopWarnings:
    """Follows the calls of one optimizer of `model`."""

    def __init__(self, model: nn.Module, session: RuleSession) -> None:
        self._session = session
        self._rank = session.comm.rank
        self._warned: set[str] = _warned.setdefault(model, set())
        self._start: int | None = None  # a checksum of the model in its first round

        self.frozen = FrozenParameters(model)
        self._saved_frozen: list[int] = []  # the checksums that the script has yet to restore
        self._stamps_at_load: dict[str, tuple[int, ...]] = {}
        self._zero_rate_round: int | None = None  # the last
        self._first_round = 0  # that of a loaded state dict

    @property
    def had_zero_rate(self) -> bool:
        """Whether a round has just run at lr=0. A division by that may show only in the next."""
        last = self._zero_rate_round
        return last is not None and self._session.rounds <= last + 2

    def after_construction(self, overwritten: list[str]) -> None:
        """Check the tensors that rank 0's have `overwritten` here; collective."""
        by_rank = self._session.comm.allgather(overwritten[:1])
        if self._rank != 0:
            return
        for rank, names in enumerate(by_rank):
            if names:
                self._warn(OVERWRITTEN, name=names[0], rank=rank)

    def after_load(self, frozen_checksums: list[int]) -> None:
        """Note a loaded state dict. The script may still load the frozen parameters."""
        self._first_round = self._session.rounds
        self._saved_frozen = frozen_checksums
        if not self._unrestored_parameter():
            self._saved_frozen = []
        self._stamps_at_load = dict(self.frozen.stamps)

    def started_early(self, effect: str) -> None:
        """Warn that the loop has met an `effect` of a round with nothing but forward passes."""
        self._warn(EARLY_START, effect=effect)

    def after_round_start(self) -> None:
        """Note the model from which training starts."""
        self.check_frozen()
        if self._start is None:
            self._start = self._model_checksum()

    def before_update(self, lr: float) -> None:
        """Note a step whose gradient the rule is about to get; the scheduler is at `lr`."""
        if self._session.worker.lr == 0:
            self._zero_rate_round = self._session.rounds
            if lr > 0:
                self._warn(ZERO_RATE)

    def check_updates(self) -> None:
        """Raise ConfigurationError if the model stands still behind a line meant to update it.

        This is collective, and follows the exchange that ends a round.
        """
        if self._rounds != STILL_ROUNDS:
            return
        worker = self._session.worker
        own = self.may_have_moved(), worker.state.x.left_at
        moved, lines = zip(*worker.processes.allgather([own]), strict=True)
        if not any(moved) and (line := next(filter(None, lines), None)):
            raise ConfigurationError(NEVER_MOVES.format(cause=LOST_UPDATE.format(*line)))

    def require_frozen(self) -> None:
        """Refuse to train with other frozen parameters than were saved, unless they were set."""
        name = self._unrestored_parameter()
        if name and self.frozen.stamps[name] == self._stamps_at_load.get(name):
            cause = OTHER_FROZEN.format(name=name)
            self._session.fail(ConfigurationError(f"on rank {self._rank}, {cause}"))

    def check_frozen(self) -> None:
        """Warn if the model is about to be used without the frozen parameters of its save."""
        if name := self._unrestored_parameter():
            self._warn(OTHER_FROZEN, name=name)
        self._saved_frozen = []

    def unused_compressor(self) -> None:
        """Warn of a given compressor that the run has not used. A longer one might."""
        rule = self._session.worker.rule
        values = {"rule": rule.name, "compressor": rule.default_compressor, "rounds": self._rounds}
        if self._rank == 0:
            self._warn(UNUSED_COMPRESSOR, **values)

    def after_close(self, any_has_moved: bool) -> None:
        """Warn of what only the end of a run shows."""
        self.check_frozen()
        if self._rounds <= 0 or any_has_moved:
            return
        if line := self._session.worker.state.x.left_at:
            self._warn(NEVER_MOVES, cause=LOST_UPDATE.format(*line))
        elif self._rounds >= STILL_ROUNDS:
            self._warn(NEVER_MOVES, cause="assign the result to state.x, or train for longer")

    def may_have_moved(self) -> bool:
        """Return whether this worker's model has changed, or a rate of 0 has held it."""
        return self.had_zero_rate or self._model_checksum() != self._start

    @property
    def _rounds(self) -> int:
        return self._session.rounds - self._first_round

    def _model_checksum(self) -> int:
        return checksum(np.asarray(self._session.worker.state.x))

    def _unrestored_parameter(self) -> str | None:
        if not self._saved_frozen:
            return None
        # They are matched by position, since torch.compile changes their names.
        pairs = zip(self.frozen.checksums().items(), self._saved_frozen, strict=False)
        return next((name for (name, found), saved in pairs if found != saved), None)

    def _warn(self, template: str, **values: object) -> None:
        if template not in self._warned:
            self._warned.add(template)
            warnings.warn(template.format(**values), stacklevel=1)
