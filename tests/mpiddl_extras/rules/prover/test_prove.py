"""`prove_rule`, `theory prove`, and the bounds for a data set's own constants."""

import json
import re
from fractions import Fraction
from functools import partial
from math import inf, isnan

import numpy as np
import pytest
import sympy as sp
from scipy.special import expit

import mpiddl
from bench.output.series import Plot
from mpiddl import prove_rule
from mpiddl.__main__ import main
from mpiddl.rules import gallery, survey
from mpiddl_extras.rules.analysis.quadratic import QuadraticTask
from mpiddl_extras.rules.analysis.task import Task
from mpiddl_extras.rules.checker.facts import Assumptions
from mpiddl_extras.rules.commands.prove import heartbeat
from mpiddl_extras.rules.prover.data import variance_bounds
from mpiddl_extras.rules.prover.result import limit_on_quadratics
from mpiddl_extras.rules.prover.search import best_rate, largest_steps
from mpiddl_extras.rules.prover.theorem import Question
from mpiddl_extras.rules.runs.prove import question_of
from mpiddl_extras.rules.runs.proving import prove_on_data, with_bound
from mpiddl_extras.rules.runs.setting import task_of
from tests.launcher import wait_until
from tests.mpiddl_extras.rules.formulas.quadratics import on_lazy_ring
from tests.mpiddl_extras.rules.prover.strongly_convex_checks import OPTIONS
from theory.curves.objective import LinearModel

pytestmark = pytest.mark.slow

SGD = "def sgd(worker, state, lr):\n    state.x -= lr * worker.mean(worker.grad(state.x))\n"


def test_the_bound_of_sgd_is_just_above_its_exact_error_on_a_quadratic():
    proof = prove_rule(survey.sgd, L=2000, mu=500, lr=1e-4, workers=8)
    assert proof.rate == pytest.approx(0.95**2 + 1e-5, abs=1e-5)
    assert 0.99e-3 < proof.max_step_size < 1e-3
    assert proof.min_step_size < 2e-6
    for rounds in 0, 10, 1000:
        decay = 0.95 ** (2 * rounds)
        error = decay + 1e-8 * 300**2 / 8 * (1 - decay) / (1 - 0.95**2)
        assert error <= proof.bound.subs({"t": rounds, "R": 1, "sigma": 300}) < 3 * error
    assert proof.bound.free_symbols == set(sp.symbols("t R sigma"))
    assert "on quadratics the limit is 0.001" in repr(proof)
    assert "independent between the workers" in proof._repr_html_()


def test_a_step_size_without_a_proof_is_not_called_divergent():
    proof = prove_rule(survey.momentum, lr=2.8)
    assert (proof.bound, isnan(proof.rate), proof.max_step_size) == (None, True, 2.54)
    assert "does not mean that the rule diverges" in repr(proof)


def test_the_least_floors_are_near_the_exact_ones_of_the_flattest_quadratic():
    proof = prove_rule(partial(survey.local_sgd, period=2), lr=0.1)
    exact_floor = 0.1**2 / 4 / (1 - 0.99**2)
    assert exact_floor <= proof.noise_floor < 1.15 * exact_floor
    assert 0 < proof.bias < proof.bound.subs({"t": 10**6, "R": 0, "sigma": 0, "zeta": 1})
    assert prove_rule(survey.sgd).bias == 0


def test_a_theorem_names_its_setting_where_it_is_shown_and_where_it_is_saved():
    def rule(worker, state, lr, share=1):
        state.x = worker.mix(state.x - share * lr * worker.compress(worker.grad(state.x)))

    proof = prove_rule(partial(rule, share=0.5), graph="complete", compressor="identity")
    assert proof.setting == ["share=0.5", "the compressor identity", "the graph complete"]
    assert proof.certificate["theorem"][0] == proof.lines()[0]
    assert " and ".join(proof.setting) in proof.lines()[0]


def test_a_certificate_with_only_a_range_names_no_step_size():
    proof = prove_rule(survey.sgd, certificate=prove_rule(survey.sgd, lr=3).certificate)
    assert proof.lines()[0].endswith("on 4 workers:")
    assert proof.max_step_size == 1.99


def test_a_refusal_at_one_step_size_ends_only_that_attempt():
    def rule(worker, state, lr):
        if not 0.2 < lr < 1:
            state.x = np.sign(state.x)
        survey.sgd(worker, state, lr)

    assert 0.99 <= prove_rule(rule).max_step_size < 1
    assert prove_rule(rule, lr=0.3).step_size == 0.3


def test_long_work_shows_progress(monkeypatch, capsys):
    monkeypatch.setattr(heartbeat, "INTERVAL", 0.001)
    with heartbeat.heartbeat("proving sgd"):
        wait_until(lambda: "[proving sgd: " in capsys.readouterr().err, "a line of progress")


def test_a_refusal_is_one_line_and_its_name_stays_text():
    def rule(worker, state, lr):
        state.x -= lr * np.sign(worker.grad(state.x))

    rule.__name__ = "<b>"
    proof = prove_rule(rule)
    assert re.fullmatch(r"<b>: no proof is attempted: `.+` in line \d+ is not linear", repr(proof))
    assert "&lt;b&gt;" in proof._repr_html_()
    assert proof.certificate is None


def test_a_ufunc_may_give_a_constant_unless_it_calls_python():
    def rule_with(function):
        def rule(worker, state, lr):
            survey.sgd(worker, state, 2 * lr * float(function(0.0)))

        return rule

    assert prove_rule(rule_with(expit), lr=0.3).step_size == 0.3
    assert "no proof is attempted" in repr(prove_rule(rule_with(np.frompyfunc(expit, 1, 1))))


def test_a_rule_that_is_not_scalable_gets_a_single_step_size_below_its_hole():
    def rule(worker, state, lr):
        survey.sgd(worker, state, 50 if 0.2 < lr < 0.6 else lr * len(state.x) / 32)

    proof = prove_rule(rule)
    assert 0.19 < proof.min_step_size == proof.max_step_size <= 0.2
    assert "single step size" in repr(proof)
    assert "32 entries" in repr(proof)


@pytest.mark.parametrize(
    "options",
    [
        {"L": 0},
        {"mu": 2},
        {"mu": -1},
        {"losses": "concave"},
        {"L": inf},
        {"L": 10**400},
        {"lr": -1},
        {"lr": "1"},
        {"workers": 0},
    ]
    + [{"workers": 10**9}, {"graph": "nonsense"}, {"graph": np.eye(4)}, {"certificate": []}],
    ids=lambda options: str(options)[:30],
)
def test_bad_arguments_are_refused(options):
    with pytest.raises(mpiddl.ConfigurationError):
        prove_rule(survey.d_psgd, **options)


@pytest.mark.parametrize(
    "name", "delayed_sgd sgp fedavg fedprox fedavgm scaffold_sampled feddyn proxskip diana".split()
)
def test_these_rules_of_the_gallery_have_a_proof(name):
    assert best_rate(question_of(name, getattr(gallery, name), OPTIONS), 0.1, 1, 1)


@pytest.mark.parametrize(
    "name", "sgd pipe_sgd local_sgd easgd d_psgd d2 gradient_tracking qsgd scaffold".split()
)
def test_the_survey_s_proved_step_sizes_are_near_the_limits_on_quadratics(name):
    rule = on_lazy_ring(getattr(survey, name))
    claims = largest_steps(Question(rule, 4, Assumptions(L=Fraction(1), mu=Fraction(1, 10))))
    limit = limit_on_quadratics(rule, 4, curvature=1)
    assert 0.97 * limit <= claims[0].step_size < limit


def test_the_command_saves_and_checks_certificates(tmp_path, capsys):
    rules, saved = tmp_path / "rules.py", tmp_path / "proofs.json"
    rules.write_text(SGD)
    prove = ["theory", "prove", str(rules)]
    assert main([*prove, "--L", "4", "--lr", "0.1", "--save", str(saved)]) == 0
    proved = capsys.readouterr().out
    assert "4-smooth" in proved
    assert main([*prove, "--check", str(saved)]) == 0
    assert capsys.readouterr().out.startswith(proved)
    assert main([*prove, "--check", str(saved), "--L", "5"]) == 1
    rules.write_text(SGD.replace("lr *", "1.5 * lr *"))
    assert main([*prove, "--check", str(saved)]) == 1
    assert capsys.readouterr().out.count("rejected") == 2

    with (tmp_path / "redirected").open("w+") as stream:
        assert main([*prove, "--lr", "0.1", "--save", f"/dev/fd/{stream.fileno()}"]) == 0
        assert json.load(stream)[0]["rule"] == "sgd"

    assert main([*prove, "--save", str(rules)]) == 2
    assert main([*prove, "--rule", "other"]) == 2
    assert main(["theory", "prove", str(tmp_path / "missing.py")]) == 2
    for text in "", "[]", "[" * 10**5, json.dumps({"format": 1, "rule": "sgd", "options": {}}):
        saved.write_text(text)
        assert main([*prove, "--check", str(saved)]) == 2
    assert len(capsys.readouterr().err.splitlines()) == 7


@pytest.mark.parametrize("kind", ["logistic", "least_squares", "softmax"])
def test_the_variance_bounds_hold_near_and_far(kind):
    rng = np.random.default_rng(0)
    targets = {"logistic": [-1, 1], "least_squares": [-2.0, 0.5], "softmax": [0, 1, 2]}[kind]
    size = 6 if kind == "softmax" else 2
    shards = np.split(np.arange(30), [4, 12])
    features = rng.normal(size=(30, 2))
    model = LinearModel(kind, features, rng.choice(targets, 30), shards, 2, 0, np.zeros(size))
    optimum = rng.normal(size=size)  # the bounds hold around any point
    x = optimum + rng.normal(size=(1, 300, size)) * np.geomspace(0.01, 30, 300)[:, None]
    variances = model.local_gradients(x)[1].mean(axis=0)
    slope_at_optimum = model.gradient(optimum[None])[0]
    rises = model.loss(x[0]) - model.loss(optimum[None]) - (x[0] - optimum) @ slope_at_optimum
    bounds = variance_bounds(Task(model, optimum, 0))
    assert (0 in bounds) == (kind != "least_squares")
    ratios = [(variances / (offset + slope * rises)).max() for slope, offset in bounds.items()]
    assert 0.2 < max(ratios) <= 1


def test_a_bound_is_drawn_only_where_it_is_not_vacuous():
    rule = question_of("sgd", survey.sgd, OPTIONS).rule
    rounds = np.arange(257)
    proofs = []
    for ridge in 0.1, 0.001:
        task = task_of(mpiddl.problem("breast_cancer", 4, 0, batch=4, lam=ridge))
        curve = {"round": rounds, "step": rounds, "gap": task.gaps(task.model.x0[None, None])}
        proofs.append(prove_on_data(rule, task, 0.1, curve))
        assert 1 < proofs[-1].max_step_size * task.model.global_smoothness < 2
        assert max(proofs[-1].gap_bound, default=0) < curve["gap"][0]
        mean_smoothness = float(re.findall(r"(\S+)-smooth", proofs[-1].text)[-1])
        assert proofs[-1].max_step_size * mean_smoothness < 2
    plots = map(partial(with_bound, Plot("", "", "", [])), proofs)
    assert [len(plot.lines) for plot in plots] == [1, 0]


def test_a_quadratic_gets_the_bound_of_its_own_noise():
    def proof(rule, variance):
        task = QuadraticTask.of(np.array([0.5, 2]), np.zeros((4, 1, 2)), variance, np.ones(2))
        curve = {"round": np.array([0, 200]), "step": np.array([0, 200]), "gap": [1.25]}
        return prove_on_data(question_of("rule", rule, OPTIONS).rule, task, 0.1, curve)

    floor = 0.1**2 * 2 / 4 / (1 - 0.95**2)  # if all noise were in the flat direction
    assert floor <= proof(survey.sgd, variance=1).gap_bound[-1] < 1.3 * floor
    assert (
        "the compressor qsgd:4 and up to 32 parameters: proved for"
        in proof(survey.qsgd, variance=0).text
    )


def test_a_proof_stands_beside_its_worst_case():
    proof = prove_rule(survey.sgd, lr=0.1)
    worst = proof.worst_case
    assert worst.rate <= proof.rate < worst.rate + 1e-4
    assert worst.noise_floor <= proof.noise_floor < 1.05 * worst.noise_floor
    assert re.search(rf"noise floor / sigma² +{proof.noise_floor} +0.126 ", repr(proof))
    assert f"{proof.rate} per round, in another bound" in repr(proof)
    assert "need not hold together" in repr(proof)
    assert not worst.diverges


def test_a_counterexample_is_shown_and_no_proof_alone_is_not_one():
    diverging = prove_rule(survey.sgd, lr=3)
    assert diverging.worst_case.diverges
    assert "diverges: worker i" in repr(diverging)
    assert "does not mean" not in repr(diverging)
    assert not prove_rule(survey.momentum, lr=2.8).worst_case.diverges
