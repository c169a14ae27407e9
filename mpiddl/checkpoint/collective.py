"""Save and load on all ranks: each stage succeeds everywhere, or all ranks raise the same error."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from hashlib import sha256
from typing import Any, Protocol

import numpy as np

from mpiddl.arrays import Array
from mpiddl.checkpoint.folder import MODEL, Folder
from mpiddl.checkpoint.state import Decoder, Encoder
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import total
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.errors import CheckpointError


class Owner(Protocol):
    """The part of a checkpoint that belongs to the caller of the training core."""

    def settings(self) -> dict[str, Any]:
        """Return what a checkpoint must match in order to be loaded, as JSON values."""

    def model(self) -> Mapping[str, Array]:
        """Return the model by name."""

    def collect(self) -> dict[str, Any]:
        """Return this rank's state as plain data, including its model."""

    def validate(self, state: dict[str, Any]) -> None:
        """Raise CheckpointError if `state` cannot be restored; change nothing."""

    def restore(self, state: dict[str, Any]) -> None:
        """Restore what `collect` returned."""


def settings_of(core: Core) -> dict[str, Any]:
    """Return the settings of `core` on which its state depends."""
    layout, size = core.layout, core.comm.size
    ends = [bucket.span.stop for bucket in core.buckets]
    return {
        "number of ranks": size,
        "variant": str(core.variant),
        "seed": int(core.seed),
        "dtype": str(core.replica.x.dtype),
        "device": "cpu" if isinstance(core.replica.x, np.ndarray) else "cuda",
        "parameter": [
            f"{name} {tuple(map(int, shape))}"
            for name, shape in zip(layout.names, layout.shapes, strict=True)
        ],
        "buckets": f"{len(ends)} ({sha256(np.array(ends, '<i8').data).hexdigest()[:12]})",
        "graph": core.variant.architecture.fingerprint(size),
    }


def on_all(comm: Communicator, stage: Callable[[], Any]) -> Task[list[Any]]:
    """Run `stage` on every rank and return all JSON results, or raise the first error on all."""
    try:
        outcome = {"value": stage()}
    except CheckpointError as error:
        outcome = {"error": str(error)}
    except OSError as error:
        outcome = {
            "error": f"rank {comm.rank} cannot access the checkpoint ({error}): check the folder's "
            "free space and permissions. An earlier checkpoint in it is intact"
        }
    text = np.frombuffer(json.dumps(outcome).encode(), np.uint8)
    sizes = np.zeros(comm.size, np.int64)
    sizes[comm.rank] = text.size
    yield from total(comm, sizes)
    joined = np.zeros(sizes.sum(), np.uint8)
    parts = np.split(joined, np.cumsum(sizes)[:-1])
    parts[comm.rank][...] = text
    yield from total(comm, joined)
    outcomes = [json.loads(part.tobytes()) for part in parts]
    for one in outcomes:
        if "error" in one:
            raise CheckpointError(one["error"])
    return [one["value"] for one in outcomes]


def save(core: Core, owner: Owner, path: str) -> Task[None]:
    """Write a checkpoint to the folder `path`; collective, with no message in flight."""
    comm, folder = core.comm.uncounted(), Folder(path)
    serial, *_ = yield from on_all(comm, lambda: folder.begin() if comm.rank == 0 else None)

    def write() -> dict[str, Any]:
        encoder = Encoder()
        tree = {
            "owner": encoder.encode(owner.collect(), "state", objects=False),
            "core": encoder.encode(core.state(), "state"),
        }
        arrays = [("tree", np.frombuffer(json.dumps(tree).encode(), np.uint8))]
        arrays += [(str(index), array) for index, array in enumerate(encoder.arrays)]
        files = folder.write(serial, f"rank-{comm.rank}.npz", arrays)
        if comm.rank == 0:
            files |= folder.write(serial, MODEL, owner.model().items())
        return files

    try:
        written = yield from on_all(comm, write)
    except CheckpointError:
        yield from on_all(comm, lambda: folder.discard(serial) if comm.rank == 0 else None)
        raise

    def commit() -> None:
        if comm.rank == 0:
            files = {name: entry for some in written for name, entry in some.items()}
            folder.commit(serial, settings_of(core) | owner.settings(), files)

    yield from on_all(comm, commit)


def load(core: Core, owner: Owner, path: str) -> Task[None]:
    """Restore the checkpoint in the folder `path`; collective, with no message in flight.

    No rank changes its state before all have verified their files.
    """
    comm, folder = core.comm.uncounted(), Folder(path)
    opened: dict[str, Any] = {}
    decoder = Decoder(lambda index: opened["archive"][str(index)], core.replica.x)

    def verify() -> None:
        manifest = folder.manifest()
        if comm.rank == 0:  # the others agree with it, up to their CPUs' rounding of the data
            _require_settings(path, manifest["settings"], settings_of(core) | owner.settings())
            folder.verified(manifest, MODEL)
        file = folder.verified(manifest, f"rank-{comm.rank}.npz")
        opened["archive"] = np.load(file, allow_pickle=False)
        opened["tree"] = json.loads(opened["archive"]["tree"].tobytes())
        decoder.check(opened["tree"]["core"], core.state())
        opened["owner"] = decoder.decode(opened["tree"]["owner"])

    def restore() -> None:
        owner.restore(opened["owner"])  # first, since the user's objects may reject their state
        core.resume(decoder.decode(opened["tree"]["core"], core.state()))
        for bucket in core.buckets:
            bucket.exchange.limits_changed()

    try:
        yield from on_all(comm, verify)
        yield from on_all(comm, lambda: owner.validate(opened["owner"]))
        yield from on_all(comm, restore)
    finally:
        if "archive" in opened:
            opened["archive"].close()


def _require_settings(path: str, stored: dict[str, Any], current: dict[str, Any]) -> None:
    differences = []
    for name, value in json.loads(json.dumps(current)).items():
        saved = stored.get(name)
        if saved == value:
            continue
        if isinstance(saved, list) and isinstance(value, list):
            pairs = zip([*saved, "none"], [*value, "none"], strict=False)
            saved, value = next(pair for pair in pairs if pair[0] != pair[1])
        differences.append(f"{name} {saved!r} there, {value!r} here")
    if differences:
        raise CheckpointError(
            f"the checkpoint in {path} belongs to another run: {'; '.join(differences[:4])}. Use "
            "the same settings or another folder; mpiddl.load_model(folder) reads the model alone"
        )
