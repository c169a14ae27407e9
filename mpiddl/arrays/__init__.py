"""Array utilities, reproducible random streams and blockwise norms.

An array is a NumPy array or a device (CuPy) array. Algorithms support both through array operators
and `namespace(x)`. Random streams depend only on their key (seed, purpose, ...), so results are
independent of the order in which ranks start, and global generators are never used.

Long vectors are processed in cache-sized blocks: a chain of operations then passes over main memory
once and reuses a small scratch buffer. A device array is a single block, because every operation
on it is a kernel launch.

kernels.py fuses such a chain into one kernel, and mpiddl/devices.py has all that needs CuPy.
"""

from array import array
from collections.abc import Callable, Iterator
from enum import IntEnum
from functools import lru_cache, partial
from math import isfinite
from typing import Any

import numpy as np

from mpiddl.arrays.kernels import fused, specialized
from mpiddl.devices import device_of, wait_for
from mpiddl.system.extras import LIBRARY_PREFIXES

type Array = Any  # np.ndarray or cupy.ndarray: 1-D and C-contiguous unless stated otherwise


class Purpose(IntEnum):
    """Purpose of a random stream; streams with different purposes are independent."""

    INITIALIZATION = 0
    SHARDS = 1
    SAMPLES = 2
    NOISE = 3
    COMPRESSION = 4
    PROBLEM = 5
    COMPUTE_TIME = 6
    PARTNERS = 7
    GRAPH = 8
    NESTED_COMPRESSION = 9


def namespace(x: Array) -> Any:
    """Return the array module of `x`, numpy or cupy.

    >>> def relu(x):  # for NumPy and CuPy arrays
    ...     xp = mpiddl.arrays.namespace(x)
    ...     return xp.maximum(x, 0)
    >>> relu(np.array([-1.0, 2.0]))
    array([0., 2.])
    """
    device = None if type(x) is np.ndarray else device_of(x)
    return np if device is None else device.namespace


def on_host(x: Array) -> Any:
    """Return `x` as a NumPy array, copying it from the device if necessary."""
    device = device_of(x)
    if device is None:
        return x
    host = device.host_buffer(x)
    device.to_host(host, x)
    wait_for(device)
    return host


def wait_until_computed(x: Array) -> None:
    """Wait for the work that is queued on the device of `x`, if any, before reading a clock."""
    if (device := device_of(x)) is not None:
        wait_for(device)


def is_builtin(component: object) -> bool:
    """Return whether the class of `component` is one of mpiddl's own, and not a user's subclass."""
    return _is_builtin_class(type(component))


def _is_defined_here(cls: type) -> bool:
    return cls.__module__.startswith(LIBRARY_PREFIXES)


_is_builtin_class: Callable[[type], bool] = lru_cache(maxsize=1024)(_is_defined_here)


def defensive_copy(v: Array, component: object) -> Array:
    """Return `v` (b,) as an argument for `component`: a copy, unless that is built in.

    The built-in components only read such an argument. A user's may also overwrite or keep it.
    """
    return v if _is_builtin_class(type(component)) else v.copy()


def all_finite(v: Array) -> bool:
    """Return whether all entries of `v` (b,) are finite, without a temporary of its size."""
    # One pass decides unless it overflows. CuPy's dot product would store all the products.
    total = v.dot(v) if isinstance(v, np.ndarray) else on_host(v.sum())
    return isfinite(total) or isfinite(on_host(max_abs(v).reshape(1))[0])


def random_stream(seed: int, purpose: Purpose, *key: int) -> np.random.Generator:
    """Return the stream of the run's `seed` and a `key` such as (worker, step); all are >= 0."""
    try:
        # These are the 32-bit words that NumPy would assemble below, far more slowly.
        entropy = array("I", (seed, 0, 0, 0, purpose, *key))
        sequence = np.random.SeedSequence(np.asarray(entropy))
    except OverflowError, TypeError:  # a part is not a single word
        sequence = np.random.SeedSequence(seed, spawn_key=(int(purpose), *key))
    return np.random.Generator(np.random.SFC64(sequence))


BLOCK_ENTRIES = 2**17  # 512 KB of float32


def ceil_div(dividend: int, divisor: int) -> int:
    """Return the quotient of two integers, rounded up."""
    return -(-dividend // divisor)


def block_slices(b: int, of: int = 1) -> Iterator[slice]:
    """Return consecutive block slices of `b` entries, aligned to multiples of `of`."""
    size = max(BLOCK_ENTRIES // of, 1) * of
    return (slice(start, min(start + size, b)) for start in range(0, b, size))


def block_slices_of(v: Array, of: int = 1) -> Iterator[slice]:
    """Return the block slices of `v` (b,): `block_slices` on the host, a single one on a device."""
    if v.size > BLOCK_ENTRIES - of and device_of(v) is None:
        return block_slices(v.size, of)
    return iter((slice(0, v.size),) if v.size else ())


def blocks_with_scratch(v: Array, dtype: Any = None) -> Iterator[tuple[slice, Array, Array]]:
    """Yield the slice, the view and an equally long scratch buffer for each block of `v` (b,).

    The scratch buffer has type `dtype` and is reused for all blocks.
    """
    xp = namespace(v)
    scratch = xp.empty(min(v.size, BLOCK_ENTRIES) if xp is np else v.size, dtype or v.dtype)
    for part in block_slices_of(v):
        yield part, v[part], scratch[: part.stop - part.start]


def has_several_blocks(v: Array) -> bool:
    """Return whether `v` (b,) is on the host and longer than a block."""
    return v.size > BLOCK_ENTRIES and device_of(v) is None


def short_blocks(v: Array) -> Iterator[tuple[slice, Array, Array]]:
    """Like `blocks_with_scratch` on the host, for a loop that keeps four vectors in the cache."""
    scratch = np.empty(BLOCK_ENTRIES // 4, v.dtype)
    for start in range(0, v.size, scratch.size):
        part = slice(start, start + scratch.size)
        block = v[part]
        yield part, block, scratch[: block.size]


def scratch_block(like: Array) -> Array:
    """Return the argument `scratch` of a `blockwise` function on vectors like `like` (b,)."""
    return namespace(like).empty_like(like[:BLOCK_ENTRIES])


def blockwise(function: Callable[..., None], like: Array) -> Callable[..., None]:
    """Return the fused `function` for vectors like `like` (b,), applied one block at a time."""
    xp = namespace(like)
    function = specialized(function, xp)
    if xp is np and len(like) > BLOCK_ENTRIES:
        return partial(_call_by_blocks, function, len(like))
    return function


def _call_by_blocks(function: Callable[..., None], b: int, *args: object, **options: bool) -> None:
    for part in block_slices(b):
        blocks = list(args)
        for position, arg in enumerate(args):
            if isinstance(arg, np.ndarray) and arg.ndim:
                is_scratch = len(arg) < b
                blocks[position] = arg[: part.stop - part.start] if is_scratch else arg[part]
        function(*blocks, **options)


def multiply_add(xp: Any, v: Array, factor: float, w: Array, out: Array) -> Array:
    """Return v factor + w in `out`, without a temporary array; `out` must not be `w`."""
    xp.multiply(v, factor, out=out)
    out += w
    return out


def max_abs(v: Array) -> Array:
    """Return max |v_j| of `v` (b,), b > 0, or NaN if non-finite, without a device transfer."""
    xp = namespace(v)
    largest = 0
    for part in block_slices_of(v):
        largest = _larger(xp, v[part].max(), v[part].min(), largest)
    return _finite_or_nan(xp, largest).astype(v.dtype, copy=False)


@fused
def _larger(xp: Any, high: Array, low: Array, so_far: Array) -> Array:
    return xp.maximum(so_far, xp.maximum(high, -low))


@fused
def _finite_or_nan(xp: Any, x: Array) -> Array:
    return xp.where(xp.isfinite(x), x, np.nan)


def l2_norm(v: Array) -> Array:
    """Return the 2-norm of `v` (b,), b > 0, avoiding overflow; NaN if `v` is non-finite."""
    xp = namespace(v)
    min_total = v.size * np.finfo(v.dtype).tiny
    with np.errstate(all="ignore"):
        # Strides would change the summation order.
        total = _sum_of_squares(xp.ascontiguousarray(v[part]) for part in block_slices_of(v))
        if xp is np and _in_range(total, min_total):  # a device computes both branches: no transfer
            return np.sqrt(total)
        largest = max_abs(v)
        scaled = _sum_of_squares(_normalized(xp, v[part], largest) for part in block_slices_of(v))
        return _root(xp, total, min_total, largest, scaled)


def _sum_of_squares(vectors: Iterator[Array]) -> Array:
    total = None
    for vector in vectors:
        total = vector @ vector if total is None else total + vector @ vector
    return np.float64(0) if total is None else total


def _in_range(total: Array, min_total: Any) -> Array:
    """Whether a sum of squares is unaffected by underflow and overflow."""
    return (total * np.finfo(total.dtype).eps > min_total) & (total < np.inf)


@fused
def _normalized(xp: Any, v: Array, largest: Array) -> Array:
    return v / xp.where(largest > 0, largest, 1)


@fused
def _root(xp: Any, total: Array, limit: Any, largest: Array, scaled: Array) -> Array:
    return xp.where(_in_range(total, limit), xp.sqrt(total), largest * xp.sqrt(scaled))


def l2_norms(v: Array, size: int) -> Array:
    """Return the 2-norm of each chunk of `size` entries of `v` (b,), b > 0; see `l2_norm`."""
    xp = namespace(v)
    norms = []
    full_end = v.size // size * size if size < v.size else 0
    for part in block_slices_of(v[:full_end], size):
        table = v[part].reshape(-1, size)
        largest = xp.abs(table).max(axis=1, keepdims=True)
        with np.errstate(invalid="ignore"):  # a chunk may contain inf
            squares = _normalized(xp, table, largest)
            squares *= squares
            norms.append(largest[:, 0] * xp.sqrt(squares.sum(axis=1)))
    if full_end < v.size:
        norms.append(l2_norm(v[full_end:]).reshape(1))
    return norms[0] if len(norms) == 1 else xp.concatenate(norms)


def indices_at_least(v: Array, least: Array) -> Array:
    """Return the ascending indices of the entries of `v` (b,) with |v_j| >= least or NaN."""
    xp = namespace(v)
    below = xp.empty(v.size, bool)
    for part, block, magnitudes in blocks_with_scratch(v):
        xp.less(xp.abs(block, out=magnitudes), least, out=below[part])
    return xp.flatnonzero(xp.logical_not(below, out=below))
