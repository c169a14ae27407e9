"""Loading on all ranks: choose an intact checkpoint, then restore it on every rank or on none."""

import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from math import inf
from typing import Any
lazy from zipfile import ZipFile

from mpiddl.checkpoint import migrate
from mpiddl.checkpoint.collective import LOOP_KEY, TrainingLoop, run_on_all_ranks
from mpiddl.checkpoint.descriptors import DamagedCheckpoint
from mpiddl.checkpoint.folder import (
    MODEL_FILE,
    CheckpointFolder,
    report_fallback,
    verify,
)
from mpiddl.checkpoint.known import KnownCheckpoints
from mpiddl.checkpoint.settings import require_settings, saved_architecture, settings_of
from mpiddl.checkpoint.state import Decoder, snapshot
from mpiddl.checkpoint.stored_arrays import FLAT_MODEL, ArchivedArray, read_tree
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.errors import CheckpointError
lazy from mpiddl.checkpoint.resize import SavedJob


def load(core: Core, loop: TrainingLoop, path: str, known: KnownCheckpoints) -> Task[None]:
    """Restore the checkpoint in the folder `path`; collective, with no message in flight.

    If it is damaged, the kept ones are tried. If another job replaces it, the new one is.
    """
    comm = core.comm.uncounted()
    folder = CheckpointFolder(path)
    is_root = core.comm.rank == 0

    def candidates() -> tuple[str, list[dict[str, Any]]]:
        try:
            manifest = folder.manifest()
        except DamagedCheckpoint as error:
            return str(error), folder.fallbacks(inf)
        return "", [manifest, *folder.fallbacks(manifest["serial"])]

    tried = None
    cause = ""
    while True:
        found, *_ = yield from run_on_all_ranks(comm, lambda: candidates() if is_root else None)
        if found == tried:
            raise CheckpointError(cause)
        cause, manifests = tried = found
        for manifest in manifests:
            with _Checkpoint(core, loop, folder, manifest) as checkpoint:
                try:
                    yield from run_on_all_ranks(comm, checkpoint.open)
                    yield from checkpoint.restore()  # a later save may still remove a file
                except DamagedCheckpoint as error:
                    cause = cause or str(error)
                    continue
                if cause and is_root:
                    report_fallback(cause, folder.directory(manifest["serial"]))
                known.add(path, manifests[0]["files"])  # the newest, even if it is damaged
                return


class _Checkpoint(ExitStack):
    """One save, as one rank reads it. Leaving the context closes its files."""

    def __init__(
        self, core: Core, loop: Any, folder: CheckpointFolder, manifest: dict[str, Any]
    ) -> None:
        super().__init__()
        self.core = core
        self.loop = loop
        self.folder = folder
        self.manifest = manifest

        self.ours = settings_of(core) | loop.settings()
        self.stored = migrate.upgrade_settings(
            manifest["settings"], self.ours, core.variant, manifest["version"]
        )
        self.layouts = getattr(loop, "layouts", None)  # see pytorch/saving/stored_layouts.py
        if self.layouts:
            self.ours |= self.layouts.settings_like(self.stored)

        self.size = self.stored.get("number of ranks", "unknown")
        self.architecture = saved_architecture(self.stored, core.variant)
        servers = core.variant.architecture.servers
        same = self.size == core.comm.size and self.architecture.servers == servers
        self.resizes = not same and hasattr(loop, "after_resize") and isinstance(self.size, int)
        self.skip_buckets = getattr(loop, "stateless_buckets", False)
        self.saved_job: Any = None  # only if this job resizes it
        self.model_node: Any = None  # of a flat model that is read straight into x

    def open(self) -> None:
        """Check the settings, open the files that this rank needs, and verify its share of them."""
        comm = self.core.comm
        manifest = self.manifest
        if comm.rank == 0:  # the others agree with it, up to their CPUs' rounding of the data
            skip = []
            if self.resizes:
                skip += ["number of ranks", "graph"]
            if self.skip_buckets:
                skip.append("buckets")
            require_settings(str(self.folder.path), self.stored, self.ours, self.core.variant, skip)

        ranks = range(self.size) if self.resizes else [comm.rank]
        opened = ((rank, self.folder.open(manifest, f"rank-{rank}.npz")) for rank in ranks)
        self.rank_files = {rank: self.enter_context(file) for rank, file in opened}

        if comm.rank == 0:
            self.folder.verified_path(manifest, MODEL_FILE)
        for rank, file in self.rank_files.items():
            if rank % comm.size == comm.rank:
                verify(manifest, file)

    def _has_same_buckets(self) -> bool:
        return bool(self.stored["buckets"] == settings_of(self.core)["buckets"])

    def restore(self) -> Task[None]:
        """Restore the verified files; if that fails on any rank, undo it on all."""
        core = self.core
        loop = self.loop
        comm = self.core.comm.uncounted()
        undo: list[Callable[[], object]] = []
        self.callback(undo.clear)  # its temporary files must not live on in an error's traceback

        def run_stage(stage: Callable[[], Any]) -> Task[list[Any]]:
            return run_on_all_ranks(comm, _with_checkpoint_errors(stage, comm.rank))

        def compute_means(restore: Callable[[], object]) -> Task[None]:
            if self.resizes:
                yield from self.saved_job.arrays.compute_together(comm, run_stage, restore)

        def prepare() -> None:
            self._prepare()
            if hasattr(loop, "snapshot"):  # before any rank writes, since they may share memory
                restore_core = snapshot(core.state(), core.replica.x)
                undo.extend([loop.snapshot(), lambda: self._resume(restore_core(core.state()))])

        def adopt_layout() -> None:
            if self.layouts:
                undo.insert(0, partial(self.layouts.adopt, settings_of(core)))
                self.layouts.adopt(self.stored)

        yield from run_stage(self._read_trees)
        yield from compute_means(self._resized_loop_state)
        yield from run_stage(prepare)

        try:
            yield from run_stage(adopt_layout)
            yield from compute_means(lambda: self.saved_job.resize(core, self._has_same_buckets()))
            yield from run_stage(self._restore)
        except CheckpointError:
            yield from run_on_all_ranks(comm, lambda: [step() for step in undo] and None)
            raise

        saved = self.manifest["settings"]["variant"]
        if saved != self.stored["variant"] and comm.rank == 0:
            print(f"mpiddl: resumed {saved!r} as {self.stored['variant']!r}", file=sys.stderr)
        if self.resizes and comm.rank == 0:
            before = _describe_ranks(self.workers, self.architecture.servers)
            now = _describe_ranks(core.workers, comm.size - core.workers)
            print(f"mpiddl: resumed a checkpoint of {before} on {now}", file=sys.stderr, flush=True)

    @property
    def workers(self) -> int:
        """The number of workers that saved."""
        return int(self.size - self.architecture.servers)

    def _read_trees(self) -> None:
        archives = [self.enter_context(ZipFile(file)) for file in self.rank_files.values()]
        trees = [read_tree(archive) for archive in archives]
        for tree in trees:
            tree["core"] = migrate.upgrade_core(
                tree["core"], self.manifest["settings"], self.stored
            )
        if self.resizes:
            self.saved_job = SavedJob(self.architecture, trees, archives)
            self.callback(self.saved_job.close)
        else:
            self.tree = trees[0]
            self.decoder = Decoder(partial(ArchivedArray, archives[0]), self.core.replica.x)

    def _resized_loop_state(self) -> Any:
        return self.saved_job.loop_state(self.core.comm.rank) if self.core.is_worker else None

    def _prepare(self) -> None:
        """Read and validate the loop's state; change nothing."""
        core = self.core
        if self.resizes:
            self.state = self._resized_loop_state()
        else:
            if self._has_same_buckets():
                self.decoder.check(self.tree["core"], core.state())
            kind, entries = self.tree[LOOP_KEY]
            if hasattr(self.loop, "snapshot"):  # a `Session`, which validates without the model
                nodes = dict(entries)
                self.model_node = nodes.pop(FLAT_MODEL, None)
                entries = list(nodes.items())
            self.state = self.decoder.decode([kind, entries])
        if self.state is not None:
            self.state = migrate.upgrade_loop_state(self.state, self.loop)
            self.state |= {"saved workers": self.workers, "saved variant": self.stored["variant"]}
            self.loop.validate(self.state)

    def _restore(self) -> None:
        core = self.core
        same_buckets = self._has_same_buckets()
        if self.state is not None:
            if self.model_node:
                self.state[FLAT_MODEL] = self.decoder.decode(self.model_node, core.replica.x)
            self.loop.restore(self.state)
            self.state = None

        if self.saved_job is not None:
            self.saved_job.resize(core, same_buckets)
            self.loop.after_resize()
            self._resume({"position": (core.clock, core.local_step)})
        elif same_buckets:
            self._resume(self.decoder.decode(self.tree["core"], core.state()))
        else:
            position = dict(self.tree["core"][1])["position"]
            self._resume({"position": self.decoder.decode(position)})
            for bucket in core.buckets:
                bucket.skip(core.clock - 1)

    def _resume(self, state: dict[str, Any]) -> None:
        self.core.resume(state)
        for bucket in self.core.buckets:
            bucket.exchange.limits_changed()


def _describe_ranks(workers: int, servers: int) -> str:
    counts = (workers, "worker"), (servers, "dedicated server")
    return " and ".join(f"{count} {name}{'s' * (count > 1)}" for count, name in counts if count)


def _with_checkpoint_errors(stage: Callable[[], object], rank: int) -> Callable[[], object]:
    """Return `stage` with any error of the user's objects as a CheckpointError."""

    def run() -> object:
        try:
            return stage()
        except CheckpointError, OSError:
            raise
        except Exception as error:
            raise CheckpointError(
                f"rank {rank} cannot restore its state ({error!r}): build the model and the "
                "optimizer as they were when saved"
            ) from error

    return run
