"""Top-k indices chosen by a rotating leader: the fraction retained on average over a cycle."""

from dataclasses import replace

import numpy as np
import pytest

from tests.theory.communication.cyclic_leader import (
    cyclic_leader_fraction,
    cyclic_leader_worst_case,
)
from theory.communication.compressors.sparsifiers import CYCLIC_LEADER

SIZES = [(1, 4, 1), (2, 3, 1), (2, 8, 3), (5, 10, 2), (3, 100, 1)]


def smallest_retained(ranks, size, k):
    """Return the smallest retained fraction over random rows of widely varying scale."""
    rng = np.random.default_rng([ranks, size, k])
    scales = np.exp(3 * rng.standard_normal((300, ranks, size)) * rng.random((300, 1, 1)))
    rows = rng.standard_normal((300, ranks, size)) * scales
    return min(
        cyclic_leader_fraction(x, k) for x in (*rows, cyclic_leader_worst_case(ranks, size, k))
    )


@pytest.mark.parametrize(("ranks", "size", "k"), SIZES)
def test_contraction_constant_holds_and_is_nearly_attained(ranks, size, k):
    assert CYCLIC_LEADER.proof()
    delta = CYCLIC_LEADER.at(n=ranks, b=size, k=k)
    assert delta <= smallest_retained(ranks, size, k)
    if ranks > 1:
        worst = cyclic_leader_fraction(cyclic_leader_worst_case(ranks, size, k), k)
        assert worst == pytest.approx(k / (ranks * (size - k)), rel=1e-6)


def test_single_rank_constant_fails_for_shared_indices():
    """Negative control: k / b."""
    alone = replace(CYCLIC_LEADER, value=CYCLIC_LEADER.value * 5)
    assert alone.at(n=5, b=10, k=2) > smallest_retained(5, 10, 2)
