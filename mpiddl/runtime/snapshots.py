"""Storage for the records of a curve: the first few megabytes in memory, the rest on disk."""

import json
import os
import shutil
import tempfile
import zlib
from pathlib import Path
from typing import IO, Any
from weakref import WeakValueDictionary, finalize

import numpy as np

from mpiddl.arrays import Array, on_host
from mpiddl.errors import CheckpointError, ConfigurationError
from mpiddl.system.malloc import release_free_memory
from mpiddl.system.symlinks import remove_link

MAX_MEMORY_BYTES = 4 << 20  # per rank
# By name: lists that only grow, and dicts whose values are replaced but never modified.
type Tables = dict[str, Any]


class _File:
    """An append-only file of arrays, closed with its last reference."""

    def __init__(self, file: IO[bytes]) -> None:
        self.descriptor = file.fileno()
        self.end = 0
        finalize(self, file.close)

    def append(self, x: Array) -> dict[str, Any]:
        data = x.reshape(-1).view(np.uint8)
        offset = self.end
        self.end = self.end + data.size
        done = 0
        while done < data.size:
            done += os.pwrite(self.descriptor, data[done:], offset + done)
        return {"offset": offset, "shape": x.shape, "dtype": x.dtype.str, "crc": zlib.crc32(data)}

    def read(self, entry: dict[str, Any]) -> Array | None:
        """Return the array of `entry`, or None if it is truncated or damaged."""
        x = np.empty(entry["shape"], entry["dtype"])
        data = x.reshape(-1).view(np.uint8)
        done = 0
        while count := os.preadv(self.descriptor, [data[done:].data], entry["offset"] + done):
            done += count
        return x if done == data.size and zlib.crc32(data.data) == entry["crc"] else None


# By process. Simulated ranks share one file, since there can be more of them than descriptors.
_temporary: WeakValueDictionary[int, _File] = WeakValueDictionary()


class Snapshots:
    """Arrays by index.

    `path` is a file in a checkpoint folder, so that checkpoints need not copy earlier snapshots. If
    None, an unnamed temporary file is used.
    """

    def __init__(self, path: Path | None = None) -> None:
        self.path = path
        self._entries: list[Any] = []  # an array, or its location in the file
        self._bytes_in_memory = 0
        self._file: _File | None = None

    def put(self, x: Array) -> int:
        """Store a copy of `x` and return its index."""
        if self._bytes_in_memory + x.nbytes <= MAX_MEMORY_BYTES:
            self._bytes_in_memory += x.nbytes
            self._entries.append(on_host(x).copy())
            return len(self._entries) - 1

        if x.nbytes > MAX_MEMORY_BYTES:  # cheap beside the write; heap gaps cannot accumulate
            release_free_memory()
        try:
            self._entries.append(self._get_file().append(np.asarray(on_host(x), order="C")))
        except OSError as error:
            where = self.path or "the temporary directory (TMPDIR)"
            raise ConfigurationError(
                f"cannot write a snapshot of {x.nbytes} bytes to {where} ({error}): free some "
                "space, or take fewer snapshots with Run(eval_every=...) or Run(curve=False)"
            ) from None
        return len(self._entries) - 1

    def get(self, index: int) -> Array:
        """Return the array with this `index`, on the host; it must not be modified."""
        return self.read(self._entries[index])

    def read(self, entry: Any) -> Array:
        """Return the array of `entry`; raise CheckpointError if the file does not hold it."""
        if not isinstance(entry, dict):
            return entry
        if (x := self._get_file().read(entry)) is None:
            raise CheckpointError(
                f"{self.path or 'the snapshot file'} is truncated or damaged: restore it from a "
                "copy; mpiddl.load_model(folder) reads the model alone"
            )
        return x

    def _get_file(self) -> _File:
        if self._file is None and self.path is not None:
            self.path.parent.mkdir(parents=True, exist_ok=True)
            if self.path.is_symlink() and self.path.is_file():  # continue in a copy
                shutil.copyfile(self.path.resolve(), remove_link(self.path))
            remove_link(self.path).touch()
            self._file = _File(self.path.open("r+b"))
            self._file.end = self.path.stat().st_size  # a checkpoint may refer to all of it
        elif self._file is None:
            self._file = _temporary.get(os.getpid()) or _File(tempfile.TemporaryFile())
            _temporary[os.getpid()] = self._file
        return self._file

    def spill_to_file(self) -> list[Any]:
        """Move the arrays in memory to the file, and return the entries for a checkpoint."""
        for index, entry in enumerate(self._entries):
            if not isinstance(entry, dict):
                self._entries[index] = self._get_file().append(entry)
        self._bytes_in_memory = 0
        return self._entries

    def commit(self, x: Array) -> dict[str, Any]:
        """Append `x` to the file, make the file durable, and return the entry for `read`."""
        entry = self._get_file().append(x)
        os.fsync(self._get_file().descriptor)
        return entry

    def validate(self, entries: list[Any]) -> None:
        """Raise CheckpointError unless the file holds all `entries`."""
        for entry in entries:
            self.read(entry)

    def restore(self, entries: list[Any]) -> None:
        """Continue with the `entries` of a checkpoint."""
        self._entries = entries
        self._bytes_in_memory = sum(getattr(entry, "nbytes", 0) for entry in entries)


class Journal:
    """Tables that grow during a run, saved so that each checkpoint writes only what is new.

    A save appends one JSON record to the file of `snapshots`: the new entries of each table, and
    the location of the previous record. The checkpoint holds the location of the last. Nothing is
    overwritten, so an interrupted save leaves earlier checkpoints valid.
    """

    def __init__(self, snapshots: Snapshots) -> None:
        self.snapshots = snapshots
        self.resume(None, {})

    def resume(self, location: dict[str, Any] | None, tables: Tables) -> None:
        """Continue after the record at `location`, up to which `tables` are saved."""
        self._last = location
        self._lengths = {name: len(table) for name, table in tables.items()}
        self._dicts = {
            name: dict(table) for name, table in tables.items() if isinstance(table, dict)
        }

    def append(self, tables: Tables) -> dict[str, Any]:
        """Write the changes since the last call durably, and return the record's location."""
        lists = {}
        dicts = {}
        for name, table in tables.items():
            if isinstance(table, dict):
                saved = self._dicts.get(name, {})
                dicts[name] = [
                    (key, value) for key, value in table.items() if saved.get(key) != value
                ]
            else:
                lists[name] = table[self._lengths.get(name, 0) :]

        text = json.dumps({"previous": self._last, "lists": lists, "dicts": dicts}, default=int)
        location = self.snapshots.commit(np.frombuffer(text.encode(), np.uint8))
        self.resume(location, tables)
        return location

    def read(self, location: dict[str, Any] | None) -> Tables:
        """Return the tables up to the record at `location`; CheckpointError if one is damaged."""
        records = []
        tables: Tables = {}
        while location is not None:
            records.append(json.loads(self.snapshots.read(location).tobytes()))
            location = records[-1]["previous"]
        for record in reversed(records):
            for name, rows in record["lists"].items():
                tables.setdefault(name, []).extend(rows)
            for name, items in record["dicts"].items():
                tables.setdefault(name, {}).update(items)
        return tables
