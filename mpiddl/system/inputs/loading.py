"""Load a file from the local disk or, inside `read_on_rank_0`, use what rank 0 has read."""

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any, cast
lazy import logging

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import escaped
lazy from mpiddl.system.inputs.tables import read_bytes

type Reader[T] = Callable[[Path, bytes], T]  # parses the contents of a file

MAX_BYTES = 160_000_000


@dataclass(eq=False)
class _Scope:
    rank: int
    files: dict[tuple[Reader[Any], str], Any]


_scopes: list[_Scope] = []


def load[T](reader: Reader[T], path: str) -> T:
    """Return the parsed contents of a file. They are cached, so do not modify them."""
    for scope in reversed(_scopes):
        if (reader, path) in scope.files:
            return cast(T, scope.files[reader, path])
    return _read(reader, path)


def _read[T](reader: Reader[T], path: str) -> T:
    with suppress(ValueError):  # an invalid path, which `read_bytes` reports
        path = os.path.expanduser(path)  # a shell leaves the ~ inside a variant string
    file = Path(path)
    return cast(T, _parse(reader, file, read_bytes(file, MAX_BYTES)))


@lru_cache(maxsize=4)
def _parse(reader: Reader[Any], path: Path, data: bytes) -> Any:
    return reader(path, data)


@contextmanager
def read_on_rank_0(comm: Any, files: Iterable[tuple[Reader[Any], str]]) -> Iterator[None]:
    """Read `files` on rank 0 and let `load` return them on all ranks; entering is collective."""
    contents = {}
    failure = None
    if comm.rank == 0:
        try:
            contents = {file: _read(*file) for file in files}
        except ConfigurationError as error:
            failure = str(error)

    received, failure = comm.allgather((contents, failure))[0]
    if failure is not None:
        raise ConfigurationError(failure)

    scope = _Scope(comm.rank, contents or received)
    _scopes.append(scope)
    try:
        yield
    finally:
        _scopes.remove(scope)


def notify(path: Path | str, *notices: str) -> None:
    """Log what was skipped, assumed or repaired in a file; for shared files, on rank 0 only."""
    if notices and not (_scopes and _scopes[-1].rank):
        for notice in notices:
            logging.getLogger("mpiddl").warning("notice: %s", escaped(f"{path}: {notice}"))
