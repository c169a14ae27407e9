"""The lower bounds hold on their instances, and refute only false rates (model-labelled)."""

import pytest
import sympy as sp

from mpiddl import check_rate
from mpiddl_extras.claims import lower_bounds
from mpiddl_extras.claims.monomials import DISTANCE, p, with_units
from mpiddl_extras.claims.statement import read_claim
from mpiddl_extras.claims.subjects import SUBJECTS
from tests.mpiddl_extras.claims import instances
from theory.rates.orders import GRADIENT_SCALES
from theory.symbols import H, L, T, mu, n

pytestmark = pytest.mark.slow

NOISE = "σ²/(μnT)"
START = "LD² exp(-μT/L)"
STRONG = "strongly convex, T >= 1"


@pytest.mark.parametrize(
    ("cause", "variable"), [("noise", n), ("start", T), ("drift", H / p)], ids=lower_bounds.CAUSES
)
def test_a_bound_holds_on_its_instance_and_a_larger_one_does_not(cause, variable):
    assert not instances.failures(cause)
    assert instances.failures(cause, variable ** sp.Rational(1, 4))


@pytest.mark.parametrize(
    ("name", "order", "given", "cause", "is_proved"),
    [
        ("SGD", f"σ²/(μn²T) + {START}", STRONG, "noise", True),
        ("SGD", "T = σ²/(μnε) + √(κ)log(1/ε)", STRONG, "start", True),
        ("SGD", "1/T²", "strongly convex, T <= kappa", "noise", True),
        ("SGD", "κ/(n²T)", "strongly convex", "noise", True),
        ("SGD", "1/(nT) + κ²/T²", f"{STRONG}, fixed L", "noise", True),
        ("AD-PSGD", "1/(n√T)", "convex, iid", "noise", True),
        ("QSGD", "√(q/(nT)) + q/T²", "convex, T >= 1", "start", True),
        ("pipelined SGD", "1/√(nT) + τ/T²", "convex, T >= 1", "start", False),
        ("FedAvg", "1/(nT) + H/T²", STRONG, "drift", False),
        ("FedAvg", "1/(nT) + κH/T² + κ exp(-T/κ)", STRONG, "drift", False),
        ("FedAvg", "T/H = 1/ε", "convex", "drift", False),
        ("gossip", "1/√(nT) + 1/T^(2/3)", "convex, p := 1/n², T >= 1", "drift", False),
    ],
)
def test_the_answer_names_the_bound_and_its_basis(name, order, given, cause, is_proved):
    answer = check_rate(name, order, given)
    assert answer.verdict == "CONTRADICTED"
    assert cause in answer.summary
    assert ("computed" not in answer.summary) == is_proved


@pytest.mark.parametrize(
    ("name", "order", "given"),
    [
        ("FedAvg", "1/√(nT) + 1/T", "convex, T >= 1, H = 1"),
        ("FedAvg", "1/√(nT) + 1/T", "convex, T >= 1, n = 1"),
        ("FedAvg", "1/√(nT) + 1/T", "convex, T >= 1, iid, quadratic"),
        ("FedAvg", f"{NOISE} + {START}", f"{STRONG}, mu = L"),
        ("FedAvg", "1/√(nT)", "convex, H = T^(1/8)"),
        ("FedAvg", "1/√(nT) + (H/T²)^(1/3)", "convex, ζ <= σ/√H, T >= 1"),
        ("FedAvg", "κ/T", "strongly convex"),
        ("FedAvg", "1/√(nHT)", "convex, any"),
        ("gossip", "1/√(nT) + 1/T", "convex, T >= 1, p = 1"),
        ("SGD", f"{NOISE} + μD² exp(-T)", f"{STRONG}, mu := L"),
        ("SGD", f"{NOISE} + Δ exp(-μT/L)", STRONG),
        ("SGD", "σ²/(nT) + Δ exp(-T)", STRONG),
        ("SGD", "1/(nT)", "strongly convex, kappa = n, T >= n²"),  # if mu is the constant
        ("SGD", "G²/(μT)", f"{STRONG}, bounded"),
        ("SGD", "GD/√T", "convex, bounded, T >= 1"),
        ("SGD", "LD² exp(-γμT) + γσ²/n", "strongly convex, γL <= 1"),
    ],
)
def test_a_true_rate_without_a_theorem_is_not_contradicted(name, order, given):
    assert check_rate(name, order, given).verdict != "CONTRADICTED"


@pytest.mark.parametrize("name", [x for x, row in SUBJECTS.items() if not row.is_asynchronous])
@pytest.mark.parametrize("at_one", [L, mu], ids=str)
@pytest.mark.parametrize("given", ["strongly convex", STRONG])
@pytest.mark.sampled(pairs=True)
def test_a_theorem_that_is_written_with_kappa_is_not_contradicted(name, at_one, given):
    kappa = sp.Symbol("kappa", positive=True)
    units = {L: 1, mu: 1 / kappa} if at_one is L else {L: kappa, mu: 1}
    units |= dict.fromkeys([DISTANCE, *GRADIENT_SCALES], 1)

    rate = read_claim(name, "1/T", given).subject.rates("strongly convex")[-1]
    terms = [with_units(term, convex=True) for term in rate.rate]
    for decay in rate.exponential.parts:
        terms.append(L * decay.factor * sp.exp(-T / (L * decay.steps)))
    order = str(sp.Add(*terms).subs(units)).replace("**", "^")

    assert not lower_bounds.exceeding_bound(read_claim(name, order, given))


def test_no_claim_follows_below_a_bound_even_from_a_wrong_theorem(monkeypatch):
    claim = "SGD", "1/√(nT) + 1/T", "convex, T >= 1"
    assert not lower_bounds.exceeding_bound(read_claim(*claim))

    too_large = lower_bounds.LowerBound("noise", 1 / sp.sqrt(T), (), sp.S.One)
    monkeypatch.setattr(lower_bounds, "lower_bounds", lambda *_, **__: [too_large])
    assert check_rate(*claim).verdict == "OPEN"


@pytest.mark.parametrize(
    ("order", "given", "for_every_T"),
    [
        ("1/√(nT) + H/T", "convex", "FALSE"),
        ("1/√(nT) + H/T", "similar", "FALSE"),
        ("T = 1/(nε²) + H/ε", "convex", "FALSE"),
        ("1/√(nT) + H/T", "iid", "OPEN"),
        ("1/√(nT) + 1/T", "similar, H = 2", "FALSE"),
        ("1/√(nT) + 1/T", "similar, H = Θ(1)", "OPEN"),
    ],
)
def test_the_first_line_says_what_holds_for_every_T(order, given, for_every_T):
    answer = check_rate("local SGD", order, given)
    assert (answer.verdict, answer.only_for_large_T) == ("FOLLOWS", True)
    assert {"FALSE", "OPEN"} & {*answer.summary.replace(",", " ").split()} == {for_every_T}
