"""A printed statement says what its proof shows, and its formulas suit SymPy's usual calls."""

import pickle
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import sympy as sp

from tests.code_blocks import blocks
from tests.launcher import HANG, environment
from theory.catalogue import THEOREMS
from theory.proof.setting import SGD
from theory.statement import Assumption, Measure
from theory.symbols import H, L, T, gam, sigma2
from theory.verify.exposition import _tuned_lines, statement_lines

GUIDE = Path(__file__).parents[3] / "docs/extending.md"
GRADIENT_DESCENT = THEOREMS["gd-convex"]
OWN_ALGEBRA_FIRST = """
import sympy
L, gam, T, Delta = sympy.symbols("L gam T Delta", positive=True)
own = sympy.solve((2 * Delta / (gam * T) + gam * L).diff(gam), gam)

from mpiddl.theory import THEOREMS
for theorem in THEOREMS.values():
    for part in (theorem.bound, theorem.tuned.step) if theorem.tuned else ():
        for name in ("L", "gam", "T", "Delta"):
            assert name not in map(str, part.subs(name, 3).free_symbols), theorem.name
"""


def prints_expectation(theorem) -> tuple[bool, bool]:
    """Whether the bounded quantity has an expectation, in text and in LaTeX."""
    text = dict(statement_lines(theorem))["bounds"]
    conclusion = theorem._repr_markdown_().partition("\nThen\n")[2]
    return "E" in text, r"\mathbb{E}" in conclusion


@pytest.mark.parametrize("measure", Measure)
@pytest.mark.parametrize(
    "change",
    [
        {"assumes": frozenset({Assumption.VARIANCE})},
        {"assumes": frozenset({Assumption.CONTRACTION}), "setting": None},
        {"setting": SGD},
    ],
)
def test_a_bound_on_random_runs_is_in_expectation(measure, change):
    theorem = replace(GRADIENT_DESCENT, measure=measure, **change)
    assert prints_expectation(theorem) == (True, True)


@pytest.mark.parametrize("name", ["gd-convex", "clipped-gd", "gossip-consensus", "d2-stability"])
def test_a_deterministic_bound_gets_no_expectation(name):
    assert prints_expectation(THEOREMS[name]) == (False, False)


@pytest.mark.parametrize(
    ("name", "text", "latex"),
    [
        ("choco", "sqrt(E||X_T - J X_0||_F^2)", r"\sqrt{\mathbb{E} \lVert X_T"),
        ("push-sum", "||Z_T - J X_0||_F", r"\lVert Z_T"),
        ("ssp-regret", "(1/T) sum_{t<T} E f(y_t) - f*", "f(y_t)"),
    ],
)
def test_the_printed_quantity_is_the_one_that_the_proof_bounds(name, text, latex):
    assert THEOREMS[name].measure_text == text
    assert latex in THEOREMS[name].measure_latex


def test_workers_that_train_on_a_graph_or_locally_are_said_to_start_together():
    for theorem in THEOREMS.values():
        has_own_models = {"H", "lam", "nu"} & theorem.symbol_names
        trains = {"R2", "Delta"} & theorem.symbol_names
        starts_synchronously = "Tp" in theorem.symbol_names
        if has_own_models and trains and not starts_synchronously:
            assert "Common initial model" in theorem.statement, theorem.name


def test_a_tuned_step_size_is_printed_with_its_conditions():
    tuned = THEOREMS["bsp-sc-const"].tuned
    lines = list(_tuned_lines(tuned))
    assert ("provided", "R2 T mu² n/sigma2 >= 1") in lines
    assert dict(lines)["rate"] == "T^(-1) n^(-1), up to logarithmic factors"


def test_a_typeset_statement_has_the_ranges_of_its_symbols():
    assert r"$\gamma_c \le 1$" in THEOREMS["choco"]._repr_markdown_()


@pytest.mark.parametrize("remainder", [0, 1])
def test_only_a_remainder_of_zero_is_printed_as_divisibility(remainder):
    theorem = replace(GRADIENT_DESCENT, conditions=(sp.Eq(sp.Mod(T, H), remainder),))
    for printed in dict(statement_lines(theorem))["condition"], theorem._repr_markdown_():
        assert ("divides" in printed) == (remainder == 0)


@pytest.mark.slow
@pytest.mark.parametrize("name", THEOREMS)
def test_subs_takes_the_name_of_every_symbol(name):
    theorem = THEOREMS[name]
    parts = [theorem.bound, *theorem.conditions, *theorem.where.values()]
    if theorem.tuned:
        parts += [theorem.tuned.step, theorem.tuned.value, *theorem.tuned.assuming]

    for part in parts:
        values = {x: 4 if x.is_integer else sp.Rational(1, 4) for x in part.free_symbols}
        by_name = {x.name: value for x, value in values.items()}
        assert part.subs(by_name) == part.subs(values)


def test_subs_by_name_enters_a_sum_and_leaves_its_index():
    drift = THEOREMS["local-sgd-nonconvex"].perturbation
    assert drift.subs({"H": 2, "L": 1, "k": 5}) == drift.subs({H: 2, L: 1})


def test_a_value_in_a_string_refers_to_the_theorems_constants():
    theorem = THEOREMS["bsp-nonconvex"]
    expected = theorem.bound.subs(gam, 1 / (L * sp.sqrt(T)))
    assert theorem.bound.subs({"gam": "1/(L*sqrt(T))"}) == expected
    assert (gam * L * H).subs({"gam": "1/(L*H)"}) == 1
    assert (H**2 / T).subs({"H": "sqrt(T)"}) == 1
    assert theorem.formula.subs({"gam": "1/L"}) == sp.sympify("2*Delta*L/T + sigma2/n")


@pytest.mark.parametrize("name", ["eta", "m", "s", "H"])
def test_a_symbol_of_ones_own_stays_in_a_value(name):
    own = sp.Symbol(name)
    assert (gam * L).subs({"gam": own}).diff(own) == L
    assert (T * L).subs({"T": 100 * own}).diff(own) == 100 * L


@pytest.mark.slow
def test_subs_by_name_is_complete_after_the_users_algebra_with_those_names():
    command = [sys.executable, "-c", OWN_ALGEBRA_FIRST]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=HANG)
    assert done.returncode == 0, done.stderr


def test_a_symbol_of_ones_own_is_the_same_if_its_assumptions_are():
    own = sp.Symbol("L", positive=True)
    assert own - L == 0
    assert (own + 1).subs(L, 2) == (L + 1).subs(own, 2) == 3
    assert pickle.loads(pickle.dumps(L)).subs("L", 2) == 2
    assert L.subs(sp.Symbol("L", negative=True), -1) == L.subs(sp.Dummy("L"), -1) == L


def test_sympy_typesets_the_notation_of_the_manual():
    assert sp.latex(gam * sigma2**2) == r"\gamma \left(\sigma^{2}\right)^{2}"
    assert sp.latex(GRADIENT_DESCENT.formula) == r"\frac{L R^{2}}{4 L T \gamma + 2}"
    assert sp.latex(gam, symbol_names={gam: r"\eta"}) == r"\eta"


@pytest.mark.slow
def test_the_proof_of_the_guide_is_refused_with_a_wrong_constant():
    """tests/test_docs.py runs the unchanged program."""
    program = blocks(GUIDE.read_text("utf-8").partition("## A proof")[2], "python")[0]
    module = {}

    exec(program.replace("+ sigma2,", "+ sigma2 / 2,"), module)

    assert not module["report"].ok
    assert "differs from the stated bound" in module["report"].verdict
