"""Users' true variations of the shipped theorems and costs are accepted."""

from dataclasses import replace

import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.catalogue.shared.tuning import counterexample
from theory.communication.cost import ALLREDUCE
from theory.symbols import H, L, T, b, gam, n, tau, taumax
from theory.testbed.recursions.events import SPEED_MODELS
from theory.verify.check import check
from theory.verify.settings import setting_failures, setting_of

pytestmark = pytest.mark.slow


def special_case(name, *conditions, **options):
    theorem = THEOREMS[name]
    return replace(
        theorem,
        name="mine",
        statement="A special case.",
        conditions=(*theorem.conditions, *conditions),
        setting=theorem.setting.extended(**options),
        reductions=(),
    )


@pytest.mark.parametrize(
    ("name", "condition"),
    [
        ("pipelined-sgd-nonconvex", sp.Eq(tau, 1)),
        ("asgd-nonconvex", taumax <= 1),
        ("pr-sgd", sp.Eq(T, 1000 * H)),
    ],
)
def test_a_tuned_value_is_tested_under_a_narrow_condition(name, condition):
    theorem = special_case(name, condition)
    assert counterexample(theorem, theorem.tuned) == ""

    too_low = replace(theorem.tuned, value=theorem.tuned.value / 10)
    assert "exceeds" in counterexample(theorem, too_low)


def test_a_condition_that_numpy_cannot_evaluate_is_reported_as_not_searched():
    theorem = replace(special_case("gd-convex", gam * L * sp.harmonic(T) <= 1), tuned=None)
    report = check(theorem, mutants=False)
    assert report.is_derived
    assert not report.ok
    assert "harmonic" in report.search.untested


def test_a_setting_may_fix_a_parameter_only_if_the_theorem_lacks_it():
    theorem = special_case("bsp-nonconvex")
    theorem = replace(theorem, setting=theorem.setting.extended("H", H=1))
    assert check(theorem, mutants=False).failures == ()

    (failure,) = setting_failures(setting_of(special_case("pr-sgd", H=1)))
    assert "also fixes H" in failure


def test_a_setting_may_name_a_users_speed_model(monkeypatch):
    monkeypatch.setitem(SPEED_MODELS, "two", lambda n, seed: lambda worker, clock: 1 + worker % 2)
    assert not setting_failures(special_case("asgd-nonconvex", speeds="two").setting)
    assert setting_failures(special_case("asgd-nonconvex", speeds="three").setting)


def test_a_cost_skips_the_branches_that_do_not_apply():
    for branch, expected in (sp.Mod(b, n - 1), 0), (sp.Max(1, b / (n - 1)), 5):
        cost = replace(ALLREDUCE["ring"], bytes=sp.Piecewise((7, sp.Eq(n, 1)), (branch, True)))
        assert [cost.at(n=ranks, b=10).bytes for ranks in (1, 3)] == [7, expected]
