"""Straggler models: distributions of the gradient computation time."""

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.stragglers import EXAMPLES, completed_rounds, parse, stragglers

SAMPLE = 4000


def times(text, seed=3, worker=1):
    pace = parse(text, seed)
    return np.array([pace(worker, step) for step in range(SAMPLE)])


def test_every_model_has_an_example_that_round_trips():
    assert set(EXAMPLES) == set(stragglers)
    for text in EXAMPLES.values():
        again = str(parse(text, 0))
        assert str(parse(again, 0)) == again


@pytest.mark.slow
@pytest.mark.parametrize("sigma", [0.0, 0.5, 1.0])
def test_lognormal_times_have_the_requested_mean_and_sigma(sigma):
    found = times(f"lognormal:2.0,sigma={sigma}")
    error = 2.0 * np.sqrt(np.exp(sigma**2) - 1) / np.sqrt(SAMPLE)
    assert abs(found.mean() - 2.0) <= 5 * error
    logs = np.log(found)
    assert logs.std() == pytest.approx(sigma, rel=0.1, abs=1e-12)


@pytest.mark.slow
def test_intermittent_delays_have_the_requested_probability():
    found = times("intermittent:1.0,chance=0.2,factor=5") == 5.0
    assert abs(found.mean() - 0.2) < 5 * np.sqrt(0.16 / SAMPLE)
    assert set(times("intermittent:1.0,chance=0.2,factor=5")) == {1.0, 5.0}


def test_slow_delays_only_the_given_worker():
    pace = parse("slow:1.0,worker=2,factor=3", 0)
    assert [pace(worker, 0) for worker in range(4)] == [1.0, 1.0, 3.0, 1.0]


@pytest.mark.slow
@pytest.mark.parametrize("text", ["lognormal:1.0", "intermittent:1.0,chance=0.5"])
def test_draws_depend_on_seed_worker_and_step_alone(text):
    assert np.array_equal(times(text), times(text)[:SAMPLE])
    assert parse(text, 3)(1, 17) == times(text)[17]
    assert not np.array_equal(times(text), times(text, seed=4))
    assert not np.array_equal(times(text), times(text, worker=2))


@pytest.mark.slow
@pytest.mark.parametrize("text", EXAMPLES.values())
def test_vectorized_sampling_has_the_same_distribution(text):
    model = parse(text, 0).model
    table = model.table(np.random.default_rng(0), SAMPLE, 3)
    for worker in range(3):
        drawn, known = np.sort(table[:, worker]), np.sort(times(text, worker=worker))
        assert np.abs(np.log(drawn / known))[SAMPLE // 10 : -SAMPLE // 5].max() < 0.1


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("constant:-1", "seconds"),
        ("slow:1,factor=0.5", "factor"),
        ("slow:1,worker=-1", "worker"),
        ("slow:1,worker=0.5", "integer"),
        ("slow:1,factor=inf", "factor"),
        ("constant:inf", "seconds"),
        ("lognormal:1,sigma=-1", "sigma"),
        ("lognormal:fast", "seconds"),
        ("intermittent:1,chance=1.5", "chance"),
        ("sometimes:1", "unknown straggler model"),
        ("constant", "invalid arguments"),
    ],
)
def test_invalid_specs_are_rejected(text, message):
    with pytest.raises(ConfigurationError, match=message):
        parse(text, 0)


def test_workers_end_when_the_fastest_does():
    slow = parse("slow:1.0,worker=0,factor=4", 0)
    assert completed_rounds(slow, 3, [1] * 10) == (2, 10, 10)
    assert completed_rounds(slow, 3, [5, 1]) == (1, 2, 2)  # at least 1
    assert completed_rounds(parse("constant:1.0", 0), 2, [4, 4]) == (2, 2)
    drawn = parse("lognormal:1.0,sigma=1", 5)
    made = completed_rounds(drawn, 4, [2] * 25)
    took = [
        sum(drawn(worker, step) for step in range(2 * clocks)) for worker, clocks in enumerate(made)
    ]
    fastest = min(time for time, clocks in zip(took, made, strict=True) if clocks == 25)
    for worker, clocks in enumerate(made):
        assert clocks == 1 or took[worker] <= fastest + 1e-9
        if clocks < 25:  # one more would have come too late
            more = drawn(worker, 2 * clocks) + drawn(worker, 2 * clocks + 1)
            assert took[worker] + more > fastest
