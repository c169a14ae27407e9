"""Cost model parameters fitted to timings; tests/mpi times real messages."""

import pytest

from bench.perfmodel.cluster import named_network
from bench.perfmodel.machine import SIZES, addition_seconds, fit_machine, median_timing
from mpiddl.errors import ConfigurationError
from tests.cost import FakeTime

ADDED = [1e-10, 1e-10]


def timings(al, be, many=3):
    """Return `many` timings of exactly al + be m for each message size m."""
    return {size: [al + be * size] * many for size in SIZES}


@pytest.mark.parametrize(("al", "be"), [(5e-5, 8e-9), (1.5e-6, 8e-11)])
def test_linear_timings_give_exact_parameters_and_a_parsable_name(al, be):
    machine = fit_machine(timings(al, be), ADDED)
    found = machine.named_network
    assert (found.network.alpha, found.network.beta, found.network.gamma) == (al, be, 1e-10)
    assert found.network == named_network(found.name.partition(" ")[0]).network
    assert found.name.endswith("(measured, +-0, 0, 0 %)")
    assert machine.alpha.low == pytest.approx(machine.alpha.high)
    assert not machine.extrapolated(max(SIZES))
    assert machine.extrapolated(max(SIZES) + 1)


def test_one_outlier_changes_the_interval_but_not_the_estimate():
    seconds = timings(2e-5, 8e-10, many=5)
    for size in seconds:
        seconds[size][3] *= 4
    alpha = fit_machine(seconds, ADDED).alpha
    assert alpha.value == pytest.approx(2e-5, rel=0.01)
    assert alpha.high == pytest.approx(8e-5, rel=0.01)


def test_a_fixed_overhead_of_long_messages_does_not_change_the_bandwidth():
    seconds = timings(2e-5, 8e-10)
    for size in sorted(seconds)[1:]:
        seconds[size] = [timings + 1e-3 for timings in seconds[size]]
    assert fit_machine(seconds, ADDED).beta.value == pytest.approx(8e-10)


def test_a_negative_time_per_byte_is_refused_with_a_remedy():
    with pytest.raises(ConfigurationError, match="time per byte, -.*measure again"):
        fit_machine(timings(1e-5, -1e-12), ADDED)


def test_an_interval_of_many_samples_excludes_outliers():
    found = median_timing([*range(100), 10_000])
    assert found.value == 50
    assert 35 <= found.low < 50 < found.high <= 65
    assert (median_timing([3, 1, 2]).low, median_timing([3, 1, 2]).high) == (1, 3)


def test_additions_are_timed(monkeypatch):
    monkeypatch.setattr("bench.perfmodel.machine.time", FakeTime(tick=1.1e-3))
    assert all(0 < seconds < 1e-6 for seconds in addition_seconds())
