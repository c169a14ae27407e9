"""The limits on step time relative to PyTorch DDP, and on the growth of memory."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

pytest.importorskip("torch")

from bench.commands.peers import command, memory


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


@pytest.mark.skipif(not memory._allocated(), reason="needs glibc's mallinfo2")
@pytest.mark.parametrize("leak", [0, 20_000])
def test_a_leak_exceeds_the_limit_on_allocated_memory(leak):
    def work(steps, callback):
        held = [bytearray(10_000_000)]
        for step in range(steps):
            held.append(bytearray(leak))
            callback(step)

    growth = memory._growth(SimpleNamespace(allgather=lambda own: [own]), work, 100)
    assert growth == pytest.approx(12 / 10.2 if leak else 1, abs=0.01)
    assert (growth > memory.MAX_GROWTH) == bool(leak)
