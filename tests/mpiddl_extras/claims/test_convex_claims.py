"""Convex and strongly convex claims. Which are true is model-labelled."""

import re

import numpy as np
import pytest
import sympy as sp

from mpiddl import ConfigurationError, check_rate
from mpiddl_extras.claims import implying
from mpiddl_extras.claims.monomials import SIZES
from mpiddl_extras.claims.statement import read_claim
from mpiddl_extras.claims.subjects import SUBJECTS
from tests.launcher import ROOT
from theory.symbols import H, T, mu

pytestmark = pytest.mark.slow

NOISE = "σ²/(μnT)"
DRIFT = "L(H²ζ² + Hσ²)/(μT)²"
START = "LD² exp(-μT/L)"


def in_claims_names(order, given):
    """Write the table's K and c as the constants that they bound."""
    if "K" in order:
        given += ", Rw <= Cw, Dw <= Cw, Mw <= Cw"
    if re.search(r"\bc\b", order):
        given += ", pi1 = 1, pi2 <= pimax, pimax >= 1"
    return re.sub(r"\bc\b", "pimax", order.replace("K", "Cw")), given


def rows_of_the_table():
    """Yield each method with its orders, and the hypotheses of each."""
    page = (ROOT / "docs/rates.md").read_text("utf-8")
    for line in page.partition("\n## ")[0].splitlines():
        name, *cells = line.strip("| ").split(" | ")
        if name in SUBJECTS:
            orders = []
            for losses, cell in zip(("nonconvex", "convex", "strongly convex"), cells, strict=True):
                order, data = re.match(r"(.*)<br>\[(.*?)\]", cell).groups()
                orders.append(in_claims_names(order, f"{data}, {losses}, T >= 1"))
            yield pytest.param(name, orders, id=name)


def follows(name, order, given):
    return implying.follows(read_claim(name, order, given))


def is_too_small(name, changed, order, given):
    """Whether `order` is far above `changed` somewhere, by numbers and not by exponents.

    No error is above the initial one, 1. So H/T adds nothing to (H/T)^(2/3), however small it is.
    """
    formulas = [read_claim(name, text, given).formula for text in (changed, order)]
    symbols = sorted(formulas[0].free_symbols | formulas[1].free_symbols, key=str)
    rng = np.random.default_rng(0)
    values = {}
    for x in symbols:
        size = 1e4 ** rng.integers(0, 9, size=20_000)
        values[x] = 1 / size if x == mu or SIZES.get(x) == 1 / x else size
    values[T] *= rng.choice([1, 16, 64], size=20_000)  # where exp(-T mu) has begun to fall
    if H in values:
        values[H] = np.minimum(values[H], values[T])

    smaller, larger = (sp.lambdify(symbols, x)(*values.values()) for x in formulas)
    return bool((np.minimum(larger, 1) > 50 * smaller).any())


def test_the_table_has_every_method():
    assert [row.id for row in rows_of_the_table()] == [*SUBJECTS]


@pytest.mark.parametrize(("name", "orders"), [*rows_of_the_table()])
def test_an_order_of_the_table_follows_and_none_with_a_term_too_small(name, orders):
    for order, given in orders:
        assert check_rate(name, order, given).verdict == "FOLLOWS"

        terms = order.split(" + ")
        num_too_small = 0
        for index, term in enumerate(terms):
            # A faster exponential term is smaller by more than any power.
            smaller = (
                term.replace("Theta(", "Theta(√(n) ") if "Theta" in term else f"({term})/T^(1/4)"
            )
            changed = " + ".join([*terms[:index], smaller, *terms[index + 1 :]])
            too_small = is_too_small(name, changed, order, given)
            assert follows(name, changed, given) != too_small, changed
            num_too_small += too_small
        assert num_too_small >= 2


@pytest.mark.parametrize(
    ("order", "losses", "is_proved"),
    [
        ("1/√(nT) + √(τ/n)/T + 1/T", "convex", True),
        ("1/√(nT) + τ^(1/3)/(T√(n)) + 1/T", "convex", False),
        ("1/(μnT) + exp(-μT) + (τ/n) exp(-μnT/τ)", "strongly convex", True),
        ("1/(μnT) + exp(-μT) + (τ/n) exp(-μnT/√τ)", "strongly convex", False),
    ],
)
def test_asp_on_iid_data_has_orders_in_the_longest_delay(order, losses, is_proved):
    assert follows("ASP, IID data", order, f"iid, {losses}, T >= 1") == is_proved


@pytest.mark.parametrize(
    ("order", "given"),
    [
        (f"{NOISE} + {DRIFT} + {START}", ""),
        (f"{NOISE} + {DRIFT} + HLD² e^{{-μT/(4HL)}}", ""),
        (f"{NOISE} + κH²(ζ² + σ²)/(μT²) + (1 - 1/κ)^T", ""),
        (f"{NOISE} + {DRIFT} + L³D²/(μT)²", ""),
        (f"{NOISE} + LHσ²/(μT)² + {START}", "iid"),
        (f"{NOISE} + LH²G²/(μT)² + {START}", "bounded"),
        (r"T = \frac{σ²}{μnε} + \frac{\sqrt{L}(Hζ + √(H)σ)}{μ\sqrt{ε}} + κ\log\frac{1}{ε}", ""),
    ],
)
def test_a_strongly_convex_rate_follows_up_to_logarithms(order, given):
    answer = check_rate("local SGD", order, f"strongly convex, T >= 1, {given}")
    assert answer.verdict == "FOLLOWS"
    assert "up to logarithms" in answer.text().splitlines()[0]


@pytest.mark.parametrize(
    ("order", "losses"),
    [
        (f"σ²/(√(μL)nT) + {DRIFT} + {START}", "strongly convex"),
        (f"σ²/(nT) + {DRIFT} + {START}", "strongly convex"),
        (f"σ²/(μn²T) + {DRIFT} + {START}", "strongly convex"),
        (f"σ²/(μnHT) + {DRIFT} + {START}", "strongly convex"),
        (f"{NOISE} + (H²ζ² + Hσ²)/(μT²) + {START}", "strongly convex"),
        (f"{NOISE} + LH(ζ² + σ²)/(μT)² + {START}", "strongly convex"),
        (f"{NOISE} + {DRIFT}/n + {START}", "strongly convex"),
        (f"{NOISE} + {DRIFT} + LD² exp(-T√(μ/L))", "strongly convex"),
        (f"{NOISE} + {DRIFT} + LD² exp(-μHT/L)", "strongly convex"),
        (f"{NOISE} + {DRIFT} + {START}/n", "strongly convex"),
        (f"{NOISE} + {DRIFT}", "strongly convex"),
        (START, "strongly convex"),
        ("T = σ²/(μnε) + √(L)H(ζ + σ)/(μ√(ε)) + √(κ)log(1/ε)", "strongly convex"),
        ("T = σ²/(nε) + H(ζ + σ)/√(ε) + 1/μ", "strongly convex"),
        ("1/(nT) + H²/T² + 1/T", "convex"),
        ("1/(n√T) + (H/T)^(2/3)", "convex"),
        ("1/√(nT) + (H/T²)^(1/3) + 1/T", "convex"),
    ],
)
def test_a_wrong_power_does_not_follow(order, losses):
    assert not follows("local SGD", order, f"{losses}, similar, T >= 1")


@pytest.mark.parametrize("order", ["σ²/(√(μ)nT)", "σ²/(LnT)", "σ²/(μn²T)", "σ²/(μnHT)"])
def test_a_wrong_leading_term_does_not_follow_for_large_T(order):
    assert follows("local SGD", NOISE, "strongly convex")
    assert not follows("local SGD", order, "strongly convex")


def test_a_fixed_condition_number_does_not_hide_mu():
    given = "strongly convex, fixed kappa, T >= 1"
    assert follows("SGD", f"{NOISE} + μD² exp(-T)", given)
    assert not follows("SGD", "σ²/(√(μ)nT) + LD² exp(-T)", given)


def test_an_exponential_term_is_not_checked_for_large_T():
    answer = check_rate("SGD", f"{NOISE} + exp(-T√(μ/L))", "strongly convex")
    assert answer.only_for_large_T
    assert "exp" in dict(answer.lines)["unchecked"]
    assert "exp" in dict(answer.lines)["not covered"]


def test_a_convex_rate_holds_on_strongly_convex_losses_without_logarithms():
    answer = check_rate("QSGD", "sqrt(q/(nT)) + q/T", "strongly convex, T >= 1")
    assert answer.verdict == "FOLLOWS"
    assert "logarithms" not in answer.summary


def test_the_convex_theorems_are_not_used_for_gossip_that_mixes_first():
    assert follows("bsp / gossip:ring", NOISE, "strongly convex")
    assert not follows("bsp / gossip:ring,order=cta", NOISE, "strongly convex")


@pytest.mark.parametrize(
    ("order", "given", "reason"),
    [
        ("exp(-T)", "convex", "strongly convex"),
        ("1/(mu T)", "convex", "unknown 'mu'"),
        ("exp(mu T)", "strongly convex", "falls with T"),
        ("1/exp(-T)", "strongly convex", "falls with T"),
        ("exp(-1/T)", "strongly convex", "falls with T"),
        ("exp(-T - nT)", "strongly convex", "one term"),
        ("exp(-T)(1 + exp(-nT))", "strongly convex", "product"),
        ("1 - exp(-T)", "strongly convex", "difference"),
        ("(1 + mu)^T", "strongly convex", "falls with T"),
        ("exp(exp(exp(9)))", "strongly convex", "fall with T"),
        ("1/T", "strongly convex, n <= exp(-T)", "in a condition"),
    ],
)
def test_an_exponential_term_is_refused(order, given, reason):
    with pytest.raises(ConfigurationError, match=reason):
        read_claim("SGD", order, given)
