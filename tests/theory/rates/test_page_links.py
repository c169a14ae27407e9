"""Where the page of theorems links to a text or names a part, it still states each theorem."""

import re
from pathlib import Path

import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.common.latex import latex
from theory.rates.page import _formulas, bounded_quantity
from theory.rates.repeats import name_repeated_parts
from theory.symbols import MEANING, R, symbol

PAGE = Path(__file__).parents[3] / "docs/theorems.md"
ANCHOR = r"\[[^\]]+\]\(#([\w-]+)\)"
COUNTS = {"n": 5, "Pw": 4, "H": 3, "T": 12}


def read_sections():
    """The text of each theorem, by its anchor."""
    parts = re.split(r"^### (.+)\n", PAGE.read_text("utf-8"), flags=re.MULTILINE)[1:]
    return {name.lower(): text for name, text in zip(parts[::2], parts[1::2], strict=True)}


def followed(sections, text, before):
    """The section to which `text` links after the words `before`, or nothing."""
    link = re.search(re.escape(before) + ANCHOR, text)
    return sections[link[1]] if link else ""


def has_its_algorithm(theorem, sections):
    own = sections[theorem.name.lower()]
    linked = followed(sections, own, "The algorithm is that of ")
    described = " ".join(re.findall(r"```text\n(.*?)```", linked + own, re.DOTALL))
    return described.split() == theorem.statement.split()


def has_its_definitions(theorem, sections):
    own = sections[theorem.name.lower()]
    stated = followed(sections, own, "are those of ") if "but here" not in own else ""
    stated = stated or own
    for name, meaning in theorem.where.items():
        text = followed(sections, stated, f"${latex(name)}$ is defined as in ") or stated
        if f"\n{latex(name)} = {latex(meaning)}\n" not in text:
            return False
    return True


def has_its_source(theorem, sections):
    own = sections[theorem.name.lower()]
    linked = followed(sections, own, "Source: ")
    cited = " ".join(re.findall(r"^Source: .*", linked + own, re.MULTILINE))
    cited = cited.replace("[are ours](#the-pq-lemma)", "are ours").replace("\\*", "*")

    source = theorem.source
    parts = [f"{source.authors}, {source.year}, {source.title}", *source.reference.split("; ", 1)]
    return all(part in cited for part in parts)


def agree(one, other):
    """Whether two formulas have the same value at an arbitrary point."""
    names = sorted(one.free_symbols | other.free_symbols, key=str)
    point = {name: sp.Float(0.3 + 0.4 / number) for number, name in enumerate(names, 1)}
    point |= {name: sp.Integer(COUNTS[str(name)]) for name in names if str(name) in COUNTS}

    def values(formula):
        terms = formula.args if isinstance(formula, sp.Min) else [formula]
        return sorted(abs(complex(term.xreplace(point).doit())) for term in terms)

    return values(one) == pytest.approx(values(other))


def has_its_conclusion(theorem, sections):
    link = re.search("are those of " + ANCHOR, sections[theorem.name.lower()])
    if not link:
        return f"\n{bounded_quantity(theorem)} \\le " in sections[theorem.name.lower()]

    (linked,) = (other for name, other in THEOREMS.items() if name.lower() == link[1])
    if linked.tuned is None or "are those of" in sections[link[1]]:
        return False
    own = theorem.bound, theorem.tuned.step, theorem.tuned.value
    pairs = zip(map(theorem.expand, own), map(theorem.expand, _formulas(linked)), strict=True)
    return (
        linked.measure_latex == theorem.measure_latex
        and linked.tuned.assuming == theorem.tuned.assuming
        and all(agree(*pair) for pair in pairs)
    )


# Each check, and the words before the links that it follows.
CHECKS = {
    has_its_algorithm: "The algorithm is that of ",
    has_its_definitions: "is defined as in ",
    has_its_source: "Source: ",
    has_its_conclusion: "are those of ",
}


@pytest.mark.slow
@pytest.mark.parametrize("check", CHECKS)
def test_a_link_leads_to_the_text_that_it_replaces(check):
    sections = read_sections()
    assert not [name for name, theorem in THEOREMS.items() if not check(theorem, sections)]


@pytest.mark.slow
@pytest.mark.parametrize(("check", "before"), CHECKS.items())
def test_every_link_to_another_text_is_noticed(check, before):
    sections = read_sections()
    link = re.compile(re.escape(before) + ANCHOR)
    linking = [one for one in THEOREMS.values() if link.search(sections[one.name.lower()])]
    assert linking

    for theorem in linking:
        anchor = theorem.name.lower()
        misled = link.sub(f"{before}[other](#clipped-gd)", sections[anchor])
        assert not check(theorem, sections | {anchor: misled}), theorem.name


def written_out(formula, meanings):
    if isinstance(formula, sp.Min):
        return sp.Min(*(written_out(x, meanings) for x in formula.args), evaluate=False)
    while formula.has(*meanings):
        formula = formula.xreplace(meanings)
    return formula


@pytest.mark.slow
def test_the_named_parts_make_up_the_formulas_and_are_defined_on_the_page():
    sections = read_sections()
    named = 0
    for name, theorem in THEOREMS.items():
        formulas = _formulas(theorem)
        shortened, meanings = name_repeated_parts(formulas)
        if not meanings or "are those of" in sections[name.lower()]:
            continue

        named += 1
        for short, formula in zip(shortened, formulas, strict=True):
            assert agree(written_out(short, meanings), formula), name
            assert f" {latex(short)}\n" in sections[name.lower()].replace("$$\n", "$$\n "), name
        for part, meaning in meanings.items():
            assert f"\n{latex(part)} = {latex(meaning)}\n" in sections[name.lower()], name
            assert latex(part) not in {latex(symbol(other)) for other in MEANING}
    assert named


def test_formulas_that_differ_do_not_agree():
    gam, mu = symbol("gam"), symbol("mu")
    assert not agree(gam + mu, gam + 2 * mu)
    assert not agree(sp.Min(gam, mu, evaluate=False), sp.Min(gam, 2 * mu, evaluate=False))


def test_the_initial_distance_is_not_named_apart_from_the_radius_of_the_drift():
    """On its own, R2 would be typeset like the square of the radius."""
    part = sum(map(symbol, ("R2", "gam", "mu", "L", "H", "n", "tau")))
    formulas = [part**2, part**3, sp.sqrt(part)]
    assert name_repeated_parts(formulas)[1]
    assert not name_repeated_parts([R * formula for formula in formulas])[1]


def test_a_part_with_the_index_of_a_sum_stays_in_the_sum():
    index = sp.Symbol("k", integer=True)
    part = index + sum(map(symbol, ("gam", "mu", "L", "H", "n", "tau")))
    formulas = [sp.Sum(part**power, (index, 0, 3)) for power in (2, 3, 4)]
    assert name_repeated_parts(formulas) == (formulas, {})
