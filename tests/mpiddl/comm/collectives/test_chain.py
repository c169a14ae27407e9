"""Sums and means of whole models load no rank more as the ranks grow."""

from collections import Counter
from zipfile import ZipFile

import numpy as np
import pytest

from mpiddl import Run, problem, simulate
from mpiddl.checkpoint.averaging import Mean, SavedArrays, Term
from mpiddl.comm import Traffic
from mpiddl.comm.collectives import chain, naive_sum
from mpiddl.comm.simulated import Simulator
from mpiddl.runtime import mean_model
from mpiddl.runtime.catch_up import catch_up
from tests.mpiddl.bare_core import open_core

ENTRIES = 5003
MODEL_BYTES = 4 * ENTRIES


@pytest.fixture
def moved(monkeypatch):
    """The bytes that each rank sends and receives, on any communicator."""
    counts = Counter()

    def count(traffic, peer, nbytes):
        counts[peer] += nbytes

    monkeypatch.setattr(Traffic, "count_sent", count)
    monkeypatch.setattr(Traffic, "count_received", count)
    monkeypatch.setattr(chain, "SEGMENT_BYTES", 7000)
    return counts


def vectors(ranks):
    return np.random.default_rng(0).standard_normal((ranks, ENTRIES), "float32")


@pytest.mark.parametrize("ranks", [1, 2, 3, 13, 32])
def test_the_balanced_sum_has_the_bits_of_the_naive_one(ranks, moved):
    def run(add):
        moved.clear()
        rows = vectors(ranks)
        Simulator(ranks, shuffle=1).run(lambda comm, engine: add(comm, rows[comm.rank]))
        return rows.tobytes(), max(moved.values(), default=0) / MODEL_BYTES

    expected, naive_load = run(naive_sum)
    assert naive_load == 2 * (ranks - 1)
    assert run(chain.balanced_sum) == (expected, min(4, naive_load))


@np.errstate(invalid="ignore")
@pytest.mark.parametrize(("ranks", "workers"), [(1, [0]), (5, [1, 2, 3]), (32, range(31))])
def test_the_mean_has_the_bits_of_a_checkpoints(ranks, workers, moved, monkeypatch, tmp_path):
    monkeypatch.setattr(mean_model, "PART_BYTES", 15000)
    rows = vectors(ranks)
    rows[:, 0] = -np.inf
    expected = rows.copy()
    np.savez(tmp_path / "rows.npz", **{str(worker): rows[worker] for worker in workers})
    with ZipFile(tmp_path / "rows.npz") as archive:
        mean = Mean(tuple(Term(0, worker) for worker in workers))
        expected[workers] = SavedArrays([archive]).compute_alone(mean)

    def rank(comm, engine):
        x = rows[comm.rank]
        return mean_model.mean_of_workers(comm, x, workers, x if comm.rank in workers else None)

    Simulator(ranks).run(rank)
    np.testing.assert_array_equal(rows, expected)
    assert max(moved.values(), default=0) <= 6 * MODEL_BYTES


@pytest.mark.parametrize("variant", ["asp / ps", "asp / gossip:ring"])
def test_the_final_model_is_formed_with_equal_load(variant, moved, monkeypatch):
    def rank(comm, engine):
        core = open_core(variant, ENTRIES, comm, engine)
        yield from core.read_servers(core.replica.x) if "ps" in variant else catch_up(core, [2])

    monkeypatch.setattr(Simulator, "_require_finished", lambda self: None)  # listeners remain
    Simulator(11).run(rank)
    assert max(moved.values()) == 4 * MODEL_BYTES


def test_the_curve_of_a_run_is_evaluated_with_equal_load(moved):
    simulate(Run("bsp / gossip:ring", problem("digits_mlp", 8), 1))
    assert max(moved.values()) < 1.1 * np.median(list(moved.values()))
