"""Blocking all-reduces of the caller's arrays, CPU tensors and numbers, also in containers.

Every call starts with an exchange of digests of its arguments, so that mismatched calls
raise on all ranks instead of hanging or mixing unrelated data. A digest also covers the failures
that its rank has seen; see runtime/failures.py.
"""

import re
import sys
from collections.abc import Mapping
from contextlib import AbstractContextManager
from functools import cache, lru_cache
from hashlib import blake2b
from itertools import count
from numbers import Integral
from typing import Any

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.comm import DONE, Request
from mpiddl.comm.collectives import auto, halving_doubling, parse_allreduce
from mpiddl.comm.collectives.blocks import blocks
from mpiddl.comm.collectives.subgroup import subgroup
from mpiddl.comm.engine import Engine
from mpiddl.comm.node import PROPOSAL
from mpiddl.comm.out_of_band import OutOfBand
from mpiddl.comm.summation import divide, sum_in_one_pass
from mpiddl.devices import device_of, is_array
from mpiddl.errors import BufferMismatch, ConfigurationError
from mpiddl.runtime import shutdown
from mpiddl.runtime.failures import Failures, require_same_failures, seen_failures
from mpiddl.runtime.nested import CONTAINERS, flatten, is_nested, rebuild
lazy from mpiddl.runtime.deadlock import collective_call
lazy from mpiddl.runtime.pauses import meet

MAX_NATIVE_BYTES = 16 << 10  # up to which `auto` calls MPI_Allreduce, without shared memory
ARGUMENTS = "the shape, dtype, op and collective of allreduce"
FLOATS = {np.dtype(np.float32): "float32", np.dtype(np.float64): "float64"}
INTEGERS = "bool", "int8", "int16", "int32", "int64", "uint8", "uint16", "uint32"  # they fit int64
EXTREMES = {"max": "maximum", "min": "minimum"}  # with their functions in NumPy and CuPy
OPS = "mean", "sum", *EXTREMES
_instance_ids = count()  # tells SharedGradients of equal shape apart


def allreduce(
    x: Array,
    comm: Any = None,
    op: object = "mean",
    collective: str = "halving_doubling",
    *,
    out: Array | None = None,
) -> Array:
    """Return the "mean", "sum", "max" or "min" (`op`) of `x` over all ranks; collective.

    >>> gradient = np.array([1.0, 2.0])
    >>> mpiddl.allreduce(gradient, collective="auto", out=gradient)  # the mean, in place
    array([1., 2.])
    >>> mpiddl.allreduce(1, op="sum") == mpiddl.size()
    True
    >>> mpiddl.allreduce({"weight": np.ones(2), "loss": 0.5})
    {'weight': array([1., 1.]), 'loss': 0.5}
    >>> mpiddl.allreduce([np.array([3, 4]), 0.5], op="max")
    [array([3, 4]), 0.5]

    Parameters
    ----------
    x : array, CPU tensor or number, or nested dicts, lists and tuples of these
        Arrays and tensors hold float32, float64, Booleans, or integers other than uint64. Keys,
        shapes and dtypes are the same on every rank. Any layout or order of keys gives the same
        result. Autograd does not record the operation.
    comm : MPICommunicator or mpi4py.MPI.Intracomm or None
        Defaults to COMM_WORLD. The duplicates made for an mpi4py communicator are reused until it
        is freed.
    op : str or mpi4py.MPI.Op
        "mean", "sum", "max" or "min"; or `MPI.SUM`, `MPI.MAX` or `MPI.MIN`. A NaN on any rank is
        the maximum and the minimum.
    collective : str
        ``auto`` (recommended), or another algorithm from `comm/collectives`, such as ``ring``.
        Extremes and sums of integer arrays always use the default.
    out : array or CPU tensor, or containers of these, optional
        Receives the result, whose keys, shape, dtype and device it has. It may be `x`.

    Returns
    -------
    array, tensor or float, or containers of these
        `out`, or else a new C-contiguous array or tensor like `x`, or a float for a Python number
        or a NumPy integer. Arrays of integers and Booleans give int64, or a mean in float64. The
        result is bitwise identical on all ranks.

    Raises
    ------
    BufferMismatch
        On all ranks, if `x` or `out` is not as described, or is masked.
    ConfigurationError
        On all ranks, if they disagree on keys, shape, dtype, `op` or `collective`, or one of the
        last two is unknown.
    """
    if shutdown.open_sessions:
        with _during_training("mpiddl.allreduce()", comm):
            return _guarded_allreduce(x, comm, op, collective, out)
    return _guarded_allreduce(x, comm, op, collective, out)


def _guarded_allreduce(x: Array, comm: Any, op: object, collective: str, out: Array) -> Array:
    """Do the work of `allreduce`; a failure on only some ranks ends the job."""
    cached = None if isinstance(comm, OutOfBand) else _cache_lookup()(comm)
    mpi_comm = cached.comm if cached else comm
    op = op if type(op) is str else _name_of(op)
    try:
        if collective == "auto" and (op == "mean" or op == "sum") and _are_plain_arrays(x, out):
            _allreduce_auto(mpi_comm, x, out, op, seen_failures())
            return out
        reduce = _allreduce_container if isinstance(x, CONTAINERS) else _allreduce
        return reduce(x, mpi_comm, op, str(collective).strip(), out)
    except BaseException as error:
        if cached:
            cached.fail(error)
        raise


def _during_training(call: str, comm: object) -> AbstractContextManager[None]:
    """Let asynchronous workers take the steps that they have left; return the `call`'s context."""
    from mpiddl.comm.mpi import members_of  # lazy imports: they need MPI and the training core

    ranks = members_of(comm)
    if sessions := [session for session in shutdown.open_sessions if session._allows_pauses]:
        meet(sessions, ranks)
    return collective_call(call, ranks)


@cache
def _cache_lookup() -> Any:
    from mpiddl.comm.mpi import cached_communicator  # lazy import: it initializes MPI

    return cached_communicator


def _allreduce(x: Array, comm: Any, op: str, collective: str, out: Array | None) -> Array:
    try:
        source = _as_source(x, op)
        target = None if out is None else _as_target(out, source)
    except BufferMismatch as error:
        _require_same_arguments(comm, str(error))
        raise

    on_host = isinstance(source, np.ndarray)
    direct = target is not None and target.flags.c_contiguous
    total: Array = target if direct else namespace(source).empty(source.shape, source.dtype)
    adds_floats = op in ("mean", "sum") and source.dtype.kind == "f"
    if collective == "auto" and on_host and adds_floats:
        if np.may_share_memory(source, total):
            total[...], source = source, total  # free if they are the same view
        _allreduce_auto(comm, source, total, op, seen_failures())
    else:
        where = () if on_host or collective not in ("auto", "native") else ("on a device",)
        _require_same_arguments(comm, source.shape, source.dtype, op, collective, *where)
        _require_op(op, OPS)
        algorithm = parse_allreduce(collective, comm.size)
        if not adds_floats:  # other collectives may hand over to MPI, whose maximum can drop a NaN
            algorithm = halving_doubling.allreduce
        ranks = _combining_by(EXTREMES[op], comm) if op in EXTREMES else comm
        total[...] = source
        Engine(comm).run(algorithm(ranks, total.reshape(-1)))
        if op == "mean":
            total /= comm.size

    if target is not None:
        if not direct:
            target[...] = total
        _mark_changed(out)
        return out
    if _is_tensor(x):
        return sys.modules["torch"].from_numpy(total)
    return float(total) if _is_number(x) else total


def _combining_by(function: str, comm: Any) -> Any:
    """Return a communicator whose collectives apply the array `function` instead of adding."""

    def combine(target: Array, other: Array) -> Request:
        getattr(namespace(target), function)(target, other, out=target)
        return DONE

    ranks: Any = subgroup(comm, range(comm.size))
    ranks.add = combine
    return ranks


def _allreduce_container(x: Any, comm: Any, op: str, collective: str, out: Any) -> Any:
    if not is_nested(x):
        return _allreduce_dict(x, comm, op, collective, out)

    try:
        leaves = flatten(x)
        targets = None if out is None else flatten(out)
    except ConfigurationError as error:
        _require_same_arguments(comm, str(error))
        raise
    totals = _allreduce_dict(leaves, comm, op, collective, targets)
    return rebuild(x, totals) if out is None else out


def _allreduce_dict(
    x: Mapping[Any, Array], comm: Any, op: str, collective: str, out: Array | None
) -> Array:
    """Reduce each entry of `x`; `out` changes only if all succeed."""
    keys = sorted(x, key=str)
    try:
        entries = [_describe_entry(key, x, out, op) for key in keys]
    except BufferMismatch as error:
        _require_same_arguments(comm, str(error))
        raise
    _require_same_arguments(comm, f"a dict of {', '.join(entries) or 'nothing'};", op, collective)

    # Not in place, since entries may share their memory, as tied weights do.
    totals = {key: _allreduce(x[key], comm, op, collective, None) for key in keys}
    if out is None:
        return {key: totals[key] for key in x}
    for key, total in totals.items():
        _as_array(out[key])[...] = _as_array(total)
        _mark_changed(out[key])
    return out


def _describe_entry(key: object, x: Mapping[object, Array], out: Array | None, op: str) -> str:
    """Return the key, shape and dtype of an entry; BufferMismatch if it cannot be reduced."""
    if out is not None and not (isinstance(out, Mapping) and out.keys() == x.keys()):
        raise BufferMismatch("out must have the same keys and lengths as x, or be None")
    try:
        source = _as_source(x[key], op)
        if out is not None:
            _as_target(out[key], source)
    except BufferMismatch as error:
        raise BufferMismatch(f"in the entry {key!r}, {error}") from None
    return f"{key} {source.shape} {source.dtype}"


def _mark_changed(out: Array) -> None:
    if _is_tensor(out):  # so that autograd notices the change of a saved tensor
        sys.modules["torch"].autograd.graph.increment_version(out)


def _are_plain_arrays(x: Any, out: Any) -> bool:
    """Return whether `_allreduce_auto` needs no conversion; quick, and False if in doubt."""
    return (
        type(x) is type(out) is np.ndarray
        and x.dtype is out.dtype
        and x.dtype in FLOATS
        and x.shape == out.shape
        and out.flags.carray
        and (x is out or x.base is out.base is None or not np.may_share_memory(x, out))
    )


def _allreduce_auto(comm: Any, x: Array, out: Array, op: str, failures: Failures) -> None:
    """Reduce a NumPy array into a C-contiguous `out`, which is x or does not overlap it."""
    text, digest = _signature(failures, x.shape, x.dtype, op, "auto")
    flat = out.ravel()
    divisor = comm.size if op == "mean" else 1
    source = flat if x is out else x.ravel()

    done = comm.reduce_if_same(digest, source, flat, divisor)
    if done:
        transfers = halving_doubling.transfers(comm.rank, comm.size, x.size, x.itemsize)
        comm.traffic.count_shared(transfers)
    elif done is False or not comm.all_equal(digest):
        _require_same_call(comm, text)
        _allreduce_auto(comm, x, out, op, failures=())
    elif comm.node(blocking=True).has_buffer:  # the first call has just allocated it
        _allreduce_auto(comm, x, out, op, failures)
    elif x.nbytes <= MAX_NATIVE_BYTES:
        comm.native_sum(source, flat)
        divide(flat, divisor)
    else:
        Engine(comm).run(auto.allreduce(comm, source, out=flat, mean=op == "mean"))


def _name_of(op: object) -> str:
    """Return an operation as text that is equal on all ranks, and so has no address."""
    mpi = sys.modules.get("mpi4py.MPI")
    if mpi and isinstance(op, mpi.Op):
        for name in "sum", *EXTREMES:
            if op == getattr(mpi, name.upper()):
                return name
    return re.sub(r" at 0x[\da-f]+", "", str(op))


def _require_op(op: str, known: tuple[str, ...]) -> None:
    if op not in known:
        raise ConfigurationError(f"allreduce op must be {' or '.join(known)}, got {op!r}")


def _is_tensor(x: object) -> bool:
    torch = None if type(x) is np.ndarray else sys.modules.get("torch")
    return isinstance(x, getattr(torch, "Tensor", ()))


def _is_number(x: object) -> bool:
    return isinstance(x, (int, float, np.integer, np.bool_)) and not isinstance(x, np.floating)


def _as_source(x: Any, op: str) -> Array:
    """Like `_as_array`, but widen integers to the result's dtype, since narrow ones would wrap."""
    array = _as_array(x)
    if array.dtype.kind == "f":
        return array
    return array.astype(np.float64 if op == "mean" else np.int64)


def _as_array(x: Any) -> Array:
    """Return `x` as a NumPy or device array, sharing its memory if it has any."""
    if type(x) is np.ndarray and x.dtype in FLOATS:
        return x

    if _is_number(x):
        if isinstance(x, Integral) and abs(int(x)) > 2**53:
            raise BufferMismatch(
                "allreduce sums integers as float64, which is exact only up to 2**53: pass float(x)"
            )
        return np.array(x, np.float64)

    prefix = "masked " if isinstance(x, np.ma.MaskedArray) else ""
    dtype = prefix + str(getattr(x, "dtype", type(x).__name__))
    if dtype.removeprefix("torch.") not in (*FLOATS.values(), *INTEGERS):
        if dtype == "uint64":
            remedy = "x.astype(numpy.int64)"
        elif _is_tensor(x):
            remedy = "x.float() or x.item()"
        elif dtype.startswith("masked"):
            remedy = "x.filled(0.0)"
        elif is_array(x) and device_of(x) is not None:
            remedy = "x.astype(float)"
        else:
            remedy = "numpy.asarray(x, float)"
        raise BufferMismatch(
            "allreduce requires arrays of float32, float64 or integers that fit int64, got "
            f"{dtype}: pass {remedy}"
        )

    if _is_tensor(x):
        try:
            return x.detach().numpy()
        except (TypeError, RuntimeError) as error:
            raise BufferMismatch(
                f"allreduce requires dense CPU tensors, got {x.layout} on {x.device.type}: pass "
                "x.to_dense().cpu(), or cupy.from_dlpack(x.detach()) for a CUDA tensor"
            ) from error
    return np.asarray(x) if isinstance(x, np.generic) or device_of(x) is None else x


def _as_target(out: Any, source: Array) -> Array:
    try:
        target = _as_array(out)
    except BufferMismatch:
        found = f"{type(out).__name__} {getattr(out, 'dtype', '')}".strip()
    else:
        if target is not out and np.isscalar(out):
            found = "a number"
        elif target.shape != source.shape or target.dtype != source.dtype:
            found = f"shape {target.shape} and dtype {target.dtype}"
        elif device_of(target) != device_of(source):
            found = "an array on another device"
        elif not getattr(target.flags, "writeable", True):
            found = "a read-only array"
        elif not target.flags.c_contiguous and _is_broadcast(target):
            found = "a broadcast view"
        else:
            return target

    raise BufferMismatch(
        f"out must be a writable array of shape {source.shape} and dtype {source.dtype} on the "
        f"device of x, got {found}"
    )


def _is_broadcast(x: Array) -> bool:
    return any(size > 1 and not stride for size, stride in zip(x.shape, x.strides, strict=True))


@lru_cache(maxsize=1024)
def _signature(failures: Failures, *arguments: object) -> tuple[str, bytes]:
    text = " ".join(map(str, arguments))
    return text, blake2b(ascii((text, failures)).encode(), digest_size=PROPOSAL.size).digest()


def _require_same_arguments(comm: Any, *arguments: object) -> None:
    """Wait for all ranks; raise ConfigurationError on all unless their `arguments` are equal."""
    text, digest = _signature(seen_failures(), *arguments)
    if not comm.all_equal(digest):
        _require_same_call(comm, text)


def _require_same_call(comm: Any, text: str) -> None:
    """After unequal digests, return only if they differ by a failed trainer of some ranks alone."""
    require_same_failures(comm)
    comm.require_equal(ARGUMENTS, text)


class SharedGradient:
    """An array in node-shared memory, all-reduced without copies; construction is collective.

    Compute the gradient in `array` and call `allreduce`. Each rank sums one shard of its peers'
    arrays into a result of which the node has one copy. The arrays are valid until MPI_Finalize.

    `shape` and `dtype` (float32 or float64) are the same on every rank; `comm` is as in
    `mpiddl.allreduce`. If shared memory is short, the attribute `zero_copy` is False: the arrays
    are then private, and reduced by ``auto``.

    >>> weights = np.zeros(2)
    >>> gradient = mpiddl.SharedGradient(weights.shape, weights.dtype)
    >>> gradient.array[:] = [1.0, 2.0]
    >>> weights -= 0.1 * gradient.allreduce()
    >>> weights
    array([-0.1, -0.2])
    """

    def __init__(self, shape: Any, dtype: Any = np.float32, comm: Any = None) -> None:
        mpi_comm: Any = comm if isinstance(comm, OutOfBand) else _cache_lookup()(comm).comm
        try:
            like = np.broadcast_to(np.zeros((), dtype), shape)
            if like.dtype not in FLOATS:
                raise TypeError(f"unsupported dtype {like.dtype}")
        except (TypeError, ValueError) as error:
            message = (
                "SharedGradient requires nonnegative integer dimensions and NumPy's float32 or "
                f"float64, got shape {shape!r} and dtype {dtype!r}"
            )
            _require_same_arguments(mpi_comm, message)
            raise BufferMismatch(message) from error

        self._comm = mpi_comm
        self._name = f"SharedGradient {like.shape} {like.dtype}"
        _require_same_arguments(mpi_comm, self._name)

        self._node = node = mpi_comm.node(blocking=True)
        try:
            table = mpi_comm.windows.zeros(node.size + 1, like.size, like.dtype)
        except ConfigurationError:
            table = None
        everyone = mpi_comm.allgather((table is not None, next(_instance_ids)))
        self._name += f" number {everyone[0][1]}"
        self.zero_copy = all(allocated for allocated, _ in everyone)

        self._table = table if self.zero_copy else np.zeros((2, like.size), like.dtype)
        self._array = self._table[node.index if self.zero_copy else 0].reshape(like.shape)
        self._result = self._table[-1].reshape(like.shape)
        self._result.flags.writeable = False

    @property
    def array(self) -> Array:
        """The local contribution, initially zeros; assigning to it copies the values in."""
        return self._array

    @array.setter
    def array(self, values: Array) -> None:
        self._array[...] = values

    def allreduce(self, op: object = "mean") -> Array:
        """Return the "mean" or "sum" of all ranks' `array`, which is unchanged; collective.

        The result is read-only, and the next call overwrites it. It is bitwise identical on all
        ranks, but may be rounded differently from that of `mpiddl.allreduce`.
        """
        comm = self._comm
        node = self._node
        table = self._table

        op = op if type(op) is str else _name_of(op)
        if shutdown.open_sessions:
            with _during_training("SharedGradient.allreduce()", comm):
                self._barrier(op)
        else:
            self._barrier(op)
        _require_op(op, ("mean", "sum"))
        mean = op == "mean"
        if not self.zero_copy:
            Engine(comm).run(auto.allreduce(comm, table[0], out=table[1], mean=mean))
            return self._result

        shards = blocks(table[-1], node.num_shards)
        divisor = comm.size if mean else 1
        if node.index < node.num_shards:
            own_shard = shards[node.index]
            start = sum(shard.size for shard in shards[: node.index])
            rows = table[:-1, start : start + own_shard.size]
            add = sum_in_one_pass if node.size >= 4 else node.sum
            if len(node.groups) == 1:
                add(rows, own_shard, divisor)
            else:
                add(rows, own_shard, 1)
                Engine(comm).run(auto.between_nodes(comm, node, own_shard, 0, divisor))

        auto.count_shards(comm, node, shards)
        self._barrier(op)
        return self._result

    def _barrier(self, op: str) -> None:
        self._comm.sync_memory()
        _require_same_arguments(self._comm, self._name, op)
        self._comm.sync_memory()
