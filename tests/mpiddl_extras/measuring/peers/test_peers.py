"""The limits on times relative to PyTorch DDP, and on the growth of memory."""

import mmap
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from types import SimpleNamespace

import numpy as np
import pytest

pytest.importorskip("torch")

from mpiddl.system import malloc
from mpiddl_extras.measuring.peers import command, language_model, memory, slow_link, time_to_target
from mpiddl_extras.measuring.speed.measure import summarize

ONE_RANK = SimpleNamespace(allgather=lambda own: [own])
LINK = summarize("all-reduce of 4 MB", "Mbit/s", [950.0]), True
needs_glibc = pytest.mark.skipif(not memory._allocated(), reason="needs glibc's mallinfo2")


def judged(monkeypatch, ours, ddp, name="MLP", ranks=2):
    """Return the row that compares the given step times."""
    monkeypatch.setattr(command, "step_seconds", lambda *_: ours)
    pairs = command.PairedTimer.__new__(command.PairedTimer)
    peer = SimpleNamespace(seconds=lambda _: ddp)
    comm = SimpleNamespace(size=ranks, library="MPICH")
    pairs.__dict__.update(
        comm=comm,
        name=name,
        loss_difference=0.0,
        problem=None,
        torch_problem=None,
        default_ddp=peer,
        fastest=peer,
    )
    return next(one for one in pairs.measure() if one.label == f"{name} vs DDP")


@pytest.mark.parametrize("ranks", [2, 4])
def test_a_slow_step_fails(monkeypatch, ranks):
    assert judged(monkeypatch, 1.0, 1.9, ranks=ranks).holds
    assert not judged(monkeypatch, 1.0, 1.7, ranks=ranks).holds


def test_there_is_a_limit_for_the_mlp_and_for_few_ranks_only(monkeypatch):
    assert judged(monkeypatch, 1.0, 1.7, "CNN").limit is None
    assert judged(monkeypatch, 1.0, 1.7, ranks=8).limit is None


def failed(rows):
    return [row.label for row in rows if not row.holds]


# Steps relative to the floor. Every judged ratio is at or beyond its worse measured quartile.
HEALTHY_STEPS = {
    **dict.fromkeys(["DDP", "DDP, 4 MB"], 1.24),
    **dict.fromkeys(slow_link.DENSE, 1.38),
    **dict.fromkeys(["DDP, fp16", "DDP, fp16, 4 MB"], 1.17),
    **dict.fromkeys([*slow_link.FP16, *slow_link.NO_HOOK], 1.38),
    "DDP, PowerSGD": 1.17,
    slow_link.POWERSGD: 1.19,
}


@pytest.mark.parametrize(
    ("slower", "factor", "failures"),
    [
        ((), 1.0, []),
        (slow_link.DENSE, 1.1, ["dense vs the better DDP"]),
        (slow_link.FP16, 1.1, ["fp16 vs DDP's hook"]),
        ((slow_link.POWERSGD,), 1.07, ["best compressed BSP"]),
        ((slow_link.POWERSGD,), 1.1, ["PowerSGD vs DDP's hook", "best compressed BSP"]),
    ],
)
def test_a_slower_step_between_hosts_fails_its_row(monkeypatch, slower, factor, failures):
    steps = HEALTHY_STEPS | {name: HEALTHY_STEPS[name] * factor for name in slower}
    timings = {name: np.full(3, seconds) for name, seconds in (steps | {"floor": 1.0}).items()}
    monkeypatch.setattr(slow_link, "measure_link", lambda *_: LINK)
    monkeypatch.setattr(slow_link, "_measure", lambda *_: (timings, []))
    assert failed(slow_link.time_bsp(ONE_RANK)) == failures


@pytest.mark.parametrize(
    ("our_seconds", "failures"),
    [(1.0, []), (1.3, ["best variant vs DDP", "best variant vs best hook"])],
)
def test_a_longer_time_to_a_loss_fails(monkeypatch, our_seconds, failures):
    def curve(comm, method, seed):
        if method in time_to_target.HOOKS.values():
            return [(8, 1.11, 0.0)]
        return [(8, 3.2 if method is time_to_target.ddp else our_seconds, 0.0)]

    monkeypatch.setattr(time_to_target, "loss_curve", curve)
    assert failed(time_to_target.time_to_target(ONE_RANK)) == failures


@pytest.mark.parametrize(
    ("ranks", "speedup", "powersgd_time", "failures"),
    [
        (2, 0.88, 1.2, []),
        (2, 0.78, 1.2, ["distilgpt2 vs DDP"]),
        (2, 0.88, 1.4, ["distilgpt2, powersgd: time"]),
        (4, 0.78, 1.4, []),
    ],
)
def test_a_slower_step_of_distilgpt2_fails_on_two_ranks(ranks, speedup, powersgd_time, failures):
    assert failed(language_model._time_rows(ranks, [speedup], [powersgd_time])) == failures


def in_heap(nbytes):
    return b"x" * nbytes


def in_shared_memory(nbytes):
    pages = mmap.mmap(-1, nbytes)
    pages.write(in_heap(nbytes))
    return pages


@pytest.fixture(scope="module")
def in_a_new_process():
    """Call a function where no earlier test has fragmented the heap, whose pages count too."""
    with ProcessPoolExecutor(1, get_context("spawn"), malloc.retain_freed_memory) as pool:
        yield lambda function, *arguments: pool.submit(function, *arguments).result()


def growth_with_a_leak(meter, allocate, leak):
    def work(steps, callback):
        held = [allocate(500 * 81_920)]
        for step in range(steps):
            if leak:
                held.append(allocate(leak))
            callback(step)

    return memory._growth(ONE_RANK, work, 100, meter)


@pytest.mark.slow
@needs_glibc
@pytest.mark.parametrize(
    ("meter", "allocate"),
    [
        (memory._allocated, bytearray),
        (memory._resident_without_gaps, in_heap),
        (memory._resident_without_gaps, in_shared_memory),
    ],
)
@pytest.mark.parametrize("leak", [0, 81_920])
def test_a_leak_exceeds_the_limit_on_growth(meter, allocate, leak, in_a_new_process):
    growth = in_a_new_process(growth_with_a_leak, meter, allocate, leak)
    assert growth == pytest.approx(600 / 510 if leak else 1, abs=0.02)
    assert (growth > memory.MAX_GROWTH) == bool(leak)


def resident_with_gaps():
    return memory._proc_status_bytes("VmRSS")


def growth_with_gaps(meter):
    def work(steps, callback):
        held = [in_heap(20_000_000)]
        for step in range(steps):
            if step == steps // 2:
                temporaries = [in_heap(100_000) for _ in range(200)]
                held += temporaries[99::100]  # the heap cannot shrink below these
                del temporaries
            callback(step)

    memory.release_free_memory()
    return memory._growth(ONE_RANK, work, 20, meter)


@pytest.mark.slow
@needs_glibc
def test_gaps_in_the_heap_are_not_growth(in_a_new_process):
    assert in_a_new_process(growth_with_gaps, memory._resident_without_gaps) <= memory.MAX_GROWTH
    assert in_a_new_process(growth_with_gaps, resident_with_gaps) > 1.5


PEAK_WITH_GAPS = """
import ctypes
import gc
from contextlib import nullcontext
from types import SimpleNamespace
from mpiddl_extras.measuring.peers import memory
from mpiddl.system import malloc

def work():
    blocks = [b"1" * size for size in (2_000_000, 100_000) * 20]
    del blocks[::2]
    blocks.append(b"1" * 30_000_000)  # too large for the gaps
    blocks.append(b"1" * 20_000_000)

def fill_old_gaps():
    # In one of these, a small block of `work` would not keep two large ones from merging.
    gc.collect()
    malloc.release_free_memory()
    sbrk = memory.LIBC.sbrk
    sbrk.restype, sbrk.argtypes = ctypes.c_void_p, [ctypes.c_ssize_t]
    end_of_heap = sbrk(0)
    while sbrk(0) == end_of_heap:
        held.append(b"1" * 100_000)

malloc.retain_freed_memory()
held = [b"1" * size for size in (110_000,) * 60]
del held[::2]  # gaps, such as imports leave in varying numbers
one_rank = SimpleNamespace(allgather=lambda own: [own])
for context in (malloc.without_gaps, nullcontext):
    fill_old_gaps()
    with context():
        print(memory.peak_memory(one_rank, work))
"""


@needs_glibc
def test_gaps_in_the_heap_are_not_part_of_a_compared_peak():
    output = subprocess.check_output([sys.executable, "-c", PEAK_WITH_GAPS], text=True)
    without_gaps, with_gaps = map(int, output.split())
    assert without_gaps == pytest.approx(52_000_000, rel=0.1)
    assert with_gaps > 1.4 * without_gaps
