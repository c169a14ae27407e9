"""Every reader takes a compressed file, by the ending of its name."""

import bz2
import gzip
import lzma
from compression import zstd

import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.tables import read_bytes

pytestmark = pytest.mark.parametrize(
    ("ending", "module"), [("gz", gzip), ("bz2", bz2), ("xz", lzma), ("zst", zstd), ("ZST", zstd)]
)
TEXT = b"step,loss\n" + b"1,0.5\n" * 100


def test_it_is_decompressed_up_to_the_limit(tmp_path, ending, module):
    path = tmp_path / f"run.csv.{ending}"
    path.write_bytes(module.compress(TEXT))
    assert read_bytes(path, len(TEXT)) == TEXT
    with pytest.raises(ConfigurationError, match="limit"):
        read_bytes(path, len(TEXT) - 1)


def test_a_damaged_file_is_named(tmp_path, ending, module):
    path = tmp_path / f"run.csv.{ending}"
    for damaged in module.compress(TEXT)[:-5], TEXT:
        path.write_bytes(damaged)
        with pytest.raises(ConfigurationError, match="cannot be read"):
            read_bytes(path, 10_000)
