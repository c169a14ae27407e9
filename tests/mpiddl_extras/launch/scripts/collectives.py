"""Check every operation of the default process group against values computed on one rank."""

from datetime import timedelta
from functools import reduce

import pytest
import torch
import torch.distributed as dist
from torch.distributed import ReduceOp

FLOATS = (torch.float16, torch.bfloat16, torch.float32, torch.float64)
INTEGERS = (torch.uint8, torch.int8, torch.int16, torch.int32, torch.int64)
FOLDS = [
    (ReduceOp.SUM, torch.add, (*FLOATS, *INTEGERS, torch.bool, torch.complex64)),
    (ReduceOp.PRODUCT, torch.mul, (*FLOATS, *INTEGERS)),
    (ReduceOp.MIN, torch.minimum, (*FLOATS, *INTEGERS, torch.bool)),
    (ReduceOp.MAX, torch.maximum, (*FLOATS, *INTEGERS, torch.bool)),
    (ReduceOp.BAND, torch.bitwise_and, (*INTEGERS, torch.bool)),
    (ReduceOp.BOR, torch.bitwise_or, (*INTEGERS, torch.bool)),
    (ReduceOp.BXOR, torch.bitwise_xor, INTEGERS),
]


def of(rank, shape=(2, 3), dtype=torch.float32):
    """The input of `rank`: small integers, whose sums and products are exact in every dtype."""
    return torch.randint(-3, 4, shape, generator=torch.Generator().manual_seed(rank)).to(dtype)


def same(found, expected):
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


def reductions(rank, ranks):
    for op, fold, dtypes in FOLDS:
        for dtype in dtypes:
            dist.all_reduce(x := of(rank, (70,), dtype), op)
            same(x, reduce(fold, (of(one, (70,), dtype) for one in ranks)))
    for shape in ((), (0,), (300, 400)):
        dist.all_reduce(x := of(rank, shape), ReduceOp.AVG)
        same(x, sum(of(one, shape) for one in ranks) / len(ranks))
    total = sum(map(of, ranks))
    dist.all_reduce((x := of(rank))[:, 1])
    same(x, torch.where(torch.arange(3) == 1, total, of(rank)))
    work = dist.all_reduce(x := of(rank).requires_grad_(), async_op=True)
    same(work.get_future().wait()[0], total)
    dist.all_reduce(x := of(rank).to_sparse())
    same(x.to_dense(), total)
    dist.reduce(x := of(rank), ranks[-1])
    same(x, total if rank == ranks[-1] else of(rank))
    total = sum(of(one, (2 * len(ranks), 3)) for one in ranks).chunk(len(ranks))[rank]
    dist.reduce_scatter_tensor(x := torch.empty(2, 3), whole := of(rank, (2 * len(ranks), 3)))
    same([x, whole], [total, of(rank, whole.shape)])
    dist.reduce_scatter(x := torch.empty(2, 3), [*whole.chunk(len(ranks))])
    same(x, total)


def movements(rank, ranks):
    size, last = len(ranks), ranks[-1]
    for dtype in (torch.bfloat16, torch.bool, torch.complex64, torch.int64):
        everyone = [of(one, dtype=dtype) for one in ranks]
        dist.broadcast((x := everyone[rank].clone()).T, last)
        same(x, everyone[last])
        dist.all_gather(parts := [torch.empty(3, 2, dtype=dtype).T for _ in ranks], everyone[rank])
        same(parts, everyone)
        for expected in (torch.cat(everyone), torch.stack(everyone)):
            dist.all_gather_into_tensor(x := torch.empty_like(expected), everyone[rank])
            same(x, expected)
        parts = [torch.empty_like(one) for one in everyone] if rank == last else None
        dist.gather(everyone[rank], parts, last)
        same(parts, everyone if rank == last else None)
        dist.scatter(x := torch.empty_like(everyone[0]), parts, last)
        same(x, everyone[rank])
    dist.all_to_all(parts := [torch.empty(2, 3) for _ in ranks], [of(9 * rank + r) for r in ranks])
    same(parts, [of(9 * one + rank) for one in ranks])
    dist.all_to_all_single(x := torch.empty(size, 3), of(rank, (size, 3)))
    same(x, torch.stack([of(one, (size, 3))[rank] for one in ranks]))
    sent = torch.full((sum(ranks),), rank)  # r entries for rank r
    dist.all_to_all_single(x := sent.new_empty(rank * size), sent, [rank] * size, [*ranks])
    same(x, torch.arange(size).repeat_interleave(rank))


def objects(rank, ranks):
    values = [{"rank": "x" * one} for one in ranks]
    dist.all_gather_object(found := [None] * len(ranks), values[rank])
    assert found == values
    dist.gather_object(values[rank], found := [None] * len(ranks) if rank == 1 else None, 1)
    assert found == (values if rank == 1 else None)
    dist.broadcast_object_list(found := [values[rank]], 1)
    assert found == [values[1]]
    dist.scatter_object_list(found := [None], values if rank == 1 else None, 1)
    assert found == [values[rank]]
    if rank == 1:
        dist.send_object_list(values, 0)
    elif rank == 0:
        assert dist.recv_object_list(found := [None] * len(ranks), 1) == 1
        assert found == values


def messages(rank, ranks):
    right, left, shape = (rank + 1) % len(ranks), (rank - 1) % len(ranks), (400, 300)
    sends = [dist.isend(of(rank + tag, shape), right, tag=tag) for tag in (1, 2)]
    dist.recv(x := torch.empty(300, 400).T, left, tag=2)
    same(x, of(left + 2, shape))
    assert dist.recv(x, tag=1) == left
    same(x, of(left + 1, shape))
    ring = [dist.P2POp(dist.irecv, x, left), dist.P2POp(dist.isend, of(rank, shape), right)]
    for work in [*sends, *dist.batch_isend_irecv(ring)]:
        work.wait()
        assert work.is_completed()
    same(x, of(left, shape))


def extremes_of_nan(rank, ranks):
    for op, extreme in ((ReduceOp.MAX, ranks[-1]), (ReduceOp.MIN, 0)):
        for dtype in FLOATS:
            x = torch.full([len(ranks) + 1], rank, dtype=dtype)
            x[rank] = torch.nan
            dist.all_reduce(x, op)
            assert x[:-1].isnan().all()
            assert x[-1] == extreme


def short_forms(rank, ranks):
    """Call the group's own methods, with single tensors and plain options."""
    group = dist.group.WORLD
    everyone = [of(peer) for peer in ranks]
    largest = reduce(torch.maximum, everyone)
    timeout = timedelta(minutes=5)
    group.broadcast(x := of(rank), 1).wait()
    same(x, of(1))
    group.allreduce([x := of(rank)], ReduceOp.MAX).wait()
    same(x, largest)
    group.allreduce(timeout=timeout, tensor=(x := of(rank))).wait()
    same(x, sum(everyone))
    group.reduce(x := of(rank), 1, ReduceOp.MAX, timeout).wait()
    same(x, largest if rank == 1 else of(rank))
    parts = [torch.zeros(2, 3) for _ in ranks]
    group.allgather(input_tensor=of(rank), output_tensors=parts).wait()
    same(parts, everyone)
    parts = [torch.zeros(2, 3) for _ in ranks] if rank == 1 else []
    group.gather(parts, of(rank), root=1).wait()
    group.scatter(x := torch.zeros(2, 3), parts, 1).wait()
    same(x, of(rank))
    group.reduce_scatter(x, everyone, op=ReduceOp.SUM).wait()
    same(x, len(ranks) * of(rank))
    x = torch.zeros(len(ranks))
    group.alltoall_base(x, torch.full_like(x, rank), [], [], timeout).wait()
    assert x.tolist() == [*ranks]
    group.barrier(timeout=timeout).wait()
    group.monitored_barrier()


def subgroups(rank, ranks):
    members = [ranks[0], ranks[-1]]
    group = dist.new_group(members)
    if rank in members:
        dist.all_reduce(x := of(rank), group=group)
        same(x, sum(map(of, members)))
        dist.broadcast(x := of(rank), members[1], group)
        same(x, of(members[1]))
        dist.destroy_process_group(group)
    mesh = dist.device_mesh.init_device_mesh("cpu", (len(ranks), 1))
    dist.all_reduce(x := of(rank), group=mesh.get_group(0))
    same(x, sum(map(of, ranks)))
    dist.barrier()


def refusals(rank, ranks):
    from mpiddl import BufferMismatch, ConfigurationError

    for call in (
        lambda: dist.all_reduce(torch.ones(1 + rank)),
        lambda: dist.all_reduce(torch.ones(1), ReduceOp.MAX if rank else ReduceOp.SUM),
        lambda: dist.broadcast(torch.ones(1, dtype=torch.int32 if rank else torch.float32), 0),
        lambda: dist.barrier() if rank else dist.broadcast(torch.ones(1), 0),
    ):
        with pytest.raises(ConfigurationError, match="same torch.distributed calls"):
            call()
    with pytest.raises(ConfigurationError, match="ReduceOp.BAND on torch.float32"):
        dist.all_reduce(torch.ones(1), ReduceOp.BAND)
    with pytest.raises(ConfigurationError, match="allgather_coalesced"):
        dist.all_gather_coalesced([[torch.ones(1)] for _ in ranks], [torch.ones(1)])
    with pytest.raises(ConfigurationError, match="tag 2147483648"):
        dist.group.WORLD.send([torch.ones(1)], 0, 2**31)
    with pytest.raises(BufferMismatch, match="cannot be split"):
        dist.all_to_all_single(torch.ones(len(ranks) + 1), torch.ones(len(ranks) + 1))
    if rank == 1:
        dist.send(torch.ones(1), 0)
    elif rank == 0:
        with pytest.raises(BufferMismatch, match="sent 4 bytes to a tensor of 8"):
            dist.recv(torch.ones(2), 1)


def check_all():
    checks = reductions, extremes_of_nan, movements, objects, messages, short_forms, subgroups
    for check in (*checks, refusals):
        check(dist.get_rank(), range(dist.get_world_size()))


if __name__ == "__main__":
    dist.init_process_group("nccl", init_method="env://")
    check_all()
    dist.monitored_barrier(dist.new_group(backend="gloo"))
    dist.destroy_process_group()
