"""The specs of every compressor in every channel that accepts it."""

import pytest

from mpiddl.compression import channel_types, compressors
from tests.silent import SILENT

COMPRESSORS = [
    *compressors,
    "topk:0.3",
    "randk:0.5,mask=shared",
    "topk:0.3*qsgd:4",
    "warmup:1*topk:0.1",
]
every_compressor = pytest.mark.parametrize("compressor", COMPRESSORS)


def texts(compressor):
    """Return the specs of compressor `compressor` alone and in every channel that accepts it."""
    return [
        compressor,
        *(f"{memory}+{compressor}" for memory in channel_types if compressor not in SILENT),
    ]
