"""What holds of every verdict, on generated claims. No run is made."""

import random
import re
from contextlib import suppress
from dataclasses import replace

import pytest
import sympy as sp

from mpiddl import ConfigurationError, check_rate
from mpiddl_extras.claims import families, implying, lower_bounds
from mpiddl_extras.claims.constants import hidden_constants
from mpiddl_extras.claims.statement import read_claim
from mpiddl_extras.claims.subjects import SUBJECTS
from theory.rates.table import CONVEX, STRONGLY_CONVEX
from theory.symbols import T

pytestmark = pytest.mark.slow

# For each method, its parameter and that parameter as a size.
METHODS = {
    "local SGD": ("H", "H"),
    "pipelined SGD": ("tau", "tau"),
    "gossip": ("p", "(1/p)"),
    "quantization": ("q", "q"),
    "error feedback": ("delta", "(1/delta)"),
}
POWERS = "1/4", "1/2", "2/3", "1", "2"


class Outgrown(Exception):
    """Runs would be made."""


@pytest.fixture(autouse=True)
def no_runs(monkeypatch):
    def find_contradiction(claim, cases, seed):
        if cases:
            raise Outgrown

    monkeypatch.setattr(families, "find_contradiction", find_contradiction)


def verdict(method, order, given):
    """Return the verdict. A claim that runs could contradict counts as contradicted."""
    try:
        answer = check_rate(method, order, given)
    except Outgrown:
        return "CONTRADICTED"
    except ConfigurationError:
        return "refused"
    return answer.verdict + " for large T" * answer.only_for_large_T


def claims(count, losses=("nonconvex", "convex", "strongly convex")):
    """Yield the generator, and a method with the terms (factor, power) of an order in 1 / T."""
    rng = random.Random(0)
    for _ in range(count):
        method = rng.choice([*METHODS])
        _, size = METHODS[method]
        terms = [
            ("1/n", rng.choice(("1/2", "1/2", "1"))),
            (f"{size}^({rng.choice(POWERS)})", rng.choice(POWERS[1:])),
        ]
        given = [rng.choice(losses), rng.choice(("similar", "iid")), rng.choice(("T >= 1", ""))]
        yield rng, method, terms, ", ".join(given)


def as_rate(terms):
    return " + ".join(f"(({factor})/T)^({power})" for factor, power in terms)


def as_steps(terms):
    return "T = " + " + ".join(f"({factor})/eps^(1/({power}))" for factor, power in terms)


def a_setting(rng, method):
    parameter, size = METHODS[method]
    large = rng.choice(("T", "sqrt(T)", "T^(1/4)", "n", "n^2", "4"))
    settings = [
        (parameter, large if size == parameter else f"1/({large})"),
        (rng.choice(("gamma", "eta", "lr")), rng.choice(("1/L", "1/T", "sqrt(n/T)", "0.1"))),
        (rng.choice(("L", "sigma", "sigma2")), large),
    ]
    return rng.choice(settings)


def test_a_definition_changes_the_problem_or_is_named():
    for rng, method, terms, given in claims(40):
        order = as_rate(terms)
        name, value = a_setting(rng, method)
        plain = read_claim(method, order, given)
        assert (
            read_claim(method, order, f"{given}, {name} := {value}").conditions != plain.conditions
        )

        if value not in ("T", "n"):  # these would only get a second name
            answer = check_rate(method, order, f"{given}, alpha := {value}")
            assert answer.verdict == "OPEN"
            assert "alpha" in answer.summary


def test_a_renaming_changes_nothing():
    for rng, method, terms, given in claims(15):
        order = as_rate(terms)
        ours = rng.choice((METHODS[method][0], "n"))
        letter = rng.choice(("K", "L", "zeta", "gamma"))
        renamed = re.sub(rf"\b{ours}\b", letter, order)
        expected = read_claim(method, order, given)
        claim = read_claim(method, renamed, f"{given}, {letter} := {ours}")
        assert (claim.formula, claim.bounded) == (expected.formula, expected.bounded)
        assert not claim.unclear

    ratio = read_claim("error feedback", "γ/T", "gamma := 1/delta")
    assert (ratio.formula, ratio.conditions) == (read_claim("EF-SGD", "1/(δT)", "").formula, ())


def test_equal_meanings_get_equal_verdicts():
    found = set()
    for rng, method, terms, given in claims(15):
        order = as_rate(terms)
        name, value = a_setting(rng, method)
        limit = rng.choice(
            (r"n = \mathcal{O}(T)", r"n = O\left(T\right)", "Õ(T) = n", r"T = \Omega(n)")
        )
        expected = verdict(method, order, f"{given}, {name} = {value}")
        assert verdict(method, order, f"{given}, {name} := {value}") == expected
        assert verdict(method, as_steps(terms), f"{given}, {name} = {value}") == expected
        assert (
            read_claim(method, order, limit).bounded == read_claim(method, order, "n <= T").bounded
        )
        found.add(expected)
    assert found >= {"FOLLOWS", "CONTRADICTED", "OPEN"}


def test_a_rate_below_the_initial_error_gets_no_logarithm_of_steps():
    given = "strongly convex, T >= κ"
    rate, steps = (check_rate("SGD", x, given) for x in ("σ²/(μnT)", "T = κ + σ²/(μnε)"))
    assert (rate.verdict, steps.verdict) == ("CONTRADICTED", "FOLLOWS")
    assert dict(rate.lines)["given"] != dict(steps.lines)["given"]


@pytest.mark.parametrize(
    ("method", "setting", "same_method"),
    [
        ("local SGD", "H = 1", "local:1"),
        ("local SGD", "H := 1", "local:1"),
        ("local SGD", "K := H, K = 1", "local:1"),
        ("local quantization", "H = 1", "quantization"),
        ("local gossip", "p = 1", "local SGD"),
        ("local gossip", "lam = 0, H = 1", "SGD"),
        ("quantization", "omega = 0", "SGD"),
        ("error feedback", "delta = 1", "SGD"),
    ],
)
def test_a_parameter_of_exactly_1_gives_the_method_without_it(method, setting, same_method):
    given = "convex, similar, T >= 1"
    for order in ("LD²/T + σD/√(nT)", "1/√T", "1/(nT)"):
        assert verdict(method, order, f"{given}, {setting}") == verdict(same_method, order, given)


@pytest.mark.parametrize(
    ("method", "setting"),
    [
        *(("local SGD", x) for x in ("H = 2", "H = O(1)", "H = Θ(1)", "H := Θ(1)", "O(H) = O(1)")),
        ("D-PSGD", "p = 1"),  # its models differ by one step
        ("compressed gossip", "delta = 1, p = 1"),  # it keeps its consensus step size
        ("pipelined SGD", "tau = 1"),
    ],
)
def test_a_method_that_can_still_drift_is_not_synchronous(method, setting):
    answer = check_rate(method, "LD²/T + σD/√(nT)", f"convex, similar, T >= 1, {setting}")
    assert "Synchronous" not in dict(answer.lines)["method"]
    assert "H = 1" not in dict(answer.lines)["given"]


@pytest.mark.parametrize(
    ("method", "order", "given", "name", "value"),
    [
        ("pipelined SGD", "1/√T + tau/T", "T >= 1", "tau", "n"),
        ("SGD", "σ²/(μnT) + μD² exp(-T)", "strongly convex, T >= 1", "mu", "L"),
    ],
)
def test_a_renaming_that_could_be_a_setting_says_so(method, order, given, name, value):
    renamed = check_rate(method, order, f"{given}, {name} := {value}")
    setting = check_rate(method, order, f"{given}, {name} = {value}")
    assert (renamed.verdict, setting.verdict) == ("OPEN", "FOLLOWS")
    assert f"{name} := {value}" in dict(renamed.lines)["given"]
    assert f"{name} = {value}" in dict(setting.lines)["given"]


def test_a_reading_is_printed_in_its_plain_form():
    lines = dict(check_rate("QSGD", "T = (1 + ω)/(nε⁴) + ω/ε²", "eps := sqrt(eps), T >= 1").lines)
    assert lines["read with"] == "eps := sqrt(eps)"
    assert "(q - 1)/T" in lines["claim"]


@pytest.mark.parametrize("given", ["lam = 1 - 1/n²", "lam := 1 - 1/n²", "1 - lam = 1/n²"])
def test_a_condition_on_an_eigenvalue_is_one_on_the_gap(given):
    expected = read_claim("gossip", "1/√(nT)", "p = 1/n²").conditions
    assert {*read_claim("gossip", "1/√(nT)", given).conditions} == {*expected}


@pytest.mark.parametrize("given", ["T = T/H", "T = nT", "kappa = mu/L"])
def test_a_definition_without_its_colon_is_named(given):
    answer = check_rate("FedAvg", "1/√T", f"strongly convex, {given}")
    assert answer.verdict == "OPEN"
    assert given in answer.summary


def test_the_mean_weight_is_1_on_convex_losses():
    for order in ("√(pi2/(nT))", "√(pi2/(nT))/pi1"):
        assert verdict("stale gossip", order, "convex, fixed Mw") == "FOLLOWS for large T"


def test_a_setting_by_T_is_no_range():
    assert verdict("FedAvg", "1/√(nT)", "convex, H = T^(1/8)") == "FOLLOWS for large T"
    assert verdict("FedAvg", "1/√(nT)", "convex, H = T^(1/8), T >= 1") == "CONTRADICTED"
    assert verdict("FedAvg", "1/√(nT)", "convex, H = √T") == "CONTRADICTED"
    assert verdict("SSP", "1/√(nT)", "bounded, tau = T") == "OPEN"  # the lead grows with it


def test_O_hides_no_constant_that_is_tied_to_a_parameter():
    for rng, method, terms, given in claims(25, losses=("strongly convex",)):
        constant, symbol = rng.choice(
            (("kappa", "mu"), ("L", "L"), ("sigma2", "sigma"), ("D", "D"))
        )
        size = rng.choice(("T", "sqrt(T)", "n", "T/n", METHODS[method][1]))

        def hidden(condition, method=method, terms=terms, given=given):
            claim = read_claim(method, as_rate(terms), f"{given}, {condition}")
            return {x.name for x in hidden_constants(claim)}

        assert symbol not in hidden(f"{constant} {rng.choice(('=', '>=', ':='))} {size}")
        assert symbol in hidden(f"T >= n {constant}")

    assert verdict("SGD", "1/√(nT) + 1/T", "bounded, G = n, T >= 1") == "OPEN"
    assert verdict("SGD", "1/(μnT) + exp(-T/κ)", "strongly convex, L = n, T >= 1") == "OPEN"


def test_no_theorem_implies_a_claim_below_a_lower_bound():
    found = set()
    for rng, method, terms, given in claims(40, losses=("convex", "strongly convex")):
        name, value = a_setting(rng, method)
        setting = rng.choice(("", f"{name} = {value}"))
        with suppress(ConfigurationError):
            claim = read_claim(method, as_rate(terms), f"{given}, {setting}")
            found.add((implying.follows(claim), bool(lower_bounds.exceeding_bound(claim))))
    assert found == {(True, False), (False, True), (False, False)}


@pytest.mark.parametrize("losses", [CONVEX, STRONGLY_CONVEX])
def test_no_order_of_a_theorem_is_below_a_lower_bound(losses):
    for name, subject in SUBJECTS.items():
        for rate in subject.rates(losses):
            terms = [*rate.rate]
            if rate.exponential:
                factor, steps = rate.exponential
                terms += [factor * sp.exp(-T / x) for x in sp.Add.make_args(steps)]
            data = "iid" if "IID" in name else rate.assumptions
            claim = read_claim(name, "1/(nT)", f"{losses}, {data}, T >= 1")
            claim = replace(claim, formula=sp.Add(*terms))
            assert not lower_bounds.exceeding_bound(claim), rate.theorem


def test_no_claim_is_contradicted_that_follows_for_some_period():
    rng = random.Random(0)
    found = set()
    for _ in range(12):
        rounds = f"T/H = 1/eps^({rng.choice(('1/2', '1', '3/2', '2'))})"
        given = f"{rng.choice(('nonconvex', 'convex'))}, {rng.choice(('similar', 'iid'))}"
        periods = (read_claim("FedAvg", rounds, f"{given}, H = T^({k}/6)") for k in range(1, 6))
        is_contradicted = verdict("FedAvg", rounds, given) == "CONTRADICTED"
        found.add((any(map(implying.follows, periods)), is_contradicted))
    assert found >= {(True, False), (False, True)}
    assert (True, True) not in found
    assert verdict("FedAvg", "T/H = 1/(nε²) + 1/ε", "convex, T >= 1") == "OPEN"  # as H = 1 gives it


@pytest.mark.parametrize(
    ("method", "order", "given", "change"),
    [
        ("local SGD", "1/√(nT) + (H/T)^(2/3)", "T >= 1, any", "similar"),
        ("local SGD", "1/√(nT) + nH/T", "T >= 1, convex, quadratic", "iid"),
        ("QSGD", "1/√(nT)", "", "fixed q"),
        ("FedAvg", "R = 1/ε^(3/2)", "", "H = T^(1/4)"),
    ],
)
def test_an_open_answer_names_a_claim_that_follows(method, order, given, change):
    answer = check_rate(method, order, given)
    assert answer.verdict == "OPEN"
    assert change in dict(answer.lines)["nearest"]
    assert check_rate(method, order, f"{given}, {change}").verdict == "FOLLOWS"


def test_the_given_line_shows_how_each_part_was_read():
    given = r"convex, K := H, K = \mathcal{O}(T), gamma := 1/L, fixed n, ζ_* := zeta"
    answer = check_rate("FedAvg", "1/T + K^2 ζ_*^2 + 1", given)
    parts = dict(answer.lines)["given"].split("; ")
    assert {"H <= T", "gam = 1/L", "fixed n"} <= {*parts}
    assert "every model" in answer.summary

    steps = check_rate("SGD", "T = κ log(1/ε) + σ²/(μnε)", "strongly convex, T >= 1")
    assert "logarithm" in dict(steps.lines)["given"]


@pytest.mark.parametrize(
    ("name", "order", "given", "expected"),
    [
        ("D-PSGD", "1/√(nT) + 1/(pT)^(2/3)", "convex, T >= 1", "FOLLOWS"),
        ("D-PSGD", "σD/√(nT) + (Lσ²D⁴/(pT²))^(1/3) + LD²/T", "convex, iid, T >= 1", "OPEN"),
        ("SGP", "1/√(nT)", "", "FOLLOWS"),
        ("SGP", "1/√(nT) + 1/(pT)^(2/3)", "T >= 1", "OPEN"),
    ],
)
def test_a_printed_name_does_not_silently_get_a_nearby_theorem(name, order, given, expected):
    assert check_rate("gossip", order, given).verdict == "FOLLOWS"
    answer = check_rate(name, order, given)
    assert answer.verdict == expected
    assert expected == "OPEN" or "not covered" in answer.summary
