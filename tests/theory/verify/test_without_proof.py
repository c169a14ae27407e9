"""A bound without a proof is refuted, not refuted or not searched, and never accepted."""

from dataclasses import replace

import pytest
import sympy as sp

from theory import symbols
from theory.catalogue import THEOREMS
from theory.statement import Assumption
from theory.symbols import Delta, L, T, gam, n, sigma2
from theory.theorem import Theorem
from theory.verify.check import check
from theory.verify.search.climb import search_statement

pytestmark = pytest.mark.slow


def brief_search(theorem):
    return search_statement(theorem, thorough=False)


def retyped(expression):
    """Read a formula as the manual prints it, with the names that can be imported."""
    return sp.sympify(str(expression).replace("Pw", "n"), dict(vars(symbols)))


def statement_of(name, **changes):
    known = THEOREMS[name]
    kept = ("source", "measure", "statement", "assumes", "setting")
    statement = Theorem(
        name="claim",
        bound=retyped(known.bound),
        conditions=tuple(x.func(*map(retyped, x.args), evaluate=False) for x in known.conditions),
        where={retyped(symbol): retyped(value) for symbol, value in known.where.items()},
        **{field: getattr(known, field) for field in kept},
    )
    return replace(statement, **changes)


@pytest.mark.parametrize("name", THEOREMS)
def test_a_shipped_theorem_typed_as_printed_is_not_refuted(name):
    report = check(statement_of(name), search=brief_search)

    assert str(report.search).startswith("not refuted")
    assert report.failures == ("it has no proof",)
    assert not report.dependencies.proved


def test_every_printed_symbol_can_be_imported():
    for name in {name for theorem in THEOREMS.values() for name in theorem.symbol_names}:
        assert getattr(symbols, name).name == name


def test_a_bound_without_its_drift_is_refuted():
    claim = statement_of("pr-sgd", bound=2 * Delta / (gam * T) + L * gam * sigma2 / n)
    assert str(check(claim).search).startswith("refuted: the error is")


def test_a_bound_that_has_no_value_with_noise_is_not_searched():
    noisy = THEOREMS["ef21"].assumes | {Assumption.VARIANCE, Assumption.UNBIASED}
    found = brief_search(statement_of("ef21", assumes=noisy))
    assert str(found).startswith("not searched: on instances with noise")
    assert "G0" in found.untested


def test_a_condition_may_exclude_the_noise():
    noiseless = (gam * L <= 1, sp.Le(sigma2, 0, evaluate=False))
    assert not brief_search(statement_of("bsp-nonconvex", conditions=noiseless)).untested


def test_a_condition_that_sympy_has_made_false_is_explained():
    claim = statement_of("bsp-nonconvex", conditions=(sigma2 <= 0,))
    assert "evaluate=False" in brief_search(claim).untested


@pytest.mark.parametrize(("factor", "is_looser"), [(2, True), (sp.S.Half, False)])
def test_a_refusal_gives_the_derived_bound(factor, is_looser):
    known = replace(THEOREMS["bsp-convex"], tuned=None, reductions=())
    (failure,) = check(replace(known, bound=factor * known.bound), search=None).failures

    assert ("only looser" in failure) == is_looser
    printed = failure.partition(": state " if is_looser else "the proof gives ")[2]
    assert sp.simplify(retyped(printed) - known.bound) == 0
