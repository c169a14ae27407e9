"""Carry the sessions' training state in the state dicts of the script's own optimizers."""

from collections.abc import Callable, Iterator
from typing import Any

from torch.optim import Optimizer

from mpiddl.system.launcher import rank
from mpiddl_extras.launch.forms import stored_form
from mpiddl_extras.launch.messages import notify
from mpiddl_extras.launch.session import LOAD, DDPSession, DeferredLoad
from mpiddl_extras.pytorch.saving.migrate import upgrade_choice
from mpiddl_extras.pytorch.saving.state_dicts import STATE_KEY

ENTRY_KEY = "mpiddl_state"  # in a parameter group; see distributed_checkpoint.py
CHOICE_KEY = "auto"  # in a session's state


def _session_keys(state_dict: dict[str, Any]) -> list[str]:
    return [key for key in state_dict if key.startswith(STATE_KEY)]


def _required_move(session: DDPSession, state: dict[str, Any]) -> tuple[str, str | None] | None:
    """Return the name and the form in which `state` continues, unless `session` has them."""
    workers = session.workers.size
    choice = state.get(CHOICE_KEY)
    if choice and session.auto and choice["workers"] == workers:
        if choice["rung"] != session.auto.rung:
            return choice["rung"], stored_form(choice["rung"], state, workers)

    exchange = session.exchange
    form = stored_form(exchange.name, state, workers)
    if exchange.has_forms and form not in (None, exchange.form):
        return exchange.name, form
    return None


def load_into(session: DDPSession, optimizer: Optimizer, state_dict: dict[str, Any]) -> None:
    """Load a training state, with the choice of `auto` if it was made for as many workers.

    Loading is not collective, so a state of another rung or form waits for the next pass.
    """
    saved = (state_dict[STATE_KEY] or {}).get(CHOICE_KEY)
    session.deferred_load = None
    if state_dict[STATE_KEY]:  # it has the count of steps
        session.skipped.note_all_counted()

    if _required_move(session, state_dict[STATE_KEY] or {}):
        session.deferred_load = DeferredLoad(optimizer, state_dict)
        return

    if saved and session.auto:
        choice = upgrade_choice(saved)
        if choice["workers"] == session.auto.workers:
            session.auto.load_state_dict(choice)
        else:
            session.auto.keep_step_down(choice)

    session.exchange.state_dicts.load_from(optimizer, state_dict)


def apply_deferred_load(session: DDPSession) -> None:
    """Move to the rung of a state dict that waits for it, if any; then it is collective."""
    if session.deferred_load:
        optimizer, state_dict = session.deferred_load
        session.meet(LOAD)
        if move := _required_move(session, state_dict[STATE_KEY]):
            session.move_to(*move)
            _report_stored_form(session)
        load_into(session, optimizer, state_dict)


def _report_stored_form(session: DDPSession) -> None:
    """Say so if a state dict keeps `session` from the form that suits its hosts."""
    exchange = session.exchange
    if exchange.has_forms and exchange.form != exchange.form_for_hosts():
        notify(
            f"the run continues with {exchange.algorithm.text}, as the state dict says. For the "
            f'form that suits these hosts, pass --variant "{exchange.form_for_hosts()}"',
            session.workers,
        )


class StateDictHooks:
    """The hooks of one `optimizer`; `sessions_of(optimizer)` lists the sessions that it trains."""

    def __init__(
        self, optimizer: Optimizer, sessions_of: Callable[[Optimizer], list[DDPSession]]
    ) -> None:
        self.sessions_of = sessions_of
        self.pending: dict[str, Any] = {}  # what was loaded before the model was wrapped
        optimizer.register_state_dict_post_hook(self.add_to)
        optimizer.register_load_state_dict_pre_hook(self.load_from)

    def _sessions_by_key(self, optimizer: Optimizer) -> Iterator[tuple[str, DDPSession]]:
        for index, session in enumerate(self.sessions_of(optimizer)):
            yield f"{STATE_KEY}{index or ''}", session

    def add_to(self, optimizer: Optimizer, state_dict: dict[str, Any]) -> None:
        """Add each session's state under a key of its own."""
        state_dict.update((key, self.pending[key]) for key in _session_keys(self.pending))
        for key, session in self._sessions_by_key(optimizer):
            if session.deferred_load:
                state_dict[key] = session.deferred_load.state_dict[STATE_KEY]
                continue
            session.exchange.state_dicts.add_to(optimizer, part := dict(state_dict))
            state_dict[key] = part.get(STATE_KEY)
            if state_dict[key] and session.auto:
                state_dict[key][CHOICE_KEY] = session.auto.state_dict()
            if state_dict[key] and session.exchange.rounds:
                session.common.add_own_weights(state_dict[key])

    def entries(self, optimizer: Optimizer, state: dict[str, Any]) -> dict[str, Any]:
        """Return the entries for a parameter group; `state` is the optimizer's, by name."""
        shared: dict[str, Any] = {}
        self.add_to(optimizer, shared)
        own = dict(shared)
        if any(session.exchange.rounds for session in self.sessions_of(optimizer)):
            own["state"] = dict(state)
        return {ENTRY_KEY: (shared,), f"{ENTRY_KEY}_{rank()}": (own,)}  # a tuple is stored whole

    def _unpack_entries(self, state_dict: dict[str, Any]) -> None:
        first, *others = state_dict.get("param_groups") or [{}]
        if ENTRY_KEY in first:
            (own,) = first.get(f"{ENTRY_KEY}_{rank()}", [{}])
            loaded = own or first[ENTRY_KEY][0]
            own_state = loaded.get("state", {})
            state = {
                name: own_state.get(name, value) for name, value in state_dict["state"].items()
            }
            first = {key: value for key, value in first.items() if not key.startswith(ENTRY_KEY)}
            state_dict.update(loaded, state=state, param_groups=[first, *others])

    def load_from(self, optimizer: Optimizer, state_dict: dict[str, Any]) -> None:
        """Hand the state to the sessions, or keep it until they exist."""
        self._unpack_entries(state_dict)
        self.pending = {key: state_dict.pop(key) for key in _session_keys(state_dict)}
        if self.pending or state_dict.get("state"):
            self.pending |= {"state": bool(state_dict.get("state"))}
            self.pending |= {"param_groups": state_dict.get("param_groups")}
        for session in self.sessions_of(optimizer):
            self.deliver(optimizer, session)

    def deliver(self, optimizer: Optimizer, session: DDPSession) -> None:
        """Give `session` its part of what was loaded, if it trains `optimizer`'s parameters."""
        for key, other in self._sessions_by_key(optimizer) if self.pending else ():
            if other is session:
                saved = self.pending.pop(key, None)
                load_into(session, optimizer, self.pending | {STATE_KEY: saved})
        if self.sessions_of(optimizer)[-1:] == [session] and not _session_keys(self.pending):
            self.pending = {}
