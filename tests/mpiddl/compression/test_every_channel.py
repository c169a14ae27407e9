"""Every compressor in every channel, on zeros, non-finite values and unusual arrays."""

import re
from itertools import product

import numpy as np
import pytest

from mpiddl.compression import MessageKey
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import BufferMismatch
from tests.channel_specs import COMPRESSORS, every_compressor, texts

SIZES = (0, 1, 2, 3, 9, 40)
DTYPES = (np.float32, np.float64)
pytestmark = pytest.mark.filterwarnings("error")


def open_channel(text, b, dtype=np.float64, sender=0):
    return parse_channel(text).open(np.zeros(b, dtype), MessageKey(3, sender, 0, senders=4))


def stored_vectors(text, state):
    """Return copies of the channel's residual, momentum and reference vectors."""
    names = ("residual", "velocity", "own_reference") if "+" in text else ()
    return [getattr(state, name).copy() for name in names if hasattr(state, name)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "compressor", [name for name in COMPRESSORS if name != "signs"]
)  # a bit has no 0
def test_zeros_decode_to_zeros_and_leave_the_channel_usable(compressor):
    for text, dtype, b in product(texts(compressor), DTYPES, SIZES):
        state, v = open_channel(text, b, dtype), np.linspace(-1, 2, b, dtype=dtype)
        for _ in range(3):
            state.encode_message(np.zeros(b, dtype))
            assert not state.decompressed().any()
        for _ in range(3):
            state.encode_message(v)
            assert np.isfinite(state.decompressed()).all()
        assert state.decompressed().dtype == dtype
        assert state.decompressed().shape == (b,)


@pytest.mark.slow
@every_compressor
def test_any_memory_layout_gives_the_same_payload_and_is_not_modified(compressor):
    table = np.random.default_rng(0).standard_normal((40, 3))
    views = table[:, 1], table[::-1, 2], np.asfortranarray(table)[:, 0], table.T[1, ::2]
    for text, view in product(texts(compressor), views):
        view.flags.writeable = False
        before, states = view.copy(), [open_channel(text, view.size) for _ in range(2)]
        for _ in range(2):
            payloads = [
                state.encode_message(v).copy()
                for state, v in zip(states, (view, before), strict=True)
            ]
            assert np.array_equal(*payloads)
        assert np.array_equal(view, before)


@pytest.mark.slow
@every_compressor
def test_nonfinite_values_are_received_but_not_stored(compressor):
    for text, bad in product(texts(compressor), (np.nan, np.inf)):
        v = np.random.default_rng(1).standard_normal(40)
        state, receiver = open_channel(text, 40), open_channel(text, 40, sender=1)
        receiver.decode_message(0, state.encode_message(v).copy())
        before, corrupted = stored_vectors(text, state), v.copy()
        corrupted[7] = bad
        with np.errstate(invalid="ignore"):
            payload = state.compressor_state.encode_message(corrupted).copy()
            assert not np.isfinite(state.compressor_state.decompressed()).all()
            assert not np.isfinite(receiver.compressor_state.decode_message(0, payload)).all()
        assert all(map(np.array_equal, stored_vectors(text, state), before))
        state.encode_message(v)
        assert np.isfinite(state.decompressed()).all()


@pytest.mark.slow
@every_compressor
def test_unsupported_dtype_is_named_in_the_error(compressor):
    for text in texts(compressor):
        for dtype in ("float16", "longdouble", "complex128", "int32", "bool", ">f8", "object"):
            with pytest.raises(BufferMismatch, match=re.escape(f"got {np.dtype(dtype)}")):
                open_channel(text, 8, dtype)
        with pytest.raises(BufferMismatch, match="got list"):
            parse_channel(text).open([0.0, 1.0], MessageKey(3, 0, 0))
