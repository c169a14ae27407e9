"""Checkpoints of `mpiddl.run`: when to save, and the state besides that of the training core.

A checkpoint is taken between rounds and before the pipeline is drained, so a finished run can be
continued with more rounds. A problem with state of its own provides `state_dict(worker)` and
`load_state_dict(worker, state)`.
"""

import sys
from pathlib import Path
from typing import Any, NoReturn, Self

from mpiddl.arrays import Array, all_finite, namespace
from mpiddl.checkpoint.collective import run_on_all_ranks
from mpiddl.checkpoint.folder import CheckpointFolder, folder_name, has_checkpoint, require_visible
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.errors import CheckpointError, ConfigurationError
from mpiddl.job import Run
from mpiddl.runtime.agreement import digests
from mpiddl.runtime.coordinator import Coordinator, require_interval, require_keep
from mpiddl.runtime.gathering import Gathering, keeps_own_pace
from mpiddl.runtime.record import Recorder
from mpiddl.runtime.snapshots import Snapshots


class Checkpoints:
    """The checkpoints of `job` on one rank, saved to `folder` every `every` rounds."""

    def __init__(
        self, job: Run, folder: object, every: int | None, keep: int | None = None
    ) -> None:
        require_interval("checkpoint_every", every)
        require_keep("checkpoint_keep", keep)
        if job.replay_order is not None:
            raise ConfigurationError("a replayed run cannot take checkpoints: omit one of the two")

        self.job = job
        self.folder = folder_name(folder)
        self.keep = keep
        self.every = every or max(1, job.rounds // 10)
        self._settings = {
            "problem": job.problem.name,
            "options": str(job.signature["the options"]),
            "curve": job.curve,
            **{f"hash of {name}": value for name, value in digests(job.problem).items()},
        }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        if hasattr(self, "coordinator"):
            self.coordinator.signals.restore()
            self.coordinator.unlock()
            self.coordinator.release_owner()  # the cycle would hold the model and an open file

    def snapshots(self, rank: int) -> Snapshots:
        """Return the storage for the curve's snapshots."""
        return Snapshots(Path(self.folder) / f"mpiddl-snapshots-{rank}.bin")

    def resume(self, core: Core, recorder: Recorder) -> Task[None]:
        """Load the folder's checkpoint if there is one; collective."""
        self.core = core
        self.recorder = recorder
        self.coordinator = Coordinator(core, self)
        self.coordinator.signals.install()
        # With equal rounds, a run takes as long as its slowest worker anyway.
        is_uneven = keeps_own_pace(core.variant) and len(set(self.job.worker_rounds)) > 1
        self.gathering = Gathering(self.coordinator) if is_uneven else None
        comm = core.comm.uncounted()

        def mark_folder() -> str:  # fail before training
            self.coordinator.lock(self.folder)
            return "" if comm.rank else CheckpointFolder(self.folder).mark()

        marker, *_ = yield from run_on_all_ranks(comm, mark_folder)

        def look_at_folder() -> bool:
            require_visible(Path(marker))
            return has_checkpoint(self.folder)

        if any((yield from run_on_all_ranks(comm, look_at_folder))):
            yield from self.coordinator.load(self.folder)
        self.saved_round = core.clock

    def after_round(self, save: bool) -> Task[None]:
        """Save if that is due and `save` allows it, or if a signal ends the run."""
        core = self.core
        clock = self.core.clock
        if clock == self.recorder.own_rounds and core.variant.timing_dependent:
            yield from core.pull(None, clock - 1)  # the last pull, as without checkpoints

        signal = yield from self.coordinator.stop_signal(clock, not core.variant.timing_dependent)
        is_due = save and clock % self.every == 0
        if self.gathering and not signal and clock < self.job.rounds:
            yield from core.pull()
            is_due = yield from self.gathering.attempt(clock - self.saved_round >= self.every)

        if signal or is_due or (save and clock == self.job.rounds):
            self.saved_round = clock
            yield from core.pull()
            is_finite = core.updates_finite and all_finite(core.replica.x)
            yield from self.coordinator.save(
                self.folder, is_finite, signal, self.keep, optional=True
            )
            self.coordinator.exit_if_stopped()

        if clock == self.recorder.own_rounds:
            yield from core.flush()

    def close(self) -> Task[None]:
        """Take part in the other workers' checkpoints until all have finished."""
        yield from self.coordinator.close(_raise)
        self.coordinator.signals.restore()
        self.coordinator.exit_if_stopped()
        self.coordinator.signals.deliver()

    def settings(self) -> dict[str, Any]:
        """Return the settings of the problem that a checkpoint must match."""
        return {"interface": "run", **self._settings}

    def model(self) -> dict[str, Array]:
        """Return the layers of x by name, numbered if names repeat."""
        names = self.core.layout.names
        layers = self.core.layout.views(self.core.replica.x)
        numbered = [f"{layer}.{name}" for layer, name in enumerate(names)]
        return dict(zip(names if len(set(names)) == len(names) else numbered, layers, strict=True))

    def get_state(self) -> dict[str, Any]:
        """Return the model, the records of the curve and the problem's state."""
        core = self.core
        problem = self.job.problem
        state = {
            "x": core.replica.x,
            "planned": self._planned(),
            "rounds": self.coordinator.rounds,
            "records": self.recorder.get_state(core.comm),
        }
        if core.is_worker and hasattr(problem, "state_dict"):
            state["problem"] = problem.state_dict(core.comm.rank)
        return state

    def _planned(self) -> list[int]:
        return [self.job.snapshot_every, *self.job.worker_rounds]

    def validate(self, state: dict[str, Any]) -> None:
        """Accept other numbers of rounds only if all workers continue from the same round."""
        rounds = state["rounds"]
        every, *planned_rounds = state["planned"]
        saved = state["saved variant"]
        if saved != str(self.job.variant) and min(rounds) >= self.job.rounds:
            raise CheckpointError(
                f"{self.folder} holds the finished run of {saved!r}, so the step size of "
                f"'{self.job.variant}' would never be used: use another folder, or more rounds"
            )

        extends = min(rounds) == max(rounds) < min(self.job.worker_rounds)
        if state["planned"] != self._planned() and not extends:
            raise CheckpointError(
                f"the checkpoint in {self.folder} is after round {max(rounds)} of a run with "
                f"rounds={max(planned_rounds)} and eval_every={every}, and cannot be continued "
                f"with rounds={self.job.rounds} and eval_every={self.job.snapshot_every}: use the "
                "original rounds, rounds_per_worker and eval_every, or another folder"
            )

        self.recorder.validate(state["records"])

    def restore(self, state: dict[str, Any]) -> None:
        """Restore what `get_state` returned."""
        core = self.core
        problem = self.job.problem
        core.replica.x[...] = namespace(core.replica.x).asarray(state["x"])
        self.recorder.restore(state["records"], max(state["rounds"]), core.comm)
        if core.comm.rank == 0 and (saved := state["saved variant"]) != str(core.variant):
            print(f"mpiddl: the first {max(state['rounds'])} rounds ran {saved!r}", file=sys.stderr)
        if "problem" in state and hasattr(problem, "load_state_dict"):
            problem.load_state_dict(core.comm.rank, state["problem"])


def _raise(error: CheckpointError) -> NoReturn:
    raise error
