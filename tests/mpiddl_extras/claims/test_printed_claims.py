"""A paper's own symbols, and numbers of steps, state the same claim as our symbols do."""

import pytest

from mpiddl import ConfigurationError, check_rate
from mpiddl_extras.claims.statement import read_claim
from theory.symbols import H, T, n

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("printed", "definitions", "ours"),
    [
        ("1/sqrt(MKT) + 1/T", "K := H, M := n, T := T/H", "1/sqrt(nT) + H/T"),
        ("H/(KR)", "H := L, R := T/K, K := H", "L/T"),
        ("n/sqrt(HT)", "n := H, H := n", "H/sqrt(nT)"),
        ("(G2 + B^2)/T", "G := zeta, B := 1", "(zeta2 + 1)/T"),
        (r"\frac{\sigma^2_l + \sigma_{g}^2}{T}", "σ_l := sigma, σ_g := zeta", "(σ² + ζ²)/T"),
        (r"\tau_{\text{max}}Δ₀/T", r"\tau_\max := H, \Delta_0 := Delta", "HΔ/T"),
        (r"\sqrt[3]{\bar\sigma^2 ζ_*/T}", r"\bar{\sigma} := σ, \zeta^\star := ζ", "(σ²ζ/T)^(1/3)"),
        ("1/(ηγT) + ηγ", "eta := gam, gamma := 1", "1/(gam T) + gam"),
        ("ε/T", "eps := H - 1, K := H, K := H", "(H - 1)/T"),
        ("T = σ²/(nε²) + H/ε", "", "σ/√(nT) + H/T"),
        ("R ≥ O(1/(nHε²) + ζ/ε^(3/2))", "", "1/√(nT) + (ζH/T)^(2/3)"),
        (r"nT = \frac{1}{\epsilon^2}\log\frac{1}{\epsilon}", "", "1/√(nT)"),
        ("K = 1/ε⁴ + (H - 1)/ε²", "K := nT, eps := sqrt(eps)", "1/√(nT) + (H - 1)/(nT)"),
    ],
)
def test_a_printed_claim_is_read_in_our_symbols(printed, definitions, ours):
    expected = read_claim("local SGD", ours, "").terms
    assert {*read_claim("local SGD", printed, definitions).terms} == {*expected}


def test_a_condition_is_in_the_papers_symbols_and_is_repeated_in_ours():
    given = "iid, R >= M^3 K, S <= M, M := n, S := n, K := H, R := T/H"
    answer = check_rate("local SGD", "1/sqrt(MKR)", given)
    assert (answer.verdict, answer.only_for_large_T) == ("FOLLOWS", False)
    assert "O(1/sqrt(T*n))" in dict(answer.lines)["claim"]
    assert "T >= H^2*n^3" in dict(answer.lines)["given"]


def test_a_term_without_eps_is_a_least_count_and_no_range():
    claim = read_claim("local SGD", "R = 1/(nHε²) + n", "")
    assert claim.conditions == (n * H / T,)
    assert not claim.has_range


@pytest.mark.parametrize(
    ("steps", "follows"),
    [
        ("T = 1/(nε²) + 1/ε", True),
        ("T = 1/(nε²) + n", True),
        ("T = 1/(nε²) + sqrt(n)", False),
        ("nT = 1/ε² + 1/ε", False),
    ],
)
def test_a_number_of_steps_is_judged_like_its_rate(steps, follows):
    assert (check_rate("SGD", steps, "T >= 1").verdict == "FOLLOWS") == follows


DOUBLING = ", ".join(f"a{k + 1} := a{k}*n + sqrt(a{k})" for k in range(16))


@pytest.mark.parametrize(
    ("formula", "given", "reason"),
    [
        ("K/T", "", "K := H"),
        ("beta/T", "b := 1", "unknown 'beta'"),
        ("K/T", "K := K", "circular"),
        ("K/T", "K := M, M := 2K", "circular"),
        ("K/T", "K := H, K := n", "twice"),
        ("K/T", "K := M", "unknown 'M'"),
        ("K/T", "K :=", "expected a formula"),
        ("K/T", "K := __import__('os')", "unknown"),
        ("1/T", "K^2 := H", "one symbol"),
        ("1/T", "sqrt := H", "one symbol"),
        ("1/T", "None := H", "one symbol"),
        ("1/T", f"a0 := T, {DOUBLING}", "too long"),
        ("1/T", "a := 9^9, b := a^9", "digits"),
        ("σ/T", "sigma := 0", "positive"),
        ("1/(ηγT)", "", "tell them apart"),
        ("1/(ηγT)", "eta := gam", "tell them apart"),
        ("1/ε²", "", "number of steps"),
        ("T = 1/n", "", "number of steps"),
        ("n = 1/ε", "", "count steps"),
        ("T^2 = 1/ε", "", "count steps"),
        ("T = T/ε", "", "no T"),
        ("T = ε", "", "cannot fall"),
        ("T = log(1/ε)", "", "power of 1/eps"),
        ("T = 1/ε²", "eps <= 1/n", "condition on eps"),
    ],
    ids=lambda value: value[:20],
)
def test_a_printed_claim_is_refused(formula, given, reason):
    with pytest.raises(ConfigurationError, match=reason):
        read_claim("local SGD", formula, given)


@pytest.mark.parametrize(("letter", "is_said"), [("γ", True), ("η", False), ("gam", False)])
def test_two_letters_for_the_step_size_in_two_formulas_are_pointed_out(letter, is_said):
    answer = check_rate("SGD", "1/(ηT) + η/n", f"{letter}*L <= 1")
    assert answer.verdict == "FOLLOWS"
    assert ("one step size" in answer.summary) == is_said


def test_eta_beside_our_own_name_of_the_step_size_is_pointed_out():
    answer = check_rate("SGD", "1/(ηT) + gam/n")
    assert answer.verdict == "FOLLOWS"
    assert "one step size" in answer.summary


def test_a_definition_of_the_step_size_holds_for_its_other_letters():
    expected = read_claim("local SGD", "1/(gam H T)", "").terms
    assert read_claim("local SGD", "1/(γT)", "gam := gam H").terms == expected


@pytest.mark.parametrize(("formula", "given"), [("1/√(KT)", "K := H, T := T/H"), ("1/√(HR)", "")])
def test_a_parameter_that_cancels_is_not_hidden(formula, given):
    assert read_claim("local SGD", formula, given).fixed == {n}
    assert check_rate("local SGD", formula, given).only_for_large_T


@pytest.mark.parametrize(
    ("method", "formula", "given"),
    [
        ("bsp / gossip:complete", "1/sqrt(nT)", "p >= 1/2"),
        ("bsp / gossip:complete", "1/sqrt(nT)", "lam <= 1/2"),
        ("bsp / gossip:complete", "1/sqrt(nT) + log(1/p)/T", ""),
        ("SSP", "1/sqrt(T) + (T - 1)/T^2", ""),
    ],
)
def test_a_substitution_of_ours_does_not_make_a_claim_unreadable(method, formula, given):
    assert check_rate(method, formula, given).verdict == "FOLLOWS"


def test_an_answer_for_large_T_names_what_it_did_not_check():
    answer = check_rate("gossip", "1/sqrt(nT) + 1/(pT)", "similar")
    lines = dict(answer.lines)
    assert "leading term" in answer.summary
    assert "1/(T*p)" in lines["unchecked"]
    assert "sqrt" not in lines["unchecked"]
    assert "(zeta/(T*p))^(2/3)" in lines["not covered"]
    assert "1/(T*p)" not in lines["not covered"]
    assert "T >= 1" in lines["note"]


def test_an_asynchronous_claim_says_what_it_counts():
    order = "σ/√T + 1/T"
    assert "each worker's steps" in check_rate("ASGD", order, "iid, T >= 1").summary
    assert check_rate("ASGD", order, "iid, T >= 1, T := nT").verdict != "FOLLOWS"
    assert "steps" not in check_rate("ASGD", "σ/√T + n/T", "iid, T >= 1, T := nT").summary


def test_a_rate_in_T_alone_hides_the_parameters_also_if_a_constant_is_set():
    assert check_rate("local SGD", "1/√T", "T >= 1, L := 1").verdict == "FOLLOWS"


def test_a_fixed_step_size_leaves_a_floor():
    assert check_rate("SGD", "1/sqrt(nT)", "fixed gam").verdict == "CONTRADICTED"
    assert check_rate("SGD", "1/T + 1/n", "fixed gam").verdict == "FOLLOWS"
    assert check_rate("SSP", "1/sqrt(nT)", "fixed gam").verdict == "OPEN"
    assert check_rate("SSP", "1/T", "iid, fixed gam").verdict == "CONTRADICTED"
