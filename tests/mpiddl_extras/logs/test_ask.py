"""`python -m mpiddl theory ask` against closed forms and against `Theorem.at`."""

import json

import pytest

from mpiddl_extras.logs.bound import STABILITY_MEASURES, Bound
from mpiddl_extras.logs.constants import parse_constants
from tests.mpiddl_extras.logs.theorem_constants import VALUES, constants
from theory.__main__ import main
from theory.catalogue import THEOREMS
from theory.questions.ask import ask

CONVEX = {"L": 1, "R2": 4, "sigma2": 3, "n": 32}


def test_the_convex_bound_has_its_closed_form():
    answer = ask("bsp-convex", 1e-3, **CONVEX)
    assert answer.iterations == pytest.approx(4 * 3 / (32 * 1e-6), abs=1)
    assert answer.step == pytest.approx(1e-3 * 32 / 3, rel=1e-4)
    assert answer.admissible == "0 < gam <= 1"
    assert answer.formula_iterations > answer.iterations
    assert sum(term.fraction for term in answer.terms) == pytest.approx(1)


@pytest.mark.slow
def test_a_gradient_bound_can_replace_the_heterogeneity_of_fedpaq():
    similar = THEOREMS["fedpaq-similar"]
    bounded = THEOREMS["fedpaq-nonconvex"]
    given = {"L": 1, "Delta": 1, "sigma2": 1, "H": 4, "n": 4, "omega": 1, "T": 400}
    long_step = {**given, "G2": 4, "gam": 0.5}  # which only the second theorem admits
    both = {**given, "G2": 4, "zeta2": 1, "gam": 0.1}

    assert (similar.measure, similar.statement) == (bounded.measure, bounded.statement)
    assert similar.at(**long_step) == bounded.at(**long_step)
    assert similar.perturbation_at(**long_step) == bounded.perturbation_at(**long_step)
    assert ask(similar.name, **long_step).bound == pytest.approx(bounded.at(**long_step))
    assert ask(similar.name, **long_step).theorem == bounded.name
    assert similar.at(**both) == pytest.approx(float(similar.formula.subs(both)))
    with pytest.raises(ValueError, match="zeta2"):
        similar.at(**given, gam=0.1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [name for name in THEOREMS if THEOREMS[name].measure not in STABILITY_MEASURES]
)
def test_the_answer_reaches_the_target_and_fewer_iterations_do_not(name):
    answer, theorem = ask(name, 0.01, **constants(name)), THEOREMS[name]
    values = VALUES | constants(name) | ({"gam": answer.step} if answer.step else {})
    assert theorem.at(**values, T=answer.iterations) <= 0.01 * (1 + 1e-9)
    fewer = Bound(theorem, values).round_up(0.99 * answer.iterations - 4)
    for scale in (0.5, 0.9, 1, 1.1, 2):
        other = values | {"T": fewer, "gam": scale * (answer.step or 1)}
        assert theorem.violated_conditions(**other) or theorem.at(**other) > 0.01


@pytest.mark.slow
def test_each_term_of_a_tuned_weighted_gap_has_its_own_cause():
    answer = ask("local-sgd-sc-gap", 0.01, **constants("local-sgd-sc-gap"))
    causes = {term.cause for term in answer.terms}
    assert {"initial error", "gradient noise"} < causes
    assert answer.iterations <= answer.formula_iterations


@pytest.mark.slow
def test_the_dominating_term_follows_the_regime():
    values = {"L": 1, "Delta": 1, "sigma2": 1, "zeta2": 1, "n": 32, "H": 16}
    assert ask("local-sgd-nonconvex", 1e-9, **values).terms[0].cause == "gradient noise"
    assert "heterogeneity" in ask("local-sgd-nonconvex", 0.01, **values).terms[0].cause
    assert ask("bsp-convex", 1e-3, **CONVEX | {"sigma2": 0}).terms[0].cause == "initial error"


def test_a_given_step_size_has_a_floor(capsys):
    assert ask("bsp-convex", 0.02, gam=0.32, **CONVEX).iterations == 1250
    command = "ask bsp-convex --set L=1 R2=4 sigma2=3 n=32 lr=0.32 --epsilon 0.01 --format json"
    assert main(command.split()) == 1
    answer = json.loads(capsys.readouterr().out)
    assert (answer["iterations"], answer["floor"]) == (None, pytest.approx(0.015))


def test_a_stability_theorem_gives_the_largest_step():
    assert ask("delay-stability", L=2, tau=1).admissible == "0 < gam < 0.5"


def test_constants_as_typed():
    typed = ["l", "=", "2,N=1e2", "delta=1%", "Delta=3;", "lr=1/8", "f*=-1"]
    expected = {"L": 2, "n": 100, "delta": 0.01, "Delta": 3, "lr": 0.125, "f_star": -1}
    assert parse_constants(typed) == expected


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("bsp-nonconvex --set L=1 sigma2=1", "--set n=... Delta=..."),
        ("bsp-nonconvex --set L=1 gam=3", "L*gam < 2 is violated by L=1, gam=3"),
        ("pr-sgd --set H=4 T=10", "H divides T"),
        ("bsp-sc-const --set L=1 mu=2", "mu <= L"),
        ("bsp-convex --set sigma=1", "Did you mean sigma2"),
        ("dpsgd-nonconvex-atc --set p=0.25", "lam"),
        ("qsgd-nonconvex --set q=2", "omega"),
        ("pr-sgd --set G=2", "G2"),
        ("bsp-convex --set n=2.5", "must be an integer"),
        ("bsp-convex --set L=nan", "L must be between"),
        ("bsp-convex --set L=1,5", "not a number"),
        ("bsp-convex --set L=1 L=2", "set twice"),
        ("bsp-convex --epsilon 0", "positive"),
        ("bsp-convx", "Did you mean bsp-convex"),
    ],
)
def test_bad_input_is_named(arguments, message, capsys):
    assert main(["ask", *arguments.split()]) == 2
    assert message in capsys.readouterr().err


def test_a_decreasing_schedule_starts_with_its_largest_step():
    answer = ask("bsp-sc-decreasing", 1e-3, mu=0.1, **CONVEX)
    assert answer.iterations == ask("bsp-sc-decreasing", 1e-3, mu=0.1, a=5.5, **CONVEX).iterations
    assert "a = 5.5" in answer.notes[0]
