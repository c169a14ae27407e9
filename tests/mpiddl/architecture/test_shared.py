"""A shared-memory model is bitwise identical to an all-reduce that sums in rank order."""

import numpy as np
import pytest

from mpiddl.architecture import shared
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

CLOCKS = 7
NETWORK = Network(1e-5, 1e-9, 1e-2)  # adding an entry takes longer than a gradient
PARTS = [
    ("bsp", "whole", "sgd:0.1"),
    ("bsp", "layerwise", "none>momentum:0.1"),
    ("bsp", "partitioned:64B,credit=128B", "sgd:0.1>adam:0.01"),
    ("local:3", "layerwise", "sgd:0.1"),
    ("local:2", "whole", "none>sgd:0.1"),
]


def models(architecture, n, parts, d=22, **options):
    """Return every rank's final model in a run with stragglers."""
    sync, schedule, optimizer_spec = parts
    variant = Variant.parse(f"{sync} / {architecture} / identity / {schedule} / {optimizer_spec}")
    made = problem("nc", n, seed=1, d=d, layers=3, zeta2=0.5)
    pace = np.random.default_rng(n).exponential(1e-3, n)
    job = Run(variant, made, CLOCKS, compute_seconds=lambda worker, _: float(pace[worker]))
    return [result.x for result in simulate(job, NETWORK, **options)]


@pytest.mark.slow
@pytest.mark.sampled(pairs=True)
@pytest.mark.parametrize("parts", PARTS)
@pytest.mark.parametrize("n", [1, 2, 3, 5, 8])
@pytest.mark.parametrize("shuffle", [None, 5])
def test_shared_memory_matches_allreduce(n, parts, shuffle):
    expected = models("allreduce:naive", n, parts)[0]
    assert all((x == expected).all() for x in models("shared", n, parts, shuffle=shuffle))


def test_ranks_with_empty_shards_train():
    expected = models("allreduce:naive", 5, PARTS[1], d=3)[0]
    assert all((x == expected).all() for x in models("shared", 5, PARTS[1], d=3))


def test_each_rank_returns_a_private_copy():
    first, second = models("shared", 2, PARTS[0])
    first += 1
    assert (first != second).all()


@pytest.mark.parametrize("spared", [0, 1])
def test_both_barriers_are_needed(monkeypatch, spared):
    """Negative control: without either barrier, some rank reads or updates too early."""
    met = {}

    def barrier(comm):
        met[comm.rank] = met.get(comm.rank, -1) + 1
        if met[comm.rank] % 2 != spared:
            yield from original(comm)

    original = shared.barrier
    monkeypatch.setattr(shared, "barrier", barrier)
    expected = models("allreduce:naive", 3, PARTS[0])[0]
    assert any((x != expected).any() for x in models("shared", 3, PARTS[0]))


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        ("bsp / shared / ef+topk:0.1 / whole / sgd:0.1", "built-in identity"),
        ("ssp:2 / shared / identity / whole / sgd:0.1", "use bsp or local:4"),
        ("bsp / shared / identity / whole / none>lars:0.1", "use allreduce"),
        ("bsp / shared / identity / whole / quasi_global:0.1", "use allreduce"),
    ],
)
def test_invalid_configuration_is_rejected_with_a_remedy(line, remedy):
    with pytest.raises(ConfigurationError, match=remedy):
        Variant.parse(line).check(problem("iso", 2, layers=2), 2)


def test_non_finite_value_is_reported():
    wild = Variant.parse("bsp / shared / identity / layerwise / sgd:1e200")
    with pytest.raises(Diverged):
        simulate(Run(wild, problem("iso", 3, seed=1, layers=4), 12))
