"""The files of a checkpoint, format 1.

    FOLDER/mpiddl-checkpoint.json         manifest: version, settings, size and SHA-256 of each file
    FOLDER/mpiddl-state-N/model.npz       rank 0's model, one array per name
    FOLDER/mpiddl-state-N/rank-R.npz      the state of rank R: a JSON tree and numbered arrays

Each save fills a new state directory. Replacing the manifest commits it, and only then are older
directories removed, so a crash at any moment leaves one complete checkpoint.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import zipfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np

from mpiddl.arrays import Array, on_host
from mpiddl.errors import CheckpointError, ConfigurationError

VERSION = 1
MANIFEST, MODEL, PREFIX = "mpiddl-checkpoint.json", "model.npz", "mpiddl-state-"
RESTORE = "restore it from a copy; mpiddl.load_model(folder) reads the model alone"


def folder_name(folder: object) -> str:
    """Return the absolute path of a checkpoint folder; ConfigurationError if it is no path."""
    if isinstance(folder, str | os.PathLike):
        with suppress(UnicodeError):
            if 0 < len(name := os.fsencode(folder)) < 4096 and b"\0" not in name:
                return os.path.abspath(os.path.expanduser(folder))
    raise ConfigurationError(
        f"a checkpoint folder must be a path, got {folder!r:.80}: pass 'checkpoints/run1'"
    )


class Folder:
    """A checkpoint folder. Files in it that mpiddl did not write are left alone."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = Path(folder_name(path))

    def directory(self, serial: int) -> Path:
        """Return the state directory of save number `serial`."""
        return self.path / f"{PREFIX}{serial:d}"

    def serials(self) -> list[int]:
        """Return the numbers of all state directories, committed or not, in ascending order."""
        matches = (
            re.fullmatch(PREFIX + r"(\d+)", one.name) for one in self.path.glob(PREFIX + "*")
        )
        return sorted(int(match[1]) for match in matches if match)

    def begin(self) -> int:
        """Create a new state directory and return its number."""
        serial = max(self.serials(), default=0) + 1
        try:
            self._keep_only(self.manifest()["serial"])  # reclaim the space of interrupted saves
        except CheckpointError:
            pass  # it is unknown which directory is complete
        self.directory(serial).mkdir(parents=True)
        return serial

    def write(self, serial: int, name: str, arrays: Iterable[tuple[str, Array]]) -> dict[str, Any]:
        """Write an .npz file, one array at a time; return its entry for the manifest."""
        directory = self.directory(serial)
        if not directory.is_dir():
            raise CheckpointError(
                f"{directory}, created by rank 0, is not visible: use a folder that all ranks share"
            )
        with open(directory / name, "wb") as file:
            with zipfile.ZipFile(file, "w") as archive:
                for key, array in arrays:
                    with archive.open(f"{key}.npy", "w", force_zip64=True) as member:
                        host = on_host(array.reshape(-1)).reshape(array.shape)
                        np.lib.format.write_array(member, host, allow_pickle=False)
            file.flush()
            os.fsync(file.fileno())
        return {name: _describe(directory / name)}

    def commit(self, serial: int, settings: dict[str, Any], files: dict[str, Any]) -> None:
        """Make save number `serial` the checkpoint, then remove the previous one."""
        manifest = {"version": VERSION, "serial": serial, "settings": settings, "files": files}
        unfinished = self.directory(serial) / MANIFEST
        with open(unfinished, "w", encoding="utf-8") as file:
            json.dump(manifest, file, indent=1)
            file.flush()
            os.fsync(file.fileno())
        _sync(self.directory(serial))
        unfinished.replace(self.path / MANIFEST)
        _sync(self.path)
        self._keep_only(serial)

    def discard(self, serial: int) -> None:
        """Remove the state directory `serial`."""
        shutil.rmtree(self.directory(serial), ignore_errors=True)

    def _keep_only(self, serial: int) -> None:
        for other in self.serials():
            if other != serial:
                self.discard(other)

    def manifest(self) -> dict[str, Any]:
        """Return the manifest; raise CheckpointError if it is missing, damaged or too new."""
        path = self.path / MANIFEST
        if not path.is_file():
            raise CheckpointError(
                f"{self.path} holds no mpiddl checkpoint ({MANIFEST} is missing): check the path, "
                "or test for one with mpiddl.has_checkpoint(folder)"
            )
        try:
            manifest: dict[str, Any] = json.loads(path.read_bytes())
            if manifest["version"] != VERSION:
                raise CheckpointError(
                    f"{path} has format version {manifest['version']!r}, but this mpiddl reads "
                    f"version {VERSION}: upgrade mpiddl"
                )
            for key, kind in (("serial", int), ("settings", dict), ("files", dict)):
                if not isinstance(manifest[key], kind):
                    raise KeyError(key)
        except (ValueError, KeyError, TypeError) as error:
            raise CheckpointError(f"{path} is truncated or damaged ({error}): {RESTORE}") from None
        return manifest

    def verified(self, manifest: dict[str, Any], name: str) -> Path:
        """Return the path of the file `name`, after checking its size and checksum."""
        path, expected = self.directory(manifest["serial"]) / name, manifest["files"].get(name)
        if not path.is_file() or not isinstance(expected, dict):
            raise CheckpointError(f"{path} is missing: {RESTORE}")
        found = _describe(path)
        if found["bytes"] != expected.get("bytes"):
            raise CheckpointError(
                f"{path} is truncated or damaged, with {found['bytes']} bytes instead of "
                f"{expected.get('bytes')}: {RESTORE}"
            )
        if found != expected:
            raise CheckpointError(f"{path} is damaged, as its checksum differs: {RESTORE}")
        return path


def has_checkpoint(folder: str | os.PathLike[str]) -> bool:
    """Return whether a save to `folder` has completed."""
    return (Folder(folder).path / MANIFEST).is_file()


def load_model(folder: str | os.PathLike[str]) -> dict[str, Array]:
    """Return rank 0's model in a checkpoint, as NumPy arrays by name.

    This needs neither MPI nor the other files of the checkpoint.

    Raises
    ------
    CheckpointError
        If `folder` holds no intact model file.
    """
    store = Folder(folder)
    try:
        serials = [store.manifest()["serial"]]
    except CheckpointError:
        if not (serials := store.serials()):
            raise
    for serial in reversed(serials):
        path = store.directory(serial) / MODEL
        try:
            with open(path, "rb") as file, np.load(file, allow_pickle=False) as archive:
                return dict(archive)  # verifies the CRC of each array
        except Exception as error:  # damage surfaces as any error of the zip and header parsers
            cause = f"{path} is missing or damaged ({error})"
    raise CheckpointError(f"{cause}: restore it from a copy")


def _describe(path: Path) -> dict[str, Any]:
    with open(path, "rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    return {"bytes": path.stat().st_size, "sha256": digest}


def _sync(directory: Path) -> None:
    """Make the entries of `directory` durable, where the file system supports it."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError:
        pass
    finally:
        os.close(descriptor)
