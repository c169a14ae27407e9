"""The process group of a launched script, whose collectives also concern its DDP objects."""

import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any, ClassVar

import torch
from mpi4py import MPI
from torch import Tensor
from torch.distributed import Work

from mpiddl_extras.launch.ddp import SessionManager
from mpiddl_extras.launch.places import call_site
from mpiddl_extras.launch.session import DDPSession
from mpiddl_extras.pytorch import handlers
from mpiddl_extras.pytorch.process_group.group import ProcessGroup
from mpiddl_extras.pytorch.process_group.group_arguments import Options
from mpiddl_extras.pytorch.process_group.transfer import Transfer
from mpiddl_extras.pytorch.tensors import wait_for_queued_work

# the end of a worker's note on showing the common model
NEEDED = "+"
UNSAFE = "!"
COLLECTIVES = "collectives"  # the channel of a group's waits


def _layers_among(tensors: list[Tensor], session: DDPSession) -> list[int]:
    """Return the layers of `session` that share their memory with any of `tensors`."""
    dense = (tensor for tensor in tensors if tensor.layout == torch.strided and tensor.numel())
    addresses = {tensor.untyped_storage().data_ptr() for tensor in dense}
    layers = enumerate(session.flat.parameters if addresses else ())
    return [layer for layer, own in layers if own.untyped_storage().data_ptr() in addresses]


class ScriptGroup(ProcessGroup):
    """A process group whose collectives serve, time and check the sessions of `manager`."""

    manager: ClassVar[SessionManager]

    def __init__(self, comm: MPI.Intracomm, name: str, timeout: timedelta) -> None:
        super().__init__(comm, name, timeout)
        self.channel = self.manager.waits.register(comm, COLLECTIVES), COLLECTIVES

    def _sessions(self) -> list[DDPSession]:
        """Return the sessions that send updates between the ranks of this group."""
        sessions = (session for session in self.manager.sessions if session.exchange.rounds)
        return [session for session in sessions if session.group.ranks == self.ranks]

    def run(self, method: Callable[..., Work], tensors: list[Any], options: Options) -> Work:
        """Run a collective, and then show the common model if the script may need it."""
        if not handlers.on_main_thread():
            return super().run(method, tensors, options)

        sessions = self._sessions()
        arguments = [value for values in tensors for value in values if torch.is_tensor(value)]
        self._note_traffic(arguments)
        self._before_staging(method.__name__, arguments)

        with handlers.held():
            self.note = self._note(method.__name__, arguments, sessions) if sessions else ""
            self.notes = []
            began = time.perf_counter()
            with self.manager.offering(self._offered(method, sessions), self.channel):
                work = super().run(method, tensors, options)

            for session in self.manager.sessions:
                session.timings.script_calls += 1
                session.timings.script_seconds += time.perf_counter() - began
            if sessions and all(note not in ("", UNSAFE) for note in self.notes):
                self._act_on_notes(sessions)
        return work

    def _offered(self, method: Callable[..., Work], sessions: list[DDPSession]) -> list[DDPSession]:
        """Return the sessions whose common model a worker may get before it comes to `method`."""
        if method.__name__ != "barrier" or self.note == UNSAFE:
            return []
        is_needed = self.note.endswith(NEEDED)
        return [one for one in sessions if is_needed or one.core.variant.timing_dependent]

    def _before_staging(self, name: str, tensors: list[Tensor]) -> None:
        """Wait for the GPU outside the collective's time; the copy to the host would anyway."""
        for device in {tensor.device for tensor in tensors}:
            wait_for_queued_work(device)
        if self.size() > 1:
            sizes = (tensor.numel() * tensor.itemsize for tensor in tensors if tensor.is_cuda)
            self.manager.staging_notice.for_collective(name, sum(sizes))

    def _note_traffic(self, tensors: list[Tensor]) -> None:
        if self.size() > 1:
            self.manager.hooks.note_traffic(sum(tensor.numel() for tensor in tensors))

    def _note(self, name: str, tensors: list[Tensor], sessions: list[DDPSession]) -> str:
        """Return this worker's position in training, and whether it needs the common model."""
        site = call_site()
        is_needed = False
        is_unsafe = self.manager.is_busy(sessions)
        position = []

        for session in sessions:
            common = session.common
            steps = session.exchange.steps
            if layers := _layers_among(tensors, session):
                is_unsafe = True
                common.hide()  # the script's own averaging applies to the workers' own models
                if name == "broadcast" and not self.manager.optimizers.stepping:
                    session.exchange.training_state.loads.expect(layers)  # also on its root

            if common.habits.expects_look(site, steps, name == "barrier"):
                is_needed |= session.may_differ() and not common.is_shown()
            if session.keeps_in_step:
                position.append((steps, bool(session.step.stepped_ids)))

        if is_unsafe:
            return UNSAFE
        suffix = NEEDED if is_needed else ""
        return f"{hash(tuple(position)):x}{suffix}"

    def _act_on_notes(self, sessions: list[DDPSession]) -> None:
        """Count the steps that some workers have skipped, and show the common model if needed."""
        were_level = len({note.removesuffix(NEEDED) for note in self.notes}) <= 1
        is_needed = any(note.endswith(NEEDED) for note in self.notes)
        for session in sessions:
            is_level = were_level or self.manager.hooks.counters[session].align()
            if is_level and is_needed:
                session.show_common_model()

    def match_call(self, call: str, timeout: timedelta | None = None) -> None:
        """Release the workers that wait for this one's next round, then wait for all ranks."""
        if not handlers.on_main_thread():
            self.manager.waits.enter(self.channel)
            return super().match_call(call, timeout)
        self.manager.pause(self._sessions(), timeout or self.timeout)
        with self.manager.waits.at(self.channel, call):
            super().match_call(call, timeout)

    def while_waiting(self) -> None:
        """Serve the peers, and find out whether they wait for this rank."""
        super().while_waiting()
        self.manager.waits.check()
        self.manager.answer_saves()

    def send(self, tensors: list[Tensor], dstRank: int, tag: int) -> Transfer:
        """Start sending a tensor."""
        self._note_traffic(tensors)
        return super().send(tensors, dstRank, tag)

    def recv(self, tensors: list[Tensor], srcRank: int, tag: int) -> Transfer:
        """Start receiving a tensor."""
        self._note_traffic(tensors)
        return super().recv(tensors, srcRank, tag)

    def set_timeout(self, timeout: timedelta) -> None:
        """Change the timeout of the collectives, and of the exchanges of this group's models."""
        super().set_timeout(timeout)
        for session in self.manager.sessions:
            if session.group is self:
                session.exchange.set_timeout(timeout)

    def shutdown(self) -> None:
        """Leave the group, and close the sessions of its models."""
        self.manager.finish_saves(self.timeout.total_seconds())
        super().shutdown()
        self.manager.waits.unregister(self.channel[0])
        self.manager.close(session for session in self.manager.sessions if session.group is self)
