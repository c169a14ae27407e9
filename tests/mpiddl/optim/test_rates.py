"""Step size schedules: parsing, boundary values and validation."""

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mpiddl.errors import ConfigurationError
from mpiddl.optim import optimizers
from mpiddl.optim.rates import (
    Cosine,
    Decay,
    Rate,
    Sqrt,
    Step,
    Warmup,
    as_rate,
    decreasing_rate,
    rate_at,
    rate_factors,
)
from mpiddl.registry import ComponentSpec
from mpiddl.variant import Variant

lengths = st.integers(1, 10**6)
positive = st.floats(1e-300, 1e300)
some_factor = st.one_of(
    st.builds(Sqrt),
    st.builds(Decay, positive),
    *(st.builds(kind, lengths) for kind in (Step, Warmup, Cosine)),
)
rates = st.builds(
    Rate, st.one_of(positive, st.integers(1, 10**9)), st.lists(some_factor).map(tuple)
)


@pytest.mark.slow
@given(rates)
def test_rate_round_trips(rate):
    again = Rate.parse(str(rate))
    assert again == rate
    assert str(again) == str(rate)


@pytest.mark.slow
@given(rates)
def test_rate_round_trips_in_an_optimizer_spec(rate):
    optimizer = optimizers.parse(f"sgd:{rate}")
    assert optimizers.parse(str(optimizer)) == optimizer
    assert optimizer.rate == as_rate(rate)


@given(some_factor, st.integers(0, 10**7))
def test_factors_stay_between_0_and_1(factor, t):
    assert 0 <= factor.at(t) <= 1


@given(st.lists(some_factor).map(tuple), st.integers(0, 1000))
def test_factors_are_multiplied(some, t):
    expected = 0.5
    for factor in some:
        expected *= factor.at(t)
    assert Rate(0.5, some)(t) == expected


def test_every_factor_is_in_the_strategy():
    assert set(rate_factors) == {"sqrt", "decay", "step", "warmup", "cosine"}


@given(lengths)
def test_warmup_grows_linearly_then_stays_at_one(length):
    warmup = Warmup(length)
    assert warmup.at(0) == 1 / length
    assert warmup.at(length - 1) == warmup.at(length) == warmup.at(10 * length) == 1
    for t in {0, length // 2, length - 1} - {0}:
        assert warmup.at(t) - warmup.at(t - 1) == pytest.approx(1 / length)


@given(lengths)
def test_cosine_goes_from_1_to_0_and_stays(length):
    cosine = Cosine(length)
    assert cosine.at(0) == 1
    assert Cosine(2 * length).at(length) == pytest.approx(0.5)
    assert cosine.at(length) == cosine.at(2 * length) == 0
    assert cosine.at(length - 1) > 0


def test_step_schedule_divides_by_ten():
    values = [Step(100).at(t) for t in (0, 99, 100, 199, 200)]
    assert values == pytest.approx([1, 1, 0.1, 0.1, 0.01], rel=1e-15)


def test_sqrt_and_decay():
    assert [Sqrt().at(t) for t in (0, 3, 99)] == pytest.approx([1, 1 / 2, 1 / 10])
    assert [Decay(5).at(t) for t in (0, 5, 45)] == pytest.approx([1, 1 / 2, 1 / 10])


@given(st.floats(1e-3, 1e3), st.floats(1e-3, 1e3), st.integers(0, 10**6))
def test_decreasing_matches_the_formula(mu, a, t):
    assert decreasing_rate(mu, a)(t) == pytest.approx(1 / (mu * (t + a)), rel=1e-12)


def test_rate_without_factors_is_a_number():
    assert as_rate("0.1") == as_rate(Rate(0.1)) == as_rate(0.1) == 0.1
    assert str(optimizers.parse("sgd:1")) == "sgd:1"
    assert rate_at(0.1, 10**9) == 0.1


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("sgd:0", "finite, positive number"),
        ("sgd:-0.1", "finite, positive number"),
        ("sgd:nan", "finite, positive number"),
        ("sgd:inf", "finite, positive number"),
        ("sgd:fast", "warmup"),
        ("sgd:yes", "finite, positive number"),
        ("sgd:@sqrt", "finite, positive number"),
        ("sgd:0.1@", "available: cosine, decay, sqrt, step, warmup"),
        ("sgd:0.1@linear", "available: cosine, decay, sqrt, step, warmup"),
        ("sgd:0.1@warmup", "warmup takes length"),
        ("sgd:0.1@sqrt:2", "sqrt takes no argument"),
        ("sgd:0.1@warmup:0", "use warmup:20"),
        ("sgd:0.1@step:2.5", "integer"),
        ("sgd:0.1@cosine:-3", "integer"),
        ("sgd:0.1@cosine:yes", "integer"),
        ("sgd:0.1@decay:0", "finite, positive offset"),
        ("sgd:0.1@decay:inf", "finite, positive offset"),
    ],
)
def test_invalid_step_size_error_states_the_allowed_values(text, message):
    with pytest.raises(ConfigurationError, match="sgd") as error:
        optimizers.parse(text)
    assert message in str(error.value)


@pytest.mark.parametrize(("mu", "a"), [(0, 1), (1, 0), (-1, 2), (float("nan"), 1)])
def test_decreasing_steps_need_a_strongly_convex_problem(mu, a):
    with pytest.raises(ConfigurationError, match="mu > 0"):
        decreasing_rate(mu, a)


def test_step_takes_a_factor_beside_the_optimizers_options():
    variant = Variant.parse("bsp / Momentum:2@Step:10; Factor=50%@warmup:2,beta=0.5")
    assert str(variant).endswith("momentum:2@step:10;factor=0.5@warmup:2,beta=0.5")
    assert Variant.parse(str(variant)) == variant
    assert [variant.optimizers.outer.rate_at(t) for t in (9, 10, 29)] == [2, 1, 0.5]
    assert str(Step(10)) == "step:10"


@pytest.mark.parametrize("option", [";factor=0", ";factor=2", ";factor=nan", ",factor=0.5"])
@pytest.mark.parametrize("name", ["sgd", "adam"])
def test_a_wrong_factor_of_step_gets_an_example(name, option):
    with pytest.raises(ConfigurationError, match="step:100;factor=0.9"):
        Variant.parse(f"bsp / {name}:0.1@step:10{option}")


# A user's schedule may have commas in its options.


@dataclass(frozen=True)
class Milestones(ComponentSpec):
    name = "milestones"
    times: str

    def at(self, t):
        return 0.5 ** sum(t >= int(time) for time in self.times.split(","))


def test_a_users_factor_keeps_the_commas_in_its_option(monkeypatch):
    monkeypatch.setitem(rate_factors._components, "milestones", Milestones)
    optimizer = Variant.parse('bsp / sgd:1@milestones:"3,6"').optimizers.outer
    assert [optimizer.rate_at(t) for t in (2, 3, 6)] == [1, 0.5, 0.25]
