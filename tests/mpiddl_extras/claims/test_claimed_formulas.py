"""A claim is read as papers print it, and refused if it could be misread."""

import pytest
import sympy as sp

from mpiddl import ConfigurationError
from mpiddl_extras.claims.monomials import COMPLEMENTS, is_bounded_by, monomials_of, p
from mpiddl_extras.claims.show import main
from mpiddl_extras.claims.statement import read_claim
from theory.rates.orders import sigma
from theory.symbols import H, T, n

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "text",
    [
        "sqrt(sigma2/(n*T)) + (H/(p*T))**(2/3)",
        "O(σ/√(nT) + (H/(Tp))^(2/3))",
        "𝒪(σ·(nT)⁻¹⁄²) + O(3(H²/(p²T²))^⅓)",
        "max(σ/√n/√T, 1/[R(1 − λ)]^(2/3))",
        "Õ(σ log T/(nT)^0.5 + H^{2/3}(pT)^{-2/3})",
        r"$\mathcal{O}\left(\frac{\sigma}{\sqrt{nT}}"
        r" + \frac{H^{2/3}}{((1-\lambda^2)T)^{2/3}}\right)$",
    ],
)
def test_spellings_of_one_order(text):
    expected = {sigma / sp.sqrt(n * T), (H / (p * T)) ** sp.Rational(2, 3)}
    assert {*read_claim("local gossip", text, "").terms} == expected


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("1/nT", "ambiguous"),
        ("1/√nT", "ambiguous"),
        ("√nT", "ambiguous"),
        ("1/T^2/3", "ambiguous"),
        ("T^-1/2", "ambiguous"),
        (r"\sqrt[4]{1/T}", "higher root"),
        ("tau/T", "unknown 'tau'"),
        ("print('x')", "unknown 'print'"),
        ("T.n", "unknown '.'"),
        ("", "expected a formula"),
        ("1/T 2", "expected a formula"),
        ("sqrt(T, n)", "expected a formula"),
        ("1/(T", "expected a formula"),
        ("9" * 400 + ".5", "cannot read"),
        ("0", "positive"),
        ("-1/T", "positive"),
        ("1/0", "by zero"),
        ("1/T - 1/n", "difference"),
        ("(H - 2)/T", "difference"),
        ("1/((H - 1)T)", "difference"),
        ("min(1/T, 1/n)", "minimum"),
        ("log(n)/log(T)", "logarithm"),
        ("log(1 + 1/T)", "logarithm"),
        ("2^(-T)", "exponent"),
        ("9^9^9^9", "exponent"),
        ("((9^9)^9)^9", "digits"),
        ("((H^20 + 1)^20 + 1)^20 - 1", "difference"),
        ("".join(f"(T + H + n^{k})" for k in range(1, 21)), "terms"),
        ("(" * 100 + "T" + ")" * 100, "brackets"),
        ("T+" * 1000 + "T", "characters"),
        ("G/T", "bounded"),
    ],
    ids=lambda value: value[:20],
)
def test_a_formula_is_refused(text, reason):
    with pytest.raises(ConfigurationError, match=reason):
        read_claim("local SGD", text, "similar")


@pytest.mark.parametrize(
    ("method", "order", "given", "data"),
    [
        ("FedPAQ", "G/sqrt(T)", "", "bounded"),
        ("CHOCO-SGD", "G2/(mu T)", "strongly convex", "bounded"),
        ("local SGD", "1/sqrt(T)", "T >= G^2", "bounded"),
        ("local SGD", "G/sqrt(T)", "G := zeta", "similar"),
        ("FedPAQ", "1/sqrt(T)", "", "similar"),
    ],
)
def test_a_claim_with_the_gradient_bound_assumes_it(method, order, given, data):
    assert read_claim(method, order, given).hypotheses - {"strongly convex"} == {data}


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ("weakly convex", "unknown hypothesis"),
        ("T <= 100", "keep T bounded"),
        ("T >= n^2, T <= n", "keep T bounded"),
        ("sigma = 0", "positive orders"),
        ("T >= log(n)", "logarithm"),
        ("gam*L <= 1", "range of step sizes"),
    ],
)
def test_a_condition_is_refused(given, reason):
    with pytest.raises(ConfigurationError, match=reason):
        read_claim("local SGD", "1/sqrt(nT)", given)


@pytest.mark.parametrize(
    "given", ["T >= n^3", "n³ ≤ T", "T = Ω(n^3)", "n^3 = O(T)", "T >= O(n^3)", "T > max(n^3, H)"]
)
def test_spellings_of_one_range(given):
    bounded = read_claim("local SGD", "1/sqrt(nT)", given).bounded
    assert n**3 / T in bounded
    assert T / n**3 not in bounded


@pytest.mark.parametrize(
    ("name", "row"),
    [
        ("local:8", "Local SGD"),
        ("local_sgd", "Local SGD"),
        ("recipe:fedavg", "Local SGD"),
        ("bsp / gossip:ring", "Gossip"),
        ("bsp / allreduce / ef+topk:0.1", "Error feedback"),
        ("ssp:2 / ps:servers=1", "SSP"),
        ("asp / ps:servers=2", "ASP"),
        ("ASP*", "ASP"),
        ("asp / pairwise:ring", "AD-PSGD"),
        ("Eager-SGD*", "Eager-SGD"),
        ("FedAvg", "Local SGD"),
        ("QSGD", "Quantization"),
        ("D-PSGD", "Gossip"),
        ("DSGD", "Gossip"),
        ("CHOCO-SGD", "Compressed gossip"),
        ("EF-SGD", "Error feedback"),
        ("mini-batch SGD", "Synchronous SGD"),
        ("Asynchronous SGD", "ASP"),
        ("local:4 / gossip:complete", "Local SGD"),
        ("bsp / gossip:complete,order=cta", "Gossip"),
        ("bsp / gossip:random_regular:3", "Gossip"),
    ],
)
def test_a_name_finds_its_row(name, row):
    assert read_claim(name, "1/T", "").subject.name == row


@pytest.mark.parametrize(
    ("name", "remedy"),
    [
        ("momentum", "theory prove momentum"),
        ("SCAFFOLD", "theory prove scaffold"),
        ("ef21", "theory prove ef21"),
        ("backup_workers", "theory show backup_workers"),
        ("easgd_async", "theory show easgd_async"),
        ("asp / gossip:ring / identity / fused:25MB", "one bucket"),
        ("FedAvgg", "'fedavg'"),
        ("", "The rows are"),
    ],
)
def test_another_algorithm_is_refused(name, remedy, capsys):
    assert main([name, "--claim", "1/T"]) == 2
    message = capsys.readouterr().err
    assert "belongs to no row" in message
    assert remedy in message


def test_a_difference_keeps_its_zero():
    assert monomials_of(H**2 - 1) == [H**2 * COMPLEMENTS[H]]
    assert monomials_of(2 * H - 1) == [H]


def test_an_exponent_that_is_wrong_below_the_solvers_tolerance_is_not_accepted():
    order = [1 / T, 1 / n]
    assert is_bounded_by(1 / sp.sqrt(n * T), order, [])
    assert not is_bounded_by(T ** sp.Rational(1, 10**12) / sp.sqrt(n * T), order, [])
