"""The format of a sample: its files, keys and types, without the values that a run happens to give.

A file of an unknown type counts byte for byte, so that a doubt leads to a new sample.
"""

import csv
import io
import json
import re
import tarfile
from collections.abc import Mapping
from pathlib import PurePosixPath

import numpy as np

# An integer under one of these keys says what the other keys mean, so its value counts.
VERSION_KEYS = ("version", "format")
# These hold only a process's number, or raw snapshots that the checkpoint's other files describe.
WITHOUT_KEYS = re.compile(r"mpiddl-(lock|job-\w+|snapshots-\d+\.bin)")
JOB_HASH = re.compile(r"(?<=mpiddl-job-)\w+")


def format_of(packed):
    """Return the format of a packed sample, as a set of (file, keys..., type)."""
    found = set()
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        for member in archive:
            if member.isfile():
                name = JOB_HASH.sub("", member.name)
                content = _read(PurePosixPath(member.name), archive.extractfile(member).read())
                found |= _types(content, (name,))
    return found


def _read(path, content):
    """Return what a file holds, as nested dicts and lists. One of an unknown type stays bytes."""
    if WITHOUT_KEYS.fullmatch(path.name):
        return None
    if path.suffix == ".json":
        return json.loads(content)
    if path.suffix == ".csv":
        rows = csv.DictReader(content.decode().splitlines())
        return [{column: _cell(text) for column, text in row.items()} for row in rows]
    if path.suffix == ".npy":
        return np.load(io.BytesIO(content))
    if path.suffix == ".npz":
        arrays = dict(np.load(io.BytesIO(content)))
        if "tree" in arrays:  # a rank's state in a checkpoint, as JSON
            arrays["tree"] = _with_keys(json.loads(arrays["tree"].tobytes()))
        return arrays
    if path.suffix == ".pt":
        import torch

        return torch.load(io.BytesIO(content))
    return content


def _cell(text):
    try:
        return float(text)
    except ValueError:
        return text or None


def _with_keys(tree):
    """Return a checkpoint's tree with dicts for its pairs [key, value] and [type, value]."""
    if isinstance(tree, dict):
        return {key: _with_keys(value) for key, value in tree.items()}
    if not isinstance(tree, list):
        return tree
    if len(tree) == 2 and isinstance(tree[0], str):
        return {tree[0]: _with_keys(tree[1])}
    return [_with_keys(item) for item in tree]


def _types(value, path):
    """Return the type of `value` and of all that it holds, each after its path of keys."""
    if isinstance(value, Mapping):
        inner = [_types(item, (*path, key)) for key, item in value.items()]
        return {(*path, "dict")}.union(*inner)
    if isinstance(value, list | tuple):  # of any length
        inner = [_types(item, (*path, "item")) for item in value]
        return {(*path, type(value).__name__)}.union(*inner)

    if hasattr(value, "dtype"):
        return {(*path, f"{value.dtype} in {value.ndim} dimensions")}
    if isinstance(value, bytes) or (type(value) is int and path[-1] in VERSION_KEYS):
        return {(*path, value)}
    if type(value) in (int, float):  # a measured number may happen to be whole
        return {(*path, "number")}
    return {(*path, type(value).__name__)}
