"""Saving on all ranks: each stage succeeds everywhere, or all ranks raise the same error."""

import json
from collections.abc import Callable, Mapping
from typing import Any, Protocol

import numpy as np

from mpiddl.arrays import Array
from mpiddl.checkpoint import settings
from mpiddl.checkpoint.descriptors import DamagedCheckpoint
from mpiddl.checkpoint.folder import LOOP_KEY as LOOP_KEY
from mpiddl.checkpoint.folder import MODEL_FILE, CheckpointFolder
from mpiddl.checkpoint.known import KnownCheckpoints
from mpiddl.checkpoint.lock import lock
from mpiddl.checkpoint.state import Encoder
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import naive_sum, recursive_doubling
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.errors import CheckpointError

MAX_RANKS_THROUGH_ROOT = 8  # through rank 0 a report takes two hops, but that rank's load grows


class TrainingLoop(Protocol):
    """What a checkpoint needs from the caller of the core: `mpiddl.run` or a `Session`.

    A loaded state has two more entries: ``saved workers`` and ``saved variant``. A `Session`,
    which continues after a failed load and on any number of ranks, has four more members:

    - `count_steps()` returns the steps that the worker has taken.
    - `snapshot()` returns a function that undoes a later `restore`.
    - `after_resize()` is called once `restore` and resize.py have set the state.
    - `stateless_buckets` is whether the buckets hold nothing that must be restored.
    """

    def settings(self) -> dict[str, Any]:
        """Return what a checkpoint must match in order to be loaded, as JSON values."""

    def model(self) -> Mapping[str, Array]:
        """Return the model by name."""

    def get_state(self) -> dict[str, Any]:
        """Return this rank's state as plain data, including its model."""

    def validate(self, state: dict[str, Any]) -> None:
        """Raise CheckpointError if `state` cannot be restored; change nothing."""

    def restore(self, state: dict[str, Any]) -> None:
        """Restore what `get_state` returned."""


def access_error(rank: int, error: OSError) -> CheckpointError:
    """Return the error for a file operation that failed on `rank`."""
    return CheckpointError(
        f"rank {rank} cannot access the checkpoint ({error}): check the folder's free space and "
        "permissions. An earlier checkpoint in it is intact"
    )


def run_on_all_ranks(comm: Communicator, stage: Callable[[], Any]) -> Task[list[Any]]:
    """Run `stage` on every rank and return all JSON results, or raise the first error on all."""
    try:
        outcome = {"value": stage()}
    except CheckpointError as error:
        outcome = {"error": str(error), "damaged": isinstance(error, DamagedCheckpoint)}
    except OSError as error:
        outcome = {"error": str(access_error(comm.rank, error))}

    # Gather the sizes and then the texts, as sums in which each rank fills only its own part.
    allreduce = naive_sum if comm.size <= MAX_RANKS_THROUGH_ROOT else recursive_doubling.allreduce
    text = np.frombuffer(json.dumps(outcome).encode(), np.uint8)
    sizes = np.zeros(comm.size, np.int64)
    sizes[comm.rank] = text.size
    yield from allreduce(comm, sizes)

    # A power of two, since the all-reduce keeps a plan for each length that it has seen.
    joined = np.zeros(2 ** int(sizes.sum()).bit_length(), np.uint8)
    *parts, _padding = np.split(joined, np.cumsum(sizes))
    parts[comm.rank][...] = text
    yield from allreduce(comm, joined)

    outcomes = [json.loads(part.tobytes()) for part in parts]
    for reported in outcomes:
        if "error" in reported:
            error_type = DamagedCheckpoint if reported.get("damaged") else CheckpointError
            raise error_type(reported["error"])
    return [outcome["value"] for outcome in outcomes]


def save(
    core: Core,
    loop: TrainingLoop,
    path: str,
    known: KnownCheckpoints,
    keep: int | None,
    automatic: bool,
    model_rank: int,
) -> Task[None]:
    """Write a checkpoint to the folder `path`; collective, with no message in flight.

    The newest `keep` checkpoints stay, by default as many as there are. An `automatic` save
    replaces only a `known` checkpoint. `model_rank` writes the file that `load_model` reads.
    """
    comm = core.comm.uncounted()
    folder = CheckpointFolder(path)
    is_root = core.comm.rank == 0

    def begin() -> int:
        if automatic:
            known.claim(path)
        else:
            lock(path)
        return folder.begin(reused=path in known.folders)

    serial, *_ = yield from run_on_all_ranks(comm, lambda: begin() if is_root else None)

    def write() -> dict[str, Any]:
        encoder = Encoder()
        tree = {
            LOOP_KEY: encoder.encode(loop.get_state(), "state", objects=False),
            "core": encoder.encode(core.state(), "state"),
        }
        arrays = [("tree", np.frombuffer(json.dumps(tree).encode(), np.uint8))]
        arrays += [(str(index), array) for index, array in enumerate(encoder.arrays)]
        files = folder.write(serial, f"rank-{comm.rank}.npz", arrays)
        if comm.rank == model_rank:
            files |= folder.write(serial, MODEL_FILE, loop.model().items())
        return files

    try:
        written = yield from run_on_all_ranks(comm, write)
    except CheckpointError:
        yield from run_on_all_ranks(comm, lambda: folder.discard(serial) if is_root else None)
        raise

    files = {name: entry for some in written for name, entry in some.items()}
    known.add(path, files)  # before the commit, which may fail after it has taken effect

    def commit() -> None:
        if is_root:
            stored = settings.settings_of(core) | loop.settings()
            folder.commit(serial, stored, core.workers, files, keep)

    yield from run_on_all_ranks(comm, commit)
