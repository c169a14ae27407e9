"""True rates are never contradicted, and false ones never follow. The claims are model-labelled."""

import random
import re
import shlex

import pytest

from bench.rates.methods import METHODS, consensus_step
from mpiddl import check_rate
from mpiddl_extras.claims import families
from mpiddl_extras.claims.implying import at_any_step
from mpiddl_extras.claims.nonconvex import AttainedTerm
from mpiddl_extras.claims.show import main
from mpiddl_extras.claims.statement import read_claim
from mpiddl_extras.claims.subjects import STEP_THEN_GOSSIP, SUBJECTS
from tests.code_blocks import blocks
from tests.launcher import ROOT
from theory.catalogue import THEOREMS
from theory.rates.cells import order_in_class
from theory.rates.formats import format_terms, typeset_terms
from theory.rates.orders import at_unit_scales
from theory.rates.table import CONVEX, NONCONVEX
from theory.symbols import T, tau

pytestmark = pytest.mark.slow

SGD = "Δ/(γT) + γLσ²/n"


def rows_of_the_manual():
    """Yield each row's nonconvex order with all its constants, and the page's further orders."""
    for method in METHODS:
        rate = order_in_class(method.name, "nonconvex")
        order = typeset_terms(at_unit_scales(rate.rate)).replace("πmax", "π<sub>max</sub>")
        yield method.name, order.replace("C", " Cw "), f"{rate.assumptions}, nonconvex, T >= 1"

    page = (ROOT / "docs/rates.md").read_text("utf-8")
    section = page.split("## Under stronger assumptions")[1]
    for name, order, data in re.findall(r"\n\| \[(.*?)\]\S* \| (.*?) \|.* (\w+ \w+) \|", section):
        yield name, order, f"{data}, convex, T >= 1"


def test_every_row_of_the_table_can_be_judged():
    assert [*SUBJECTS] == [method.name for method in METHODS]
    assert {*SUBJECTS} == {name for name, _, _ in rows_of_the_manual()}


@pytest.mark.parametrize(("name", "order", "given"), [*rows_of_the_manual()])
def test_an_order_of_the_manual_follows_and_no_attained_term_outgrows_it(name, order, given):
    assert check_rate(name, order, given).verdict == "FOLLOWS"
    assert not families.outgrowing_cases(read_claim(name, order, given))


@pytest.mark.parametrize("name", SUBJECTS)
def test_the_order_that_show_prints_follows(name):
    order = format_terms(SUBJECTS[name].rate.rate, tex=False)
    assert check_rate(name, f"O({order})", "T >= 1").verdict == "FOLLOWS"


@pytest.mark.parametrize(
    ("name", "order", "given", "only_for_large_T"),
    [
        ("local SGD", "1/√(nT) + H/T", "similar", True),
        ("local SGD", "1/√(nT)", "iid, T >= n³H²", False),
        ("local SGD", "G/√(nT)", "bounded", True),
        ("local SGD", "1/√(nT) + nH²/T", "similar, γ = √(n/T)", True),
        ("local SGD", f"{SGD} + γ²L²G²(H - 1)²", "bounded, γL <= 1, n = 1, G <= σ", False),
        ("synchronous SGD", "(LΔ + σ²)/√(nT) + LΔ/T", "any", False),
        ("synchronous SGD", "σD/√(nT) + LD²/T", "any, convex", False),
        ("synchronous SGD", "1/(γT) + γ/n", "γL <= 1", False),
        ("quantization", "1/√T", "similar", False),
        ("quantization", "1/√(nT) + 1/T", "similar, fixed q", False),
    ],
)
def test_a_claim_follows(name, order, given, only_for_large_T):
    answer = check_rate(name, order, given)
    assert (answer.verdict, answer.only_for_large_T) == ("FOLLOWS", only_for_large_T)
    assert ("for large T" in answer.summary) == only_for_large_T


@pytest.mark.parametrize(
    ("name", "order", "given", "doubt"),
    [
        ("quantization", "1/√(nT) + 1/T", "similar", "fixed q"),
        ("quantization", "√(ω/(nT)) + q/T", "similar", "can exceed"),
        ("synchronous SGD", "σ²/√(nT) + 1/T", "any", "fixed sigma"),
        ("synchronous SGD", "σ√(Δ/(nT)) + LΔ/T", "any", "fixed L"),
        ("synchronous SGD", SGD, "γL <= 10", "needs a smaller"),
        ("pipelined SGD", SGD, "γL√τ <= 1", "needs a smaller"),
        ("local SGD", "1/√(nT) + H/T", "iid, quadratic, T >= 1", "quadratic"),
        ("local SGD", "1/√(nT) + (H/T)^(2/3)", "any", "no theorem"),
        ("local SGD", "1/√(nHT)", "similar", "rounds"),
        ("SSP", SGD, "iid", "without gam"),
        ("ASP", "1/√(nT) + τ/T", "bounded, T >= 1", "controls tau"),
    ],
)
def test_a_doubt_leaves_a_claim_open(name, order, given, doubt):
    answer = check_rate(name, order, given)
    assert answer.verdict == "OPEN"
    assert doubt in answer.text(width=1000)


@pytest.mark.parametrize(
    ("name", "order", "given"),
    [
        ("synchronous SGD", "1/√(nT)", "T >= 1"),
        ("pipelined SGD", "1/√(nT) + √τ/T", "iid, T >= 1"),
        ("local SGD", f"{SGD} + γ²L²H(σ² + ζ²)", "4γLH <= 1"),
        ("local gossip", f"{SGD} + γ²L²H(σ² + ζ²)/p²", "similar"),
        ("gossip", f"{SGD} + γ²L²(σ²/p + ζ²/(np²))", "4γL <= p"),
        ("error feedback", f"{SGD} + γ²L²(σ² + ζ²)/δ", "8γL <= δ"),
        ("compressed gossip", f"{SGD} + γ²L²(σ² + ζ²)/(δp)²", "similar"),
    ],
)
def test_a_wrong_power_is_contradicted(name, order, given):
    assert str(check_rate(name, order, given)).startswith("CONTRADICTED")


@pytest.mark.parametrize("name", SUBJECTS)
def test_no_method_is_as_fast_as_gradient_descent(name):
    assert check_rate(name, "1/T", "iid").verdict == "CONTRADICTED"


def test_runs_do_not_confirm_a_term_that_is_not_attained(monkeypatch):
    wrong = AttainedTerm(tau**2 / T, needs_noise=False, needs_different_data=False)
    monkeypatch.setattr(families, "attained_terms", lambda method: [wrong])
    claim = read_claim("pipelined SGD", "1/√(nT) + τ/T", "T >= 1")

    (case,) = families.outgrowing_cases(claim)
    assert families._best_family(claim, case)
    assert families.find_contradiction(claim, [case], seed=0) is None


def value_of(terms, values):
    return sum(float(x.xreplace({y: values[y.name] for y in x.free_symbols})) for x in terms)


@pytest.mark.parametrize("subject", [*SUBJECTS.values(), STEP_THEN_GOSSIP], ids=lambda x: x.variant)
def test_an_order_at_any_step_size_bounds_its_theorem(subject):
    """The terms are recovered from the tuned order, so compare them with the bound itself."""
    rng = random.Random(0)
    present = {x.name for x in subject.lag.free_symbols} | {"n"}
    slack = 10**5 if subject.name == "Compressed gossip" else 200
    rates = [*subject.rates(NONCONVEX), *subject.rates(CONVEX)]
    for rate in () if subject.is_asynchronous else rates:
        terms, limits = at_any_step(rate.rate)
        for _ in range(20):
            drawn = {x: rng.choice((1, 2, 10**7)) for x in ("n", "tau", "q")}
            drawn |= {x: rng.choice((1, 0.5, 1e-4)) for x in ("p", "delta")}
            drawn["H"] = rng.choice((1, 2, 300))
            values = {x: drawn[x] if x in present else int(x != "tau") for x in drawn}
            values |= {x: rng.choice((1e-9, 1, 1e9)) for x in ("sigma", "zeta", "G")}
            values |= {f"{x}2": values[x] ** 2 for x in ("sigma", "zeta", "G")}
            values |= {"L": 1, "Delta": 1, "R2": 1, "mom": 0, "bW": 2, "T": 300 * 10**9}
            values |= {"lam": 1 - values["p"], "omega": values["q"] - 1}
            values["gc"] = consensus_step(values["p"], values["delta"])
            values["gam"] = rng.choice((1e-3, 1e-8)) / value_of(limits, values | {"gam": 1})

            assert THEOREMS[rate.theorem].at(**values) <= slack * value_of(terms, values)


def test_the_guide_shows_the_real_answers(capsys):
    page = (ROOT / "docs/claims.md").read_text("utf-8")
    (command,) = blocks(page, "bash")

    assert main(shlex.split(command.partition(" show ")[2])) == 0

    printed = " ".join(capsys.readouterr().out.split())
    for shown in blocks(page, "text")[0].split("[...]"):
        assert " ".join(shown.split()) in printed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "claim", "given", "answer"),
    [
        (
            "D-PSGD",
            r"\mathcal{O}(1/\sqrt{nT} + n/(\rho^2 T))",
            "similar, T >= 1, rho := p",
            ("FOLLOWS", False),
        ),
        (
            "FedAvg",
            "R = σ²/(NKε²) + G/ε^(3/2) + 1/ε",
            "similar, R := T/H, K := H, N := n, G := zeta",
            ("FOLLOWS", True),
        ),
        (
            "minibatch SGD",
            "σ²/(μn²T) + LD² exp(-μT/L)",
            "strongly convex, T >= 1",
            ("CONTRADICTED", False),
        ),
    ],
    ids=["latex", "steps", "strongly-convex"],
)
def test_a_rate_is_judged_as_its_paper_prints_it(method, claim, given, answer):
    found = check_rate(method, claim, given)
    assert (found.verdict, found.only_for_large_T) == answer


@pytest.mark.slow
def test_the_bound_of_the_guide_is_refuted_with_a_lower_power_of_the_period(capsys):
    (program,) = blocks((ROOT / "docs/claims.md").read_text("utf-8"), "python")
    exec(program.replace("(gam * L * H) ** 2", "(gam * L) ** 2 * H"), {})
    assert capsys.readouterr().out.startswith("refuted")
