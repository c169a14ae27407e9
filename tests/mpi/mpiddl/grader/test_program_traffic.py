"""Under the grader's limits, a right program computes the same, and its bytes are counted.

Plain mpi4py is the reference. Each entry that a rank sends has the rank's number as its integer
part, so the arrays of the plain run also show how much went from each rank to each other.
"""

import pickle
import threading
from contextlib import nullcontext

import numpy as np
import pytest

pytestmark = [pytest.mark.mpi, pytest.mark.enough(3)]

ENTRIES = 120
EMPTY = -1.0
COUNT = 4
TAGS = range(2)


@pytest.fixture
def MPI():
    from mpi4py import MPI

    return MPI


@pytest.fixture
def world(MPI):
    comm = MPI.COMM_WORLD.Dup()
    yield comm
    comm.Free()


def run(world, program, *, followed):
    """Return the program's two arrays, and the bytes that were counted between the ranks."""
    from mpiddl.grader.traffic import Traffic

    out = world.rank + np.arange(ENTRIES) / ENTRIES
    into = np.full(ENTRIES, EMPTY)
    nbytes = np.zeros((world.size, world.size))
    with Traffic(world, nbytes).recording() if followed else nullcontext():
        program(out, into)
    return out, into, world.allreduce(nbytes)


def check(world, program, *, messages=1, entries=None):
    """Compare with the plain run. `entries` come from each rank, if the arrays cannot show it."""
    from mpiddl.grader.traffic import HEADER_BYTES

    *plain, _ = run(world, program, followed=False)
    *followed, counted = run(world, program, followed=True)
    if entries is None:
        entries = [np.sum(np.floor(plain[1]) == rank) for rank in range(world.size)]
    moved = np.array(world.allgather(np.resize(entries, world.size))).T
    np.fill_diagonal(moved, 0)

    assert all(world.allgather(np.array_equal(followed, plain)))
    assert moved.any() or world.size == 1
    np.testing.assert_array_equal(counted, 8 * moved + messages * HEADER_BYTES * (moved > 0))


def neighbours(world):
    return (world.rank - 1) % world.size, (world.rank + 1) % world.size


def strided(MPI, stride):
    return MPI.DOUBLE.Create_vector(COUNT, 1, stride).Commit()


def at_address(MPI, array):
    return MPI.DOUBLE.Create_hindexed([COUNT], [MPI.Get_address(array)]).Commit()


# Part number k of the array a, which has COUNT entries and overlaps no other.
PARTS = {
    "slice": lambda MPI, a, k: a[k * COUNT : (k + 1) * COUNT],
    "memoryview": lambda MPI, a, k: memoryview(a)[k * COUNT : (k + 1) * COUNT],
    "count": lambda MPI, a, k: [a[k * COUNT :], COUNT],
    "pair": lambda MPI, a, k: (a, (COUNT, k * COUNT), MPI.DOUBLE),
    "list": lambda MPI, a, k: [a, [COUNT, k * COUNT]],
    "four items": lambda MPI, a, k: [a.view("B"), COUNT, k * COUNT, "d"],
    "bytes": lambda MPI, a, k: [a, 8 * COUNT, 8 * COUNT * k, MPI.BYTE],
    "column": lambda MPI, a, k: [a[k:], 1, strided(MPI, 5)],
    "beyond its view": lambda MPI, a, k: [a[k : k + 1], 1, strided(MPI, 5)],
    "backwards": lambda MPI, a, k: [a[50 + k :], 1, strided(MPI, -5)],
    "address": lambda MPI, a, k: [MPI.BOTTOM, 1, at_address(MPI, a[k * COUNT :])],
}


def until(is_done):
    while not is_done():
        pass


# Each returns when all requests are complete.
COMPLETIONS = {
    "Waitall": lambda MPI, all_: MPI.Request.Waitall(requests=all_),
    "Wait, last first": lambda MPI, all_: [each.Wait() for each in all_[::-1]],
    "Waitsome": lambda MPI, all_: until(lambda: MPI.Request.Waitsome(all_) is None),
    "Testall": lambda MPI, all_: until(lambda: MPI.Request.Testall(tuple(all_))),
    "Get_status": lambda MPI, all_: [until(each.Get_status) for each in all_],
    "copies": lambda MPI, all_: MPI.Request.Waitall([MPI.Request(each) for each in all_]),
}


@pytest.mark.parametrize("completion", COMPLETIONS)
@pytest.mark.parametrize("part", PARTS)
def test_parts_of_one_array_are_in_flight_at_once(MPI, world, part, completion):
    left, right = neighbours(world)

    def program(out, into):
        requests = []
        for call, array, peer in (world.Irecv, into, left), (world.Isend, out, right):
            for tag in TAGS:
                message = PARTS[part](MPI, array, tag)
                requests.append(call(message, peer, tag))
                if isinstance(message, list):  # the call has read it
                    datatype = message.pop()
                    if isinstance(datatype, MPI.Datatype) and not datatype.is_predefined:
                        datatype.Free()

        into[-1] = out[-1] = 2 * EMPTY  # the rest of both arrays is the program's
        COMPLETIONS[completion](MPI, requests)
        out[:] = into
        if completion == "Get_status":
            MPI.Request.Waitall(requests)

    check(world, program, messages=len(TAGS))


def test_a_receive_leaves_what_no_message_covers(MPI, world):
    left, right = neighbours(world)

    def program(out, into):
        status = MPI.Status()
        short = world.Irecv(into[:50], left, 0)
        cancelled = world.Irecv(into[50:], left, 1)
        from_nobody = world.Irecv(into[::2], MPI.PROC_NULL)
        to_nobody = world.Isend(out[::2], MPI.PROC_NULL)
        into[COUNT:] = 2 * EMPTY
        world.Send(out[:COUNT], right, 0)
        cancelled.Cancel()
        short.Wait(status)
        MPI.Request.Waitall([cancelled, from_nobody, to_nobody])
        out[0] = status.Get_count(MPI.DOUBLE)

    check(world, program)


def probed(world, left, right):
    request = world.isend(None, right, 1)
    world.Probe(left, 1)
    yield
    world.recv(source=left, tag=1)
    request.Wait()


def waited(world, left, right):
    world.Ibarrier().Wait()
    yield


def synchronized(world, left, right):
    world.Barrier()
    yield


def answered(world, left, right):
    world.sendrecv(None, right, 1, source=left, recvtag=1)
    yield


@pytest.mark.parametrize("free", ["Free", "free"])
@pytest.mark.parametrize("learn", [probed, waited, synchronized, answered])
def test_a_freed_receive_is_filled_once(world, learn, free):
    """Each `learn` pauses when it knows that the left rank's Ssend has returned."""
    left, right = neighbours(world)

    def program(out, into):
        request = world.Irecv(into[:COUNT], left, 0)
        getattr(request, free)()
        world.Barrier()
        world.Ssend(out[:COUNT], right, 0)
        for _ in learn(world, left, right):
            out[:] = into
            into[0] = left  # the buffer is the program's again
        world.Barrier()
        out[-1] = bool(request)

    check(world, program, messages=1 + (learn in (probed, answered)))


def test_threads_send_at_once(MPI, world):
    if MPI.Query_thread() < MPI.THREAD_MULTIPLE:
        pytest.skip("this MPI allows only one thread")
    left, right = neighbours(world)
    threads, per_thread = 3, 10

    def program(out, into):
        def shift(first):
            for k in range(first, threads * per_thread, threads):
                part = slice(k * COUNT, (k + 1) * COUNT)
                requests = [world.Irecv(into[part], left, k), world.Isend(out[part], right, k)]
                MPI.Request.Waitall(requests)

        running = [threading.Thread(target=shift, args=(k,)) for k in range(threads)]
        for thread in running:
            thread.start()
        for thread in running:
            thread.join()

    check(world, program, messages=threads * per_thread)


def column(MPI, n):
    return MPI.DOUBLE.Create_vector(COUNT, 1, n).Create_resized(0, 8).Commit()


# The array a as n blocks of COUNT entries.
BLOCKS = {
    "array": lambda MPI, a, n: a[: n * COUNT],
    "datatype": lambda MPI, a, n: [a[: n * COUNT], MPI.DOUBLE],
    "count": lambda MPI, a, n: [a, COUNT],
    "list": lambda MPI, a, n: [a, [COUNT, 7], MPI.DOUBLE],
    "the rest": lambda MPI, a, n: [a, (None, ENTRIES - n * COUNT), "d"],
    "columns": lambda MPI, a, n: [a, 1, column(MPI, n)],
}


@pytest.mark.parametrize("call", ["Scatter", "Iscatter", "Alltoall", "Alltoall_init"])
@pytest.mark.parametrize("blocks", BLOCKS)
def test_a_collective_divides_its_message_equally(MPI, world, blocks, call):
    if call.endswith("_init") and MPI.Get_version() < (4, 0):
        pytest.skip("this MPI has no persistent collectives")

    def program(out, into):
        request = getattr(world, call)(BLOCKS[blocks](MPI, out, world.size), [into, COUNT])
        if isinstance(request, MPI.Prequest):
            request.Start()
        if request:
            request.Wait()
            request.free()

    check(world, program)


def unequal(n):
    """Return counts, of which the first is 0, and displacements."""
    return [2 * rank for rank in range(n)], [10 * rank for rank in range(n)]


# The array a as n blocks, and their counts.
VECTORS = {
    "array": lambda MPI, a, n: (a[: n + 1], [2] + [1] * (n - 1)),
    "counts": lambda MPI, a, n: ([a, unequal(n)[0]], unequal(n)[0]),
    "pair": lambda MPI, a, n: ([a.view("B"), unequal(n), "d"], unequal(n)[0]),
    "tuples": lambda MPI, a, n: ((a, *map(tuple, unequal(n)), MPI.DOUBLE), unequal(n)[0]),
    "arrays": lambda MPI, a, n: ([a, *np.array(unequal(n)), None], unequal(n)[0]),
    "stride": lambda MPI, a, n: ([a, (COUNT, 10)], [COUNT] * n),
    "columns": lambda MPI, a, n: ([a, [1] * n, column(MPI, n)], [COUNT] * n),
}


@pytest.mark.parametrize("call", ["Scatterv", "Alltoallv"])
@pytest.mark.parametrize("vector", VECTORS)
def test_a_collective_divides_its_message_by_counts(MPI, world, vector, call):
    def program(out, into):
        message, counts = VECTORS[vector](MPI, out, world.size)
        getattr(world, call)(message, [into, counts[world.rank]])

    check(world, program)


@pytest.mark.parametrize("pair", [None, tuple, list])
def test_each_block_has_its_own_datatype(MPI, world, pair):
    n = world.size
    has_counts = pair is not None

    def program(out, into):
        types = [MPI.DOUBLE.Create_contiguous(rank + 1).Commit() for rank in range(n)]
        message = [out, pair([[2] * n, [0] * n]), types] if has_counts else [out, types]
        own = [(1 + has_counts) * (world.rank + 1)] * n
        world.Alltoallw(message, [into, own, [80 * rank for rank in range(n)], [MPI.DOUBLE] * n])

    check(world, program)


@pytest.mark.parametrize("call", ["Allgather", "Allgatherv", "Gatherv", "Alltoall"])
def test_a_collective_works_in_place(MPI, world, call):
    counts = [rank + 1 for rank in range(world.size)]

    def program(out, into):
        into[:] = out
        if call == "Gatherv" and world.rank > 0:
            world.Gatherv([out, counts[world.rank]], None)
        else:
            getattr(world, call)(MPI.IN_PLACE, [into, counts if "v" in call else COUNT])

    check(world, program)


@pytest.mark.parametrize("counts_are_given", [False, True])
def test_a_sum_is_scattered_in_unequal_parts(MPI, world, counts_are_given):
    counts = [rank + 1 for rank in range(world.size)]
    own = counts[world.rank]

    def program(out, into):
        given = counts if counts_are_given else None
        world.Reduce_scatter([out, sum(counts), MPI.DOUBLE], [into, own], given)

    check(world, program, entries=own)


@pytest.mark.parametrize("call", ["Get", "Get_accumulate"])
def test_a_window_is_read(MPI, world, call):
    left, _ = neighbours(world)

    def program(out, into):
        window = MPI.Win.Allocate(out.nbytes, out.itemsize, comm=world)
        np.frombuffer(window.tomemory())[:ENTRIES] = out
        window.Fence()
        if call == "Get":
            window.Get([into, COUNT], left, 7)
        else:
            window.Get_accumulate(out, [into, COUNT], left, (7, COUNT, MPI.DOUBLE), MPI.NO_OP)
        window.Fence()
        window.Free()

    check(world, program)


class FirstRow(np.ndarray):
    def __reduce_ex__(self, protocol):
        return np.array, (np.asarray(self)[0],)


class WithCopy(np.ndarray):
    def __reduce_ex__(self, protocol):
        return tuple, ([np.array(self), np.array(self)],)


class HandedOver:
    """Can be pickled only once."""

    def __init__(self, array):
        self.array = array

    def __getstate__(self):
        return {"array": vars(self).pop("array")}


class Summand(HandedOver):
    """Arrives as a plain array, since a sum is pickled again on its way."""

    def __reduce__(self):
        return np.array, (vars(self).pop("array"),)


# An object made of the array a, and the bytes that its pickle holds for each entry.
PICKLES = {
    "the same bytes twice": (lambda a: dict.fromkeys("ab", a.tobytes()), 8),
    "equal bytes twice": (lambda a: [a.tobytes(), a.tobytes()], 16),
    "part of a subclass": (lambda a: np.stack([a, a]).view(FirstRow), 8),
    "more than a subclass": (lambda a: a.view(WithCopy), 16),
    "mask": (lambda a: np.ma.masked_array(a, mask=a < 0), 9),
    "side effect": (HandedOver, 8),
    "numbers": (lambda a: list(enumerate(a.tolist())), 16),
    "scalars": (list, 8),
    "rows": (lambda a: list(a.reshape(-1, 2)), 8),
    "objects": (lambda a: a.astype(object), 8),
}


def bytes_per_entry(world, send):
    """Return by how much each entry of the array raises the count of what rank 0 sends to 1."""
    if world.size == 1:
        pytest.skip("what a rank sends to itself is not counted")
    *_, whole = run(world, lambda out, into: send(out), followed=True)
    *_, half = run(world, lambda out, into: send(out[: ENTRIES // 2]), followed=True)
    return (whole - half)[0, 1] / (ENTRIES // 2)


@pytest.mark.parametrize("kind", PICKLES)
def test_an_object_counts_as_what_its_pickle_holds(world, kind):
    pack, expected = PICKLES[kind]
    assert bytes_per_entry(world, lambda a: world.allgather(pack(a))) == expected


@pytest.mark.parametrize("call", ["bcast", "allreduce", "scan", "scatter", "alltoall"])
def test_a_collective_pickles_no_more_often_than_without_the_grader(world, call):
    def send(a):
        parts = [HandedOver(a) for _ in range(world.size)]
        if call in ("scatter", "alltoall"):
            getattr(world, call)(parts)
        else:
            getattr(world, call)(parts[0] if call == "bcast" else Summand(a))

    assert bytes_per_entry(world, send) == 8


@pytest.mark.parametrize("copies", [1, 2])
def test_a_program_keeps_its_own_serializer(MPI, world, copies):
    def send(a):
        world.allgather(a)
        MPI.pickle.__init__(lambda array: array.tobytes() * copies, bytes)
        world.allgather(a)
        MPI.pickle.__init__()

    assert bytes_per_entry(world, send) == 8 + 8 * copies


# An object with the entries of the array a, and the function that finds them in it.
OBJECTS = {
    "one array twice": (lambda a: (a, a), lambda pair: pair[1]),
    "buffer": (pickle.PickleBuffer, np.frombuffer),
}


@pytest.mark.parametrize("kind", OBJECTS)
def test_objects_come_from_an_iterator(world, kind):
    pack, unpack = OBJECTS[kind]

    def program(out, into):
        parts = world.alltoall(pack(out[:COUNT]) for _ in range(world.size))
        into[: world.size * COUNT] = np.concatenate([unpack(part) for part in parts])

    check(world, program)


@pytest.mark.parametrize("part", PARTS)
def test_a_part_is_filled_only_at_wait(MPI, world, part):
    left, right = neighbours(world)

    def program(out, into):
        request = world.Irecv(PARTS[part](MPI, into, 1), left)
        world.Ssend(out[:COUNT], right)
        world.Barrier()
        out[:] = into
        request.Wait()

    too_early, into, _ = run(world, program, followed=True)
    assert (np.sum(too_early != EMPTY), np.sum(into != EMPTY)) == (0, COUNT)


@pytest.mark.parametrize("part", PARTS)
def test_a_part_must_not_change_while_it_is_sent(MPI, world, part):
    left, right = neighbours(world)
    requests = []

    def program(out, into):
        requests.append(world.Isend(PARTS[part](MPI, out, 1), right))
        world.Recv(into, left)
        out += 1
        requests[0].Wait()

    with pytest.raises(BufferError):
        run(world, program, followed=True)
    requests[0].Wait()
