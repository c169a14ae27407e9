"""The page that `python -m mpiddl theory show` prints for a theorem."""

import re
from dataclasses import replace
from io import StringIO

import pytest
import sympy as sp
from rich.console import Console

from theory.__main__ import main
from theory.catalogue import THEOREMS
from theory.common.plain_text import plain_text
from theory.proof.axioms import AXIOMS
from theory.proof.forms import Form, Inequality, Scalar
from theory.symbols import MEANING, symbol
from theory.verify.exposition import abbreviated, legend, show, show_outline

gam, L, lam, n = (symbol(x) for x in ("gam", "L", "lam", "n"))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["gd-convex", "local-sgd-convex-iid"])
def test_page_is_complete(name: str) -> None:
    out = StringIO()
    show(Console(file=out, width=100), THEOREMS[name])
    page = out.getvalue()
    assert "_(" not in page, "no internal symbols"
    assert "FAILS" not in page
    assert page.count("\nstep ") > 10
    assert f"theorem     {name}" in page


def outline(theorem) -> str:
    out = StringIO()
    show_outline(Console(file=out, width=100), theorem)
    return out.getvalue()


def read_formula(text: str, values: dict) -> sp.Expr:
    """Evaluate a printed formula."""
    text = " ".join(text.split()).replace("²", "^2").replace("√", "sqrt")
    text = re.sub(r"\(sum_\{k=(.+?)\.\.(.+?)\} (.+?)\)", r"Sum(\3, (k, \1, \2))", text)
    return sp.sympify(re.sub(r"(?<=[\w)]) (?=[\w(])", "*", text), values).doit()


def has_the_bound(page: str, theorem) -> bool:
    """Whether the printed bound, with its definitions, has the theorem's value at some point."""
    bound = theorem.expand(theorem.bound)
    symbols = enumerate(sp.ordered(bound.free_symbols), 3)
    point = {x: sp.Integer(i) if x.is_integer else sp.Float(1 / i) for i, x in symbols}
    values = {x.name: value for x, value in point.items()}

    printed, *definitions = page.partition("\nby ")[2].partition("\n\n")[0].split("\nwhere ")
    for definition in definitions:
        name, _, text = definition.strip().partition(" = ")
        values[name] = read_formula(text, values)
    expected = complex(bound.xreplace(point).doit())
    return complex(read_formula(printed, values)) == pytest.approx(expected, rel=1e-9)


NO_IDEA = (
    "no proof idea: give it in the first two paragraphs of the docstring of `derive`, "
    "in 30 words or more and without backticks"
)


def faults_of_outline(page: str, theorem) -> list[str]:
    """What the outline `page` lacks, or has too much of."""
    lines = page.splitlines()
    text = "".join(page.split())
    parts = [theorem.statement, theorem.measure_text]
    parts += [assumption.value for assumption in theorem.assumes]
    parts += [plain_text(x) for x in theorem.conditions if not x.has(sp.Mod)]
    faults = [f"no {part}" for part in parts if "".join(str(part).split()) not in text]
    if not has_the_bound(page, theorem):
        faults.append("another bound")
    defined = re.findall(r"^(?:symbol|where) {6,7}(\w+)", page, re.MULTILINE)
    faults += [f"{name} is undefined" for name in theorem.symbol_names - {*defined}]
    idea = page.partition("\nproof idea")[2].partition("\n\n")[0]
    if len(idea.split()) < 30 or "`" in idea:
        faults.append(NO_IDEA)
    if len(lines) > 50 or max(map(len, lines)) > 100:
        faults.append("more than a screen")
    if not lines[-1].endswith(f"theory show {theorem.name} --steps"):
        faults.append("no way to the steps")
    return faults


@pytest.mark.slow
@pytest.mark.parametrize("name", THEOREMS)
def test_outline_has_statement_assumptions_and_idea_on_one_screen(name: str) -> None:
    assert faults_of_outline(outline(THEOREMS[name]), THEOREMS[name]) == []


def test_a_faulty_outline_is_detected() -> None:
    theorem = THEOREMS["bsp-nonconvex"]

    def derive(proof):
        """Derive the bound."""

    page = outline(theorem)
    for wrong, fault in [
        (outline(replace(theorem, derive=derive)), NO_IDEA),
        (outline(replace(theorem, conditions=())), "no L gam < 2"),
        (page.replace("2 Delta", "Delta"), "another bound"),
        (page.replace("symbol      Delta", ""), "Delta is undefined"),
        ("\n" * 30 + page, "more than a screen"),
        (page.replace("--steps", ""), "no way to the steps"),
    ]:
        assert faults_of_outline(wrong, theorem) == [fault]


@pytest.mark.slow
def test_show_prints_the_steps_on_request(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["show", "gossip-consensus"]) == 0
    brief = capsys.readouterr().out
    assert "\nstep 1 " not in brief
    assert "\N{GREEK SMALL LETTER LAMDA}" in brief, "there is room for the typeset bound"
    assert main(brief.rpartition(" theory ")[2].split()) == 0
    assert "\nstep 1 " in capsys.readouterr().out


def test_page_states_each_used_axiom_once() -> None:
    out = StringIO()
    show(Console(file=out, width=1000), THEOREMS["bsp-nonconvex"])
    used = set(re.findall(r"\[(\w+); \w+\]$", out.getvalue(), re.MULTILINE)) & set(AXIOMS)
    stated = re.findall(r"^axiom +(\w+): (.+)$", out.getvalue(), re.MULTILINE)
    assert {"descent", "bounded_variance"} <= used
    assert sorted(stated) == sorted((name, AXIOMS[name].text) for name in used)


@pytest.mark.slow
@pytest.mark.parametrize("name", THEOREMS)
def test_legend_explains_every_symbol(name: str) -> None:
    theorem = THEOREMS[name]
    explained = dict(legend(theorem))
    for variable in theorem.expand(theorem.bound).free_symbols & set(map(symbol, MEANING)):
        assert str(variable) in explained or any(v.has(variable) for v in theorem.where.values())
    assert all(text.startswith(MEANING[variable]) for variable, text in explained.items())


def test_legend_shows_only_nontrivial_ranges() -> None:
    explained = dict(legend(THEOREMS["bsp-sc-sampling"]))
    assert explained["Lmax"].endswith("(Lmax >= L)")
    assert explained["gam"] == MEANING["gam"]


def test_long_repeated_subexpressions_are_abbreviated() -> None:
    long = sp.sqrt((1 - 1 / n) / (1 - (lam + gam * L) ** 2))
    names, (first, second) = abbreviated((gam * long, 1 + long**2))
    (name,) = names
    assert str(name) == "c1"
    assert first.has(name)
    assert second.has(name)
    assert sp.simplify(first.xreplace(names) - gam * long) == 0
    assert abbreviated((gam * L, 1 + gam * L)) == ({}, (gam * L, 1 + gam * L))


def test_claims_print_without_negative_coefficients() -> None:
    X, Y = Scalar("X"), Scalar("f(y) - f*")
    claim = Inequality(Form({X: (-4 * gam - 2) / L, Y: gam}))
    assert str(claim) == "2*(2*gam + 1)/L X <= gam (f(y) - f*)"
    assert not re.search(r"\(-", str(claim))
