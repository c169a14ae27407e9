"""Make PyTorch's `state_dict` and `load_state_dict` cover the training state, through hooks.

Neither call communicates, since scripts often make them on one rank. What is loaded into the
optimizer takes effect in the next `backward`, `step` or `save`, where all workers stop as for a
checkpoint. The order in which it and the model are loaded therefore does not matter. Weights that
are loaded without it are a write; see rounds.py.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

from torch import Tensor, nn
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

from mpiddl.errors import ConfigurationError
from mpiddl_extras.pytorch.internals import LoadPreHook
from mpiddl_extras.pytorch.saving.training_state import TrainingState

STATE_KEY = "mpiddl"  # in the optimizer's state dict
STEPS_KEY = "mpiddl_steps"  # in its first parameter group, which a plain optimizer keeps on loading


class StatefulSession(Protocol):
    """What the hooks need of a session."""

    steps: int
    is_worker: bool

    def export_training_state(self) -> dict[str, Any]:
        """Return this rank's training state, as far as it can be read now."""

    def apply_pending_load(self, call: str) -> None:
        """In the public method `call`, let a loaded state take effect; collective."""

    def set_steps(self, steps: int) -> None:
        """Continue with the count of `steps` of a loaded state."""


class OptimizerStateHooks:
    """The hooks of `session`."""

    def __init__(self, session: StatefulSession, state: TrainingState) -> None:
        self.session = session
        self.state = state
        self._is_suspended = False
        self.handles: list[RemovableHandle | LoadPreHook] = []

    def attach(self, optimizer: Optimizer) -> None:
        """Extend the state dicts of `optimizer` until `detach`."""
        self.handles.append(optimizer.register_state_dict_post_hook(self.add_to))
        self.handles.append(optimizer.register_load_state_dict_pre_hook(self.load_from))

    def watch_loads(self, model: nn.Module) -> None:
        """Notice when trained parameters of `model` are loaded, until `detach`."""
        self.call_before_loads(model, self.state.flat.parameters, self._before_loading)

    def call_before_loads(
        self,
        model: nn.Module,
        parameters: Iterable[Tensor],
        hook: Callable[[dict[Tensor, object], bool], None],
    ) -> None:
        """Give each module of `model` with any of `parameters` a `LoadPreHook`, until `detach`."""
        watched = set(map(id, parameters))
        for module in model.modules():
            if not watched.isdisjoint(map(id, module.parameters(recurse=False))):
                self.handles.append(LoadPreHook(module, hook))

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Let the session itself take or load the plain state dict of its optimizer."""
        self._is_suspended = True
        try:
            yield
        finally:
            self._is_suspended = False

    def detach(self) -> None:
        """Remove all hooks."""
        while self.handles:
            self.handles.pop().remove()

    def add_to(self, optimizer: Optimizer, state_dict: dict[str, Any]) -> None:
        """Add this rank's training state to `state_dict`."""
        session = self.session
        state = self.state
        if self._is_suspended or not session.is_worker:
            return
        state_dict[STATE_KEY] = session.export_training_state()
        # torch.distributed.checkpoint requires a stored dict to have all keys of one after a step
        if session.steps > 1 and not state.stateless and "param_groups" in state_dict:
            state_dict["param_groups"][0][STEPS_KEY] = session.steps

    def load_from(self, optimizer: Optimizer, state_dict: dict[str, Any]) -> None:
        """Remove the training state from `state_dict`, a shallow copy, and load it."""
        session = self.session
        saved = state_dict.pop(STATE_KEY, None)
        first, *others = state_dict.get("param_groups") or [{}]
        if STEPS_KEY in first:
            state_dict["param_groups"] = [first := dict(first), *others]
            steps = first.pop(STEPS_KEY)
            saved = saved or {"steps": steps}
        if session.is_worker and not self._is_suspended:
            self.state.load(optimizer, saved, session.steps, _may_hold_state(state_dict))
            if saved:
                session.set_steps(saved["steps"])

    def _before_loading(self, values: dict[Tensor, object], assign: bool) -> None:
        if assign:
            raise ConfigurationError(
                "load_state_dict(assign=True) would replace the parameters that a "
                "DistributedOptimizer trains: omit assign, or load before constructing it"
            )
        if self.session.is_worker and not self._is_suspended:
            layers = self.state.flat.layer_by_id
            for parameter, value in values.items():
                if id(parameter) in layers and isinstance(value, Tensor):
                    self.state.loads.expect_value(layers[id(parameter)], value)

    def apply_loads(self, call: str) -> None:
        """In the public method `call`, let any loads take effect; then it is collective."""
        session = self.session
        if self.state.pending_load:
            session.apply_pending_load(call)
            if self.state.steps_behind:
                session.set_steps(session.steps + self.state.steps_behind)
        self.state.drop_outdated_gradients()


def _may_hold_state(state_dict: dict[str, Any]) -> bool:
    """Return whether an optimizer's `state_dict` holds state, or has a layout of its own."""
    state = state_dict.get("state", True)
    if not isinstance(state, dict):
        return bool(state)

    # State dicts stored with PyTorch 2.3 have buffers of None for SGD without momentum.
    for entry in state.values():
        if not isinstance(entry, dict) or any(value is not None for value in entry.values()):
            return True
    return False
