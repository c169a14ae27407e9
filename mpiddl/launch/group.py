"""The process group of a launched script, whose collectives also concern its DDP objects."""

import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any, ClassVar

import torch

from mpiddl.launch.common_model import call_site
from mpiddl.launch.ddp import SessionManager
from mpiddl.launch.optimizers import could_be_weights, refuse_with_updates
from mpiddl.launch.session import DDPSession
from mpiddl.pytorch import process_group
from mpiddl.pytorch.group_arguments import Options

NEEDED, UNSAFE = "+", "!"  # the end of a worker's note on showing the common model


class ScriptGroup(process_group.ProcessGroup):
    """A process group whose collectives serve, time and check the sessions of `manager`."""

    manager: ClassVar[SessionManager]

    def _sessions(self) -> list[DDPSession]:
        """Return the sessions whose workers are the ranks of this group."""
        sessions = self.manager.sessions.items()
        return [session for reducer, session in sessions if reducer.group.ranks == self.ranks]

    def run(self, method: Callable[..., Any], tensors: list[Any], options: Options) -> Any:
        """Run a collective, and then show the common model if the script may need it."""
        if not process_group.on_main_thread():
            return super().run(method, tensors, options)
        sessions = self._sessions() if self.manager.sends_updates else []
        self.note = self._note(method.__name__, tensors, sessions) if sessions else ""
        self.notes = []
        began = time.perf_counter()
        work = super().run(method, tensors, options)
        for session in self.manager.sessions.values():
            session.script_calls += 1
            session.script_seconds += time.perf_counter() - began
        positions = {note.removesuffix(NEEDED) for note in self.notes}
        is_needed = any(note.endswith(NEEDED) for note in self.notes)
        if is_needed and len(positions) == 1:
            for session in sessions:
                if session.common.differs():
                    session.common.show()
        return work

    def _note(self, name: str, lists: list[Any], sessions: list[DDPSession]) -> str:
        """Return this worker's position in training, and whether it needs the common model."""
        tensors = [value for values in lists for value in values if torch.is_tensor(value)]
        site = call_site()
        is_needed = False
        is_unsafe = bool(self.manager.stepping or self.manager.open_closures)
        position = []
        for session in sessions:
            common = session.common
            sends_weights = session.shares_memory_with(tensors)
            if self.manager.stepping and self.size() > 1:
                is_large = could_be_weights(tensors, common.parameters, self.size())
                if sends_weights or (is_large and "reduce" not in name):
                    optimizer = type(self.manager.stepping[0]).__name__
                    refuse_with_updates(f"{optimizer}, which communicates weights in step(),")
            if sends_weights:  # the script's own averaging applies to the workers' own models
                common.hide()
            expects_look = common.habits.expects_look(site, session.steps, name == "barrier")
            is_needed |= expects_look and common.is_hidden()
            is_unsafe |= sends_weights or session.is_busy()
            if not session._core.variant.timing_dependent:
                position.append((session.steps, bool(session.stepped_ids)))
        return UNSAFE if is_unsafe else f"{hash(tuple(position)):x}{NEEDED * is_needed}"

    def match_call(self, call: str, timeout: timedelta | None = None) -> None:
        """Release the workers that wait for this one's next round, then wait for all ranks."""
        if process_group.on_main_thread():
            self.manager.pause(self._sessions(), timeout or self.timeout)
        super().match_call(call, timeout)

    def set_timeout(self, timeout: timedelta) -> None:
        """Change the timeout of the collectives, and of the exchanges of this group's models."""
        super().set_timeout(timeout)
        for reducer, session in self.manager.sessions.items():
            if reducer.group is self:
                session.set_timeout(timeout)

    def shutdown(self) -> None:
        """Leave the group, and close the sessions of its models."""
        super().shutdown()
        self.manager.close(reducer for reducer in self.manager.sessions if reducer.group is self)
