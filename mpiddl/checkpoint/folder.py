"""The files of a checkpoint, format 3.

    FOLDER/mpiddl-checkpoint.json         manifest: version, settings, workers, each file's SHA-256
    FOLDER/mpiddl-state-N/model.npz       the furthest worker's model, one array per name
    FOLDER/mpiddl-state-N/rank-R.npz      the state of rank R: a JSON tree and numbered arrays

Each save fills a new state directory, which a file `unfinished` marks as such. That file becomes
the manifest, which commits the save, and only then are older directories removed. So a crash at any
moment leaves one complete checkpoint. A directory kept as a fallback holds its own manifest.

Symbolic links in the folder are read, removed and replaced, but their targets are never changed.
"""

import hashlib
import json
import os
import re
import shutil
import sys
from collections.abc import Iterable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any, BinaryIO
lazy import zipfile

from mpiddl.arrays import Array
from mpiddl.checkpoint.descriptors import SHORTAGES, DamagedCheckpoint, open_one_of_many
from mpiddl.checkpoint.stored_arrays import write_array
from mpiddl.errors import CheckpointError, ConfigurationError
from mpiddl.system.symlinks import remove_link
lazy from mpiddl.checkpoint.migrate import count_workers

# Format 2 added the workers' weights, and 3 their number and the node "frozendict" of state.py.
VERSION = 3
READABLE_VERSIONS = 1, 2, VERSION
MANIFEST = "mpiddl-checkpoint.json"
MANIFEST_TYPES = {"serial": int, "settings": dict, "workers": int, "files": dict}
MODEL_FILE = "model.npz"
MAX_NAME_BYTES = 0xFFFF - len(".npy")  # of an array in a ZIP file
LOOP_KEY = "owner"  # of the training loop's state in a rank's file
PREFIX = "mpiddl-state-"
UNFINISHED = "unfinished"
MARKER = f"mpiddl-job-{os.urandom(8).hex()}"  # the same for all trainers of this process
REMEDY = "restore it from a copy; mpiddl.load_model(folder, mean=False) reads one worker's model"


def folder_name(folder: object) -> str:
    """Return the absolute path of a checkpoint folder; ConfigurationError if it is no path."""
    if isinstance(folder, str | os.PathLike):
        with suppress(UnicodeError):
            if 0 < len(name := os.fsencode(folder)) < 4096 and b"\0" not in name:
                return os.path.abspath(os.path.expanduser(folder))
    raise ConfigurationError(
        f"a checkpoint folder must be a path, got {folder!r:.80}: pass 'checkpoints/run1'"
    )


def require_storable(names: Iterable[object]) -> None:
    """Raise ConfigurationError unless the parameters' `names` can be those of a model file."""
    seen: dict[str, object] = {}
    for name in names:
        text = str(name)
        if text in seen:
            raise ConfigurationError(
                f"the parameters {seen[text]!a:.80} and {name!a:.80} would have the same name in a "
                "checkpoint: rename one"
            )
        if re.search(r"[\0\ud800-\udfff]", text) or len(text.encode()) > MAX_NAME_BYTES:
            raise ConfigurationError(
                f"a checkpoint cannot store the parameter's name {name!a:.80}: use valid Unicode "
                f"without NUL, of at most {MAX_NAME_BYTES} bytes. If the name comes from a file, "
                "read that in its own encoding"
            )
        seen[text] = name


class CheckpointFolder:
    """A checkpoint folder. Files in it that mpiddl did not write are left alone."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = Path(folder_name(path))

    def directory(self, serial: int) -> Path:
        """Return the state directory of save number `serial`."""
        return self.path / f"{PREFIX}{serial:d}"

    def serials(self) -> list[int]:
        """Return the numbers of all state directories, committed or not, in ascending order."""
        directories = self.path.glob(PREFIX + "*")
        matches = (re.fullmatch(PREFIX + r"(\d+)", directory.name) for directory in directories)
        return sorted(int(match[1]) for match in matches if match)

    def completed(self) -> list[int]:
        """Return the numbers of the state directories whose saves were committed."""
        names = {serial: _listdir(self.directory(serial)) for serial in self.serials()}
        return [serial for serial, found in names.items() if found and UNFINISHED not in found]

    def mark(self) -> str:
        """Replace an earlier job's marker, an empty file, with this one's; return its path."""
        self.path.mkdir(parents=True, exist_ok=True)
        marker = remove_link(self.path / MARKER)
        for earlier in {*self.path.glob("mpiddl-job-????????????????")} - {marker}:
            earlier.unlink()
        marker.touch()
        return str(marker)

    def begin(self, reused: bool = False) -> int:
        """Create a new state directory and return its number.

        State without a manifest is only replaced if this job has `reused` its own folder.
        """
        if not reused and self.completed() and not _visible(self.path / MANIFEST):
            raise CheckpointError(self._without_manifest())
        serial = max(self.serials(), default=0) + 1
        for interrupted in {*self.serials()} - {*self.completed()}:
            self.discard(interrupted)
        self.directory(serial).mkdir(parents=True)
        (self.directory(serial) / UNFINISHED).touch()
        return serial

    def write(self, serial: int, name: str, arrays: Iterable[tuple[str, Array]]) -> dict[str, Any]:
        """Write an .npz file, one array at a time; return its entry for the manifest."""
        directory = self.directory(serial)
        require_visible(directory)
        with open(directory / name, "wb") as file:
            with zipfile.ZipFile(file, "w") as archive:
                for key, array in arrays:
                    with archive.open(f"{key}.npy", "w", force_zip64=True) as member:
                        write_array(member, array)
            file.flush()
            os.fsync(file.fileno())
        with open(directory / name, "rb") as written:
            return {name: _size_and_hash(written)}

    def commit(
        self, serial: int, settings: dict[str, Any], workers: int, files: Any, keep: int | None
    ) -> None:
        """Make save number `serial` the checkpoint, then remove all but the newest `keep`.

        By default, as many stay as the folder has now.
        """
        keep = keep or 1 + self._count_fallbacks()
        if keep > 1:
            with suppress(DamagedCheckpoint):
                previous = self.manifest()
                directory = self.directory(previous["serial"])
                if directory.is_dir() and not directory.is_symlink():
                    _write_json(remove_link(directory / MANIFEST), previous)

        manifest = {
            "version": VERSION,
            "serial": serial,
            "settings": settings,
            "workers": workers,
            "files": files,
        }
        _write_json(self.directory(serial) / UNFINISHED, manifest)
        (self.directory(serial) / UNFINISHED).replace(self.path / MANIFEST)
        _sync(self.path)

        earlier = [fallback["serial"] for fallback in self.fallbacks(serial)]
        kept = [serial, *earlier][:keep]
        for other in set(self.serials()) - set(kept):
            self.discard(other)

    def _count_fallbacks(self) -> int:
        newest = inf
        with suppress(CheckpointError):  # an interrupted save may have marked it as a fallback
            newest = self.manifest()["serial"]
        return len(self.fallbacks(newest))

    def discard(self, serial: int) -> None:
        """Remove the state directory `serial`; if it is unfinished, it stays so until the end."""
        with suppress(OSError):
            for file in remove_link(self.directory(serial)).glob("*.npz"):
                file.unlink()
        shutil.rmtree(self.directory(serial), ignore_errors=True)

    def fallbacks(self, before: float) -> list[dict[str, Any]]:
        """Return the manifests of the kept saves with numbers below `before`, newest first."""
        manifests = []
        for serial in reversed(self.completed()):
            with suppress(CheckpointError):
                if serial < before and MANIFEST in _listdir(self.directory(serial)):
                    manifests.append(CheckpointFolder(self.directory(serial)).manifest())
        return manifests

    def _without_manifest(self) -> str:
        return (
            f"{self.path} holds the state of a checkpoint, but {MANIFEST} is missing: {REMEDY}. "
            "To start anew, remove the folder"
        )

    def manifest(self) -> dict[str, Any]:
        """Return the manifest; raise CheckpointError if it is missing, damaged or too new."""
        path = self.path / MANIFEST
        if not has_checkpoint(self.path):
            raise DamagedCheckpoint(
                f"{self.path} holds no mpiddl checkpoint ({MANIFEST} is missing): check the path, "
                "or test for one with mpiddl.has_checkpoint(folder)"
            )
        if not _visible(path):
            raise DamagedCheckpoint(self._without_manifest())

        try:
            manifest: dict[str, Any] = json.loads(path.read_bytes())
            if manifest["version"] not in READABLE_VERSIONS:
                raise CheckpointError(
                    f"{path} has format version {manifest['version']!r}, but this mpiddl reads "
                    f"versions up to {VERSION}: upgrade mpiddl"
                )
            if manifest["version"] < 3:
                manifest["workers"] = count_workers(manifest["settings"])
            for key, kind in MANIFEST_TYPES.items():
                if not isinstance(manifest[key], kind):
                    raise KeyError(key)
        except (ValueError, LookupError, TypeError) as error:
            raise DamagedCheckpoint(f"{path} is truncated or damaged ({error}): {REMEDY}") from None
        return manifest

    def open(self, manifest: dict[str, Any], name: str) -> BinaryIO:
        """Open the file `name`. descriptors.py says what happens if a later save removes it."""
        path = self.directory(manifest["serial"]) / name
        with suppress(FileNotFoundError, IsADirectoryError):
            if _visible(path) and isinstance(manifest["files"].get(name), dict):
                return open_one_of_many(path)
        raise DamagedCheckpoint(f"{path} is missing: {REMEDY}")

    def verified_path(self, manifest: dict[str, Any], name: str) -> Path:
        """Return the path of the file `name`, after checking its size and checksum."""
        with self.open(manifest, name) as file:
            verify(manifest, file)
        return Path(file.name)


def require_visible(path: Path) -> None:
    """Raise CheckpointError unless this rank sees `path`, which rank 0 has just created."""
    if not _visible(path):
        raise CheckpointError(
            f"{path}, created by rank 0, is not visible on host {os.uname().nodename}: use a "
            "folder that all ranks share"
        )


def verify(manifest: dict[str, Any], file: BinaryIO) -> None:
    """Raise CheckpointError unless `file` has the size and checksum that `manifest` lists."""
    found = _size_and_hash(file)
    expected = manifest["files"][Path(file.name).name]
    if found["bytes"] != expected.get("bytes"):
        raise DamagedCheckpoint(
            f"{file.name} is truncated or damaged, with {found['bytes']} bytes instead of "
            f"{expected.get('bytes')}: {REMEDY}"
        )
    if found != expected:
        raise DamagedCheckpoint(f"{file.name} is damaged, as its checksum differs: {REMEDY}")


def has_checkpoint(folder: str | os.PathLike[str]) -> bool:
    """Return whether a save to `folder` has completed, even if its files were damaged since.

    >>> with mpiddl.Trainer(np.zeros(2), "bsp") as trainer:
    ...     if mpiddl.has_checkpoint("run1"):
    ...         extra = trainer.load("run1")
    ...     trainer.step(np.ones(2))
    ...     trainer.save("run1")
    >>> mpiddl.has_checkpoint("run1")
    True
    """
    store = CheckpointFolder(folder)
    return _visible(store.path / MANIFEST) or bool(store.completed())


def report_fallback(cause: str, directory: Path) -> None:
    """Tell the user that the earlier checkpoint in `directory` is loaded, and why."""
    cause = cause.partition(": restore it from a copy")[0]
    print(f"mpiddl: {cause}; loading the earlier {directory}", file=sys.stderr, flush=True)


def _listdir(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError as error:
        if error.errno in SHORTAGES:  # or a complete save would seem unfinished
            raise
        return []


def _visible(path: Path) -> bool:
    """Return whether `path` exists. NFS caches a failed lookup until the parent is listed."""
    if not path.exists():
        for parent in reversed(path.parents):
            _listdir(parent)
    return path.exists()


def _size_and_hash(file: BinaryIO) -> dict[str, Any]:
    digest = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[call-overload]
    size = file.tell()
    file.seek(0)
    return {"bytes": size, "sha256": digest}


def _write_json(path: Path, value: object) -> None:
    with open(path, "w", encoding="utf-8") as file:
        json.dump(value, file, indent=1)
        file.flush()
        os.fsync(file.fileno())
    _sync(path.parent)


def _sync(directory: Path) -> None:
    """Make the entries of `directory` durable, where the file system supports it."""
    descriptor = os.open(directory, os.O_RDONLY)
    with suppress(OSError):
        os.fsync(descriptor)
    os.close(descriptor)
