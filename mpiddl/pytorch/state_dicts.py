"""Make PyTorch's `state_dict` and `load_state_dict` cover the training state, through hooks.

Neither call communicates, since scripts often make them on one rank. What is loaded, into the
optimizer or the model, takes effect in the next `backward`, `step` or `save`, where all workers
stop as for a checkpoint. The order of the two loads therefore does not matter.
"""

from typing import Any

from mpiddl.errors import ConfigurationError
from mpiddl.pytorch.internals import LoadPreHook
from mpiddl.pytorch.training_state import TrainingState
from mpiddl.runtime.coordinator import LOAD_STATE_DICT
from mpiddl.runtime.session import Session

STATE_KEY = "mpiddl"  # in the optimizer's state dict
STEPS_KEY = "mpiddl_steps"  # in its first parameter group, which a plain optimizer keeps on loading


class OptimizerStateHooks:
    """The hooks of `session`. They are `suspended` during its calls, such as `save`."""

    def __init__(self, session: Session, state: TrainingState) -> None:
        self.session, self.state, self.suspended = session, state, False
        self.handles: list[Any] = []
        session._coordinator.tasks_by_action[LOAD_STATE_DICT] = state.apply_loads

    def attach(self, optimizer: Any) -> None:
        """Extend the state dicts of `optimizer` until `detach`."""
        self.handles.append(optimizer.register_state_dict_post_hook(self.add_to))
        self.handles.append(optimizer.register_load_state_dict_pre_hook(self.load_from))

    def watch_loads(self, model: Any) -> None:
        """Notice when trained parameters of `model` are loaded, until `detach`."""
        trained = {id(parameter) for parameter in self.state.flat.parameters}
        for module in model.modules():
            if not trained.isdisjoint(map(id, module.parameters(recurse=False))):
                self.handles.append(LoadPreHook(module, self._before_loading))

    def detach(self) -> None:
        """Remove all hooks."""
        while self.handles:
            self.handles.pop().remove()

    def add_to(self, optimizer: Any, state_dict: dict[str, Any]) -> None:
        """Add this rank's training state to `state_dict`."""
        session, state = self.session, self.state
        if self.suspended or session._abandoned or not session.is_worker:
            return
        if session._closed:
            state_dict[STATE_KEY] = state.to_state_dict(session.steps, closed=True)
        else:
            with session._public_call("state_dict"):
                session._driver.wait(state.drain(), "state_dict()")
                state_dict[STATE_KEY] = session._driver.call(state.to_state_dict, session.steps)
        # torch.distributed.checkpoint requires a stored dict to have all keys of one after a step
        if session.steps > 1 and not state.stateless and "param_groups" in state_dict:
            state_dict["param_groups"][0][STEPS_KEY] = session.steps

    def load_from(self, optimizer: Any, state_dict: dict[str, Any]) -> None:
        """Remove the training state from `state_dict`, a shallow copy, and load it."""
        session, saved = self.session, state_dict.pop(STATE_KEY, None)
        first, *others = state_dict.get("param_groups") or [{}]
        if STEPS_KEY in first:
            state_dict["param_groups"] = [first := dict(first), *others]
            steps = first.pop(STEPS_KEY)
            saved = saved or {"steps": steps}
        if session.is_worker and not self.suspended:
            self.state.load(saved, session.steps, bool(state_dict.get("state", True)))
            if saved:
                session.steps = saved["steps"]
                session._autosave_step = session._coordinator.position = session.steps
                session._begin_step()

    def _before_loading(self, module: Any, assign: bool) -> None:
        if assign:
            raise ConfigurationError(
                "load_state_dict(assign=True) would replace the parameters that a "
                "DistributedOptimizer trains: omit assign, or load before constructing it"
            )
        if self.session.is_worker and not self.suspended:
            self.state.before_loading(module)

    def apply_loads(self, call: str) -> None:
        """In the public method `call`, let any loads take effect; then it is collective."""
        session = self.session
        if self.state.has_pending_load():
            with session._public_call(call):
                session._driver.wait(session._coordinator.load_state_dict(), "load_state_dict()")
