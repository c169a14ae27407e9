"""Numeric arrays in NumPy's .npy and .npz formats, with their size checked before allocation."""

import io
import math
import zlib
from collections.abc import Callable
from functools import partial
from lzma import LZMAError
from pathlib import Path
from tokenize import TokenError
from typing import IO, Any, NamedTuple
from zipfile import BadZipFile, ZipFile

import numpy as np

from mpiddl.system.inputs.errors import file_error, quoted_list

NPY_MAGIC = b"\x93NUMPY"
ZIP_MAGIC = b"PK\x03\x04"
ZIP_END = b"PK\x05\x06"
ZIP_END_BYTES = 22  # of the record that ends an archive, before its comment
READ_ERRORS = (
    ValueError,
    EOFError,
    KeyError,
    RuntimeError,
    TokenError,
    BadZipFile,
    zlib.error,
    LZMAError,
    OSError,
)  # bzip2 raises the last


def is_numpy(path: Path, data: bytes) -> bool:
    """Whether the contents or the name of a file indicate .npy or .npz."""
    return data.startswith((NPY_MAGIC, ZIP_MAGIC)) or path.suffix.lower() in (".npy", ".npz")


class StoredArray(NamedTuple):
    """An array of which only the header has been read."""

    shape: tuple[int, ...]
    dtype: np.dtype[Any]
    load: Callable[[], Any]


def stored_arrays(path: Path, data: bytes) -> dict[str, StoredArray]:
    """Return the arrays of an .npz file by name, or that of an .npy file under an empty name.

    Raises ConfigurationError if several were written one after the other, because NumPy would read
    only one of them. A damaged file raises one of READ_ERRORS.
    """
    if not data.startswith(ZIP_MAGIC):
        return {"": _stored_array(path, partial(io.BytesIO, data))}

    archive = ZipFile(io.BytesIO(data))
    members = archive.infolist()
    starts_file = any(member.header_offset == 0 for member in members)
    ends_file = data[-ZIP_END_BYTES - len(archive.comment) :].startswith(ZIP_END)
    if not (starts_file and ends_file) or len({*archive.namelist()}) < len(members):
        raise _appended(path)
    return {
        name.removesuffix(".npy"): _stored_array(path, partial(archive.open, name))
        for name in archive.namelist()
        if archive.open(name).read(len(NPY_MAGIC)) == NPY_MAGIC
    }


def _stored_array(path: Path, open_file: Callable[[], IO[bytes]]) -> StoredArray:
    with open_file() as file:
        version = np.lib.format.read_magic(file)
        if version == (1, 0):
            shape, _, dtype = np.lib.format.read_array_header_1_0(file)
        else:
            shape, _, dtype = np.lib.format.read_array_header_2_0(file)
    if version == (3, 0) and dtype.names:  # it differs from 2.0 only in that names are UTF-8
        dtype.names = tuple(name.encode("latin-1").decode() for name in dtype.names)

    def load() -> Any:
        with open_file() as file:
            array = np.lib.format.read_array(file, allow_pickle=False)
            if any(file.read(io.DEFAULT_BUFFER_SIZE)):  # zeros are padding
                raise _appended(path)
        return array

    return StoredArray(shape, dtype, load)


def _appended(path: Path) -> Exception:
    cause = "arrays were appended to this file, and NumPy would read only a part of it"
    return file_error(path, None, cause, "Join them with numpy.concatenate, and save them once")


def check_entries(path: Path, shape: tuple[int, ...], max_entries: int) -> None:
    """Raise ConfigurationError if an array of this shape is too large."""
    if math.prod(shape) > max_entries:
        cause = f"an array of shape {shape} exceeds the limit of {max_entries:,} entries"
        raise file_error(path, None, cause, "Check that this is the right file")


def read_array(path: Path, data: bytes, max_entries: int) -> Any:
    """Return the one real array of a file, dense; an .npz may hold a SciPy sparse matrix."""
    try:
        arrays = stored_arrays(path, data)
        for shape, dtype, _ in arrays.values():
            check_entries(path, shape, max_entries)
            if dtype.itemsize > 16:
                raise ValueError(f"expected real numbers, found dtype {dtype}")

        if len(arrays) == 1:
            array = arrays.popitem()[1].load()
        elif "format" in arrays:
            from scipy.sparse import load_npz

            sparse = load_npz(io.BytesIO(data))
            check_entries(path, sparse.shape, max_entries)
            if hasattr(sparse, "check_format"):  # toarray does not check the indices
                sparse.check_format()
            array = sparse.toarray()
        else:
            raise ValueError(f"expected one array, found [{quoted_list([*arrays])}]")
        if array.dtype.kind not in "fiub":
            raise ValueError(f"expected real numbers, found dtype {array.dtype}")
    except READ_ERRORS as error:
        remedy = "Save one array with numpy.save, or export it as CSV"
        raise file_error(path, None, f"the array cannot be read ({error})", remedy) from error
    return array
