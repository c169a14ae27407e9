"""The table of rates and the page of theorems follow from the catalogue."""

import json
import re
from dataclasses import replace
from itertools import groupby, product
from pathlib import Path

import pytest
import sympy as sp

from mpiddl_extras.logs.bound import evaluate, symbol_names
from theory.__main__ import main
from theory.catalogue import THEOREMS
from theory.catalogue.shared.tuning import falls_exponentially
from theory.common.latex import assumption, latex
from theory.rates.formats import FORMATS, format_speedup, format_terms, read_exponents
from theory.rates.orders import order, rescale
from theory.rates.page import page
from theory.rates.table import CENTRAL, Combination, has_exact_gradients, rate_of, rows
from theory.statement import Assumption
from theory.symbols import symbol
from theory.verify.report import as_json, verify


@pytest.fixture(scope="module")
def table():
    return {row.combination: row for row in rows()}


@pytest.mark.slow
def test_the_page_is_current():
    written = (Path(__file__).parents[3] / "docs/theorems.md").read_text("utf-8")
    current = written == page() + "\n"
    assert current, "run: python -m mpiddl theory page > docs/theorems.md"
    assert all(f"### {name}\n" in written for name in THEOREMS)


def test_formulas_use_the_usual_notation():
    gam, sigma2, mu = map(symbol, ("gam", "sigma2", "mu"))
    assert latex(sigma2**2 < 1 - gam * mu) == r"\sigma^{4} \lt 1 - \gamma \mu"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("setting", "theorem", "after"),
    [
        ((CENTRAL, "BSP", "none"), "bsp-nonconvex", "n"),
        ((CENTRAL, "BSP", "quantization"), "qsgd-nonconvex", "n/q + q/n"),
        ((CENTRAL, "local SGD", "none"), "local-sgd-nonconvex", "H**4*n**3"),
        ((CENTRAL, "BSP", "sparsification"), "ef-sgd-nonconvex", "n**3/delta**4"),
        (("all-reduce", "SSP", "none"), "pipelined-sgd-nonconvex", "n*tau**2"),
        ((CENTRAL, "local SGD", "sparsification"), "local-ef-nonconvex", "H**4*n**3/delta**4"),
        (("gossip", "local SGD", "none"), "local-gossip-drift", "H**4*n**3/p**4"),
        (("PS", "ASP", "none"), "asgd-any-delay", "n"),
        (("gossip", "BSP", "none"), "dpsgd-nonconvex-atc", "n**3/p**4"),
        (("gossip", "BSP", "quantization"), "choco-nonconvex", "n**3*q**4/p**8"),
        (("gossip", "local SGD", "sparsification"), "choco-nonconvex", "H**4*n**3/(delta**4*p**8)"),
    ],
)
def test_iterations_before_linear_speedup(table, setting, theorem, after):
    (result,) = table[Combination(*setting)].nonconvex
    assert (result.theorem, str(sum(result.speedup_after))) == (theorem, after)


@pytest.mark.parametrize(
    ("theorem", "cell"),
    [
        ("qsgd-nonconvex", "never: q times the steps"),
        ("fedpaq-nonconvex", "never: H*q times the steps"),
        ("diana", "never: q times the steps"),
        ("ssp-shards", "never: sqrt(s) times the steps"),
        ("ef-sgd-nonconvex", "n^3/delta^4"),
        ("ssp-regret", "never"),
    ],
)
def test_a_rate_that_stays_behind_synchronous_sgd_says_how_far(theorem, cell):
    rate = rate_of(THEOREMS[theorem], {})
    assert format_speedup(rate, lambda terms: format_terms(terms, tex=False)) == cell


def test_the_regret_bound_shows_no_speedup():
    (result,) = (result for row in rows([THEOREMS["ssp-regret"]]) for result in row.convex)
    assert (result.speedup_after, result.remarks) == (None, ("regret",))


def test_only_compressed_stale_gossip_is_open(table):
    empty = [key for key, row in table.items() for cell in (row.convex, row.nonconvex) if not cell]
    assert len(empty) == 8
    assert "none" not in {key.compression for key in empty}
    assert {key[:2] for key in empty} == {("gossip", "SSP"), ("gossip", "ASP")}


def test_bytes_per_round(table):
    traffic = table[Combination(CENTRAL, "BSP", "sparsification")].traffic
    found = {name: evaluate(x, {"n": 8, "B": 1000, "C": 10}) for name, x in traffic.items()}
    assert found == {"PS": 8 * 1010, "all-reduce": 8 * 7 * 10}


def test_a_new_theorem_fills_its_cell_and_no_other():
    new = replace(THEOREMS["dpsgd-nonconvex-atc"], name="new")
    (row,) = (row for row in rows([new]) if row.convex or row.nonconvex)
    assert (row.combination, row.nonconvex[0].theorem) == (
        Combination("gossip", "BSP", "none"),
        "new",
    )


MAX_CONSTANT = 1000
# With gc = (1 - lam) delta / 16, the first has the constant 5 (128/3)^2 = 9,102.
LARGER_CONSTANTS = {"choco-sc-gap": 9200, "choco-sc-similar": 235_000}


def without_exponential_term(theorem):
    """Return the part of the tuned bound whose order the table of rates takes."""
    terms = sp.Add.make_args(theorem.expand(theorem.tuned.value))
    return sp.Add(*(x for x in terms if not falls_exponentially(x, theorem.tuned.decays)))


def largest_ratio(value, terms, largest=1e8) -> float:
    variables = sorted(symbol_names(value) - {"T"})
    ranges = [(1e-6, 1e6) if x in ("sigma", "zeta", "G") else (2, largest) for x in variables]
    points = (dict(zip(["T", *variables], x, strict=True)) for x in product((10, 1e40), *ranges))
    return max(evaluate(value, point) / evaluate(sp.Add(*terms), point) for point in points)


@pytest.mark.slow
@pytest.mark.parametrize("name", [x for x in THEOREMS if THEOREMS[x].tuned and x != "dcd-psgd"])
def test_an_order_bounds_its_rate_up_to_a_constant(name):
    """dcd-psgd is undefined for large omega; the table only names it."""
    theorem, gc = THEOREMS[name], (1 - symbol("lam")) * symbol("delta") / 16
    value = rescale(without_exponential_term(theorem).subs(symbol("gc"), gc))
    ratio = largest_ratio(value, order(value))
    assert 0.1 < ratio < LARGER_CONSTANTS.get(name, MAX_CONSTANT)

    # A missing power, however small, would let the ratio grow with the parameters.
    assert ratio < 1.5 * largest_ratio(value, order(value), largest=1e4)


@pytest.mark.slow
def test_no_convention_makes_a_term_vanish():
    generic = {symbol(name): sp.Integer(value) for name, value in [("L", 5), ("mu", 3), ("a", 7)]}
    for theorem in THEOREMS.values():
        if theorem.tuned and "mu" in theorem.symbol_names:
            value = without_exponential_term(theorem)
            assert order(rescale(value)) == order(rescale(value.xreplace(generic))), theorem.name
    assert symbol("T") ** -2 in order(rescale(THEOREMS["bsp-sc-decreasing"].bound))


def test_an_order_without_its_last_term_is_no_bound():
    value = rescale(THEOREMS["local-sgd-nonconvex"].tuned.value)
    assert largest_ratio(value, order(value)) < 100 < 1000 < largest_ratio(value, order(value)[:-1])


@pytest.mark.slow
def test_every_format_has_the_rates_and_the_measured_exponents(table, tmp_path):
    report = tmp_path / "theory.json"
    report.write_text(json.dumps([as_json(verify("bsp-nonconvex"))]))
    exponents = read_exponents(report)
    assert [one.value for one in exponents] == pytest.approx([-0.5, -0.5], abs=0.15)
    some = [
        table[Combination(CENTRAL, "BSP", "none")],
        table[Combination("gossip", "SSP", "quantization")],
    ]
    texts = {name: write(some, exponents) for name, write in FORMATS.items()}
    first, second = json.loads(texts.pop("json"))["rows"]
    assert first["nonconvex"][0]["rate"] == "O(sigma/sqrt(T*n) + 1/T)"
    assert second["convex"] == "open"
    for text in texts.values():
        assert all(x in text for x in ("bsp-nonconvex", "open", f"{exponents[0].value:.2f} ["))


@pytest.mark.slow
def test_a_cell_of_the_json_has_one_result_for_each_objective(table):
    records = json.loads(FORMATS["json"]([*table.values()], None))["rows"]
    for record in records:
        cell = [] if record["convex"] == "open" else record["convex"]
        assert len({result["objective"] for result in cell}) == len(cell)
        assert not any("weighted gap" in result["remarks"] for result in cell)
        assert cell or not record["further_convex"]

    further = {x["theorem"]: x for record in records for x in record["further_convex"]}
    assert further["bsp-sc-gap"]["terms"][-1] == "exp(-T*c*mu)"


def test_a_bad_report_is_refused(tmp_path, capsys):
    (tmp_path / "other.json").write_text('{"a": 1}')
    for name in ("other.json", "absent.json"):
        assert main(["table", "--report", str(tmp_path / name)]) == 2
        assert "verify --json" in capsys.readouterr().err


@pytest.mark.slow
def test_the_speedup_is_linear_if_more_workers_replace_steps_in_the_leading_term(table):
    results = [result for row in table.values() for result in (*row.convex, *row.nonconvex)]
    for result in results:
        if result.tuned:
            leading = result.rate[0]
            traded = leading.xreplace({symbol("T"): symbol("T") / symbol("n")})
            assert traded.has(symbol("n")) == (result.speedup_after is None), result
    assert {x.theorem for x in results if "not tight in s" in x.remarks} == {
        "ssp-shards",
        "ssp-shards-convex",
    }


@pytest.mark.slow
def test_entries_are_grouped_by_their_assumptions(table):
    lines = FORMATS["markdown"]([*table.values()], None).split("\n\n")[0].splitlines()[2:]
    cells = [line.split(" | ") for line in lines]
    groups = [group for group, _ in groupby(line[0] for line in cells)]
    assert len(groups) == len(set(groups)) == 6
    convex = {
        line[3]: line[0] for line in cells if line[1:3] + line[5:6] == ["PS", "SSP", "convex"]
    }
    assert convex["none"] == "| any data"
    assert convex["sparsification"] == "| IID data and bounded gradients"


@pytest.mark.parametrize(
    ("convex", "base"),
    [
        ("composition-convex", "composition-G"),
        ("choco-convex", "choco-sgd"),
        ("asgd-feedback-convex", "asgd-feedback"),
        ("ssp-shards-convex", "ssp-shards"),
    ],
)
def test_a_convex_version_keeps_the_source_line(convex, base):
    assert THEOREMS[convex].source.reference.startswith(THEOREMS[base].source.reference + ";")


def test_a_notebook_shows_a_theorem_with_greek_letters() -> None:
    assert r"\frac{L \gamma \sigma^{2}}{n}" in THEOREMS["bsp-nonconvex"]._repr_markdown_()


def test_a_notebook_shows_the_catalogue_briefly() -> None:
    for text in repr(THEOREMS), THEOREMS._repr_markdown_():
        assert all(name in text for name in THEOREMS)
        assert len(text) < 25 * len(THEOREMS)


def test_no_two_symbols_of_a_theorem_are_typeset_alike() -> None:
    for theorem in THEOREMS.values():
        names = theorem.symbol_names
        assert len({latex(symbol(name)) for name in names}) == len(names), theorem.name


def test_the_initial_distance_is_not_typeset_like_the_radius_of_the_drift() -> None:
    radius = symbol("R")
    assert latex(symbol("R2")) == latex(radius**2)
    assert latex(symbol("R2") + radius**2).count(latex(radius**2)) == 1


@pytest.mark.slow
def test_the_manual_gives_each_theorem_exactly_its_assumptions():
    written = (Path(__file__).parents[3] / "docs/theorems.md").read_text("utf-8")
    standard = dict(re.findall(r"^- \*\*(.+?):\*\* (.+)\.$", written, re.MULTILINE))

    for name, theorem in THEOREMS.items():
        text = written.partition(f"### {name}\n")[2].partition("\nThen")[0]
        items = re.findall("^- (.+)", text, re.MULTILINE)
        for names in re.findall(r"\[(.+)\]\(#standard-assumptions\)", text):
            items += [standard[one.capitalize()] for one in names.split(", ")]
        stated = f"; {'; '.join(items)}; "
        assert {x for x in Assumption if f"; {assumption(x)}; " in stated} == theorem.assumes, name


def test_a_theorem_with_symmetric_noise_is_not_said_to_need_exact_gradients():
    assert not has_exact_gradients(THEOREMS["sign-majority"])
    assert has_exact_gradients(THEOREMS["ef21"])
