"""The public all-reduce: any memory layout gives the result of its C-contiguous copy."""

import re
from collections import namedtuple

import numpy as np
import pytest
from mpi4py import MPI

import mpiddl
from mpiddl.comm.mpi import cached_communicator
from mpiddl.errors import BufferMismatch, ConfigurationError

pytestmark = pytest.mark.mpi

LAYOUTS = {
    "plain": lambda a: a,
    "transposed": lambda a: a.T,
    "strided": lambda a: a[::2, 1::2],
    "reversed": lambda a: a[::-1, ::-1],
    "fortran": np.asfortranarray,
    "column": lambda a: a[:, 2],
    "empty": lambda a: a[:0],
    "scalar": lambda a: a[1, 1, ...],
}


@pytest.mark.sampled
@pytest.mark.enough(3)
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("op", ["mean", "sum"])
def test_any_layout(comm, layout, dtype, op):
    def of(rank):
        return LAYOUTS[layout](np.arange(24, dtype=dtype).reshape(4, 6) * (rank + 1))

    x = of(comm.rank)
    x.flags.writeable = False
    total = mpiddl.allreduce(x, comm, op)
    factor = sum(range(1, comm.size + 1)) / (comm.size if op == "mean" else 1)
    assert np.allclose(total, of(0) * factor, rtol=1e-6)
    assert total.shape == x.shape
    assert total.dtype == dtype
    assert total.flags.c_contiguous
    assert np.array_equal(x, of(comm.rank))


DTYPES = ["uint64", ">i4", ">f4", ">f8", "float16", "longdouble"]
DTYPES += ["complex64", "complex128", "object", "U3", "M8[s]"]


@pytest.mark.enough(3)
@pytest.mark.parametrize("dtype", DTYPES)
def test_other_dtypes_are_rejected_on_all_ranks_by_name(comm, dtype):
    with pytest.raises(BufferMismatch, match=re.escape(f"got {np.dtype(dtype)}")):
        mpiddl.allreduce(np.zeros(3, dtype), comm)


@pytest.mark.enough(3)
@pytest.mark.parametrize("collective", ["auto", "ring", "native"])
@pytest.mark.parametrize("op", ["mean", "sum", "max", "min"])
def test_integers_neither_wrap_nor_round(comm, op, collective):
    ranks = np.arange(comm.size)[:, None]
    for rows in ranks > [-1, 0], (255 - ranks).astype("u1"), ranks * [1, -1] + 2**59 + 1:
        expected = getattr(rows if op == "mean" else rows.astype(np.int64), op)(axis=0)
        total = mpiddl.allreduce(rows[comm.rank], comm, op, collective)
        assert total.dtype == expected.dtype
        assert total.tolist() == (pytest.approx(expected) if op == "mean" else expected.tolist())

        out = {"counts": np.zeros_like(expected)}
        mpiddl.allreduce({"counts": rows[comm.rank]}, comm, op, collective, out=out)
        assert np.array_equal(out["counts"], total)


def test_an_out_that_could_wrap_is_rejected(comm):
    x = np.ones(2, np.int8)
    with pytest.raises(BufferMismatch, match="dtype int64"):
        mpiddl.allreduce(x, comm, "sum", out=x)


@pytest.mark.enough(3)
@pytest.mark.parametrize(("op", "name"), [("max", "max"), ("min", "min"), (MPI.MAX, "max")])
def test_extremes_keep_a_nan_of_any_rank(comm, op, name):
    rows = np.random.default_rng(0).normal(size=(comm.size, 20)).astype(np.float32)
    np.fill_diagonal(rows, np.nan)
    x = rows[comm.rank].copy()
    assert mpiddl.allreduce(x, comm, op, "auto", out=x) is x
    assert np.array_equal(x, getattr(rows, name)(axis=0), equal_nan=True)
    assert mpiddl.allreduce(comm.rank, comm, op) == (comm.size - 1 if name == "max" else 0)


@pytest.mark.enough(3)
def test_containers_keep_their_structure(comm):
    Pair = namedtuple("Pair", "w b")
    x = {"layers": [Pair(np.ones(2), 1.0), (np.arange(2), [])], 7: [1, 2.0]}
    total = mpiddl.allreduce(x, comm, "sum")
    n = comm.size
    expected = {"layers": [Pair(np.full(2, 1.0 * n), 1.0 * n), (np.arange(2) * n, [])]}
    assert repr(total) == repr(expected | {7: [1.0 * n, 2.0 * n]})

    out = [(np.ones(2),), np.ones(1)]
    assert mpiddl.allreduce(out, comm, "sum", out=out) is out
    assert out[0][0].tolist() == [n, n]


def test_only_nested_entries_are_named_by_paths(comm):
    flat = {"a.0": 1.0, ("a", 0): 2.0, 1: 3.0, "1": 4.0}
    assert mpiddl.allreduce(flat, comm) == flat
    with pytest.raises(ConfigurationError, match="path"):
        mpiddl.allreduce({"a.0": 1.0, "a": [2.0]} if comm.rank == 0 else flat, comm)


@pytest.mark.parametrize("all_ranks", [True, False])
def test_masked_arrays_are_rejected(comm, all_ranks):
    masked = all_ranks or comm.rank == comm.size - 1
    x = np.ma.masked_array(np.ones(3), [0, 1, 0]) if masked else np.ones(3)
    kind = BufferMismatch if all_ranks or comm.size == 1 else ConfigurationError
    with pytest.raises(kind, match="masked float64"):
        mpiddl.allreduce(x, comm)


def test_an_unknown_op_is_rejected(comm):
    with pytest.raises(ConfigurationError, match="'prod'"):
        mpiddl.allreduce(np.zeros(3), comm, "prod")


@pytest.mark.parametrize("collective", ["auto", "ring"])
def test_the_sum_of_mpi4py_is_a_sum(comm, collective):
    assert mpiddl.allreduce(np.ones(1), comm, MPI.SUM, collective) == comm.size
    shared = mpiddl.SharedGradient(1, comm=comm)
    shared.array = 1
    assert shared.allreduce(MPI.SUM) == comm.size
    with pytest.raises(ConfigurationError, match="must be mean or sum"):
        shared.allreduce(MPI.MAX)
    for other in MPI.PROD, lambda a, b: a + b:
        with pytest.raises(ConfigurationError, match="must be mean or sum"):
            mpiddl.allreduce(np.ones(1), comm, other, collective)


def test_mismatched_shapes_are_rejected(comm):
    if comm.size == 1:
        pytest.skip("one rank cannot disagree")
    with pytest.raises(ConfigurationError, match="shape"):
        mpiddl.allreduce(np.zeros(3 + comm.rank), comm)


@pytest.mark.parametrize(
    "odd",
    [
        {"x": np.zeros(3, np.float32)},
        {"x": np.zeros(3, np.uint64)},
        {"x": [0.0, 0.0, 0.0]},
        {"op": "sum"},
        {"collective": "auto"},
        {"out": np.zeros(4)},
        {"op": "max"},
        {"collective": "ring"},
        {"collective": "nosuch"},
    ],
    ids=str,
)
def test_mismatched_arguments_are_rejected_on_all_ranks(comm, odd):
    if comm.size == 1:
        pytest.skip("one rank cannot disagree")
    asked = {"x": np.zeros(3)} | (odd if comm.rank == comm.size - 1 else {})
    with pytest.raises(ConfigurationError, match="ranks disagree on the shape, dtype, op"):
        mpiddl.allreduce(comm=comm, **asked)


@pytest.mark.enough(3)
@pytest.mark.parametrize("collective", ["auto", "ring"])
def test_out_may_have_any_layout_and_overlap_the_input(comm, collective):
    for b in (0, 5, 200_000):
        expected, memory = np.arange(b) + (comm.size - 1) / 2, np.zeros(2 * b + 1)
        x = memory[:b]
        for out in (np.empty(b), x, memory[1 : b + 1], memory[1::2], x[::-1]):
            x[...] = np.arange(b) + comm.rank
            assert mpiddl.allreduce(x, comm, collective=collective, out=out) is out
            assert np.array_equal(out, expected)
    native = collective == "auto" and not (comm.size > 1 and comm.node(blocking=True).has_buffer)
    assert comm.traffic.native_bytes == (200 if native else 0)


@pytest.mark.enough(3)
def test_an_unsuitable_out_is_rejected(comm):
    for out in (np.zeros(2), np.zeros((), "f4"), np.broadcast_to(0.0, ()), 0.0, np.float64(0), []):
        with pytest.raises(BufferMismatch, match="out must be a writable array"):
            mpiddl.allreduce(np.zeros(()), comm, out=out)


@pytest.mark.enough(3)
def test_numbers(comm):
    total = mpiddl.allreduce((1, 1.0, np.int64(1))[comm.rank], comm, "sum", "auto")
    assert type(total) is float
    assert total == comm.size
    assert mpiddl.allreduce(np.float32(2), comm).dtype == np.float32
    with pytest.raises(BufferMismatch, match="exact only"):
        mpiddl.allreduce(2**53 + 1, comm)


@pytest.mark.enough(2)
def test_cpu_tensors(comm):
    torch = pytest.importorskip("torch")
    x = torch.full((2, 3), 2.0, requires_grad=True)
    assert torch.equal(mpiddl.allreduce(x.T, comm, "sum"), x.T * comm.size)
    assert mpiddl.allreduce(x.sum(), comm).item() == 12
    assert mpiddl.allreduce(x, comm, "sum", "auto", out=x) is x
    assert (x == 2 * comm.size).all()
    assert torch.equal(mpiddl.allreduce(x.int(), comm, "sum"), x.long() * comm.size)
    for bad in (x.bfloat16(), x.to_sparse(), x.to("meta")):
        with pytest.raises(BufferMismatch, match=r"pass x\."):
            mpiddl.allreduce(bad, comm)


def test_an_mpi4py_communicator_is_set_up_once_and_released_with_it(windows):
    raw, x = MPI.COMM_WORLD.Dup(), np.ones(50_000)
    assert (mpiddl.allreduce(x, raw, "sum", "auto") == raw.size).all()
    ours = cached_communicator(raw).comm
    if raw.size > 1:  # one rank would call MPI_Allreduce, the others use shared memory
        with pytest.raises(ConfigurationError, match="disagree"):
            mpiddl.allreduce(x if raw.rank else x[:3], raw, "sum", "auto")
    assert mpiddl.allreduce(1, raw) == 1
    assert cached_communicator(raw).comm is ours
    raw.Free()
    assert windows or MPI.COMM_WORLD.size == 1
    assert not any(windows)
    for closed in (raw, ours):
        with pytest.raises(ConfigurationError, match="closed"):
            mpiddl.allreduce(x, closed)
