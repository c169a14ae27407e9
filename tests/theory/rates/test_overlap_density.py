"""The largest top-k density whose communication is fully overlapped by computation."""

from fractions import Fraction

import pytest

from theory.communication.cost import ALLGATHER
from theory.communication.wire import PAYLOAD_BYTES
from theory.rates.tradeoffs import hidden_density

SIZES = {"b": 1000, "w": 4}


def seconds(k: int, n: int, latency: float, byte_time: float, gather: str) -> float:
    """Return the time of an all-gather of k entries from each of n ranks."""
    payload = int(PAYLOAD_BYTES["topk"](*SIZES.values(), Fraction(k, SIZES["b"])))
    return ALLGATHER[gather].at(n=n, b=payload, latency=latency, byte_time=byte_time).time


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("gather", ["bruck", "ring"])
@pytest.mark.parametrize(("n", "k"), [(2, 1), (5, 70), (32, 999), (8, 1000)])
def test_density_is_the_largest_that_fits_the_time_budget(n: int, k: int, gather: str) -> None:
    network = {"latency": 1e-5, "byte_time": 1e-9}
    time = seconds(k, n, **network, gather=gather)
    assert hidden_density(time, n=n, **SIZES, **network, gather=gather) == Fraction(k, 1000)
    below = hidden_density(time * (1 - 1e-9), n=n, **SIZES, **network, gather=gather)
    assert below == Fraction(k - 1, 1000)


def test_density_for_one_rank_and_latency_bound_networks() -> None:
    assert hidden_density(0.0, n=1, **SIZES, latency=1.0, byte_time=1.0) == 1
    assert hidden_density(0.5, n=2, **SIZES, latency=1.0, byte_time=0.0) == 0
    assert hidden_density(1.0, n=2, **SIZES, latency=1.0, byte_time=0.0) == 1
