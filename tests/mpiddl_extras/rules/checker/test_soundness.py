"""Rules and certificates on which a careless prover would state something false."""

import itertools
import json
import re
import sys
import time
from dataclasses import dataclass, replace
from fractions import Fraction
from functools import cache, partial
from math import isnan, nan, sqrt

import numpy as np
import pytest

from mpiddl import ConfigurationError
from mpiddl.rules import gallery, survey
from mpiddl_extras.rules.checker.algorithm import read_algorithm
from mpiddl_extras.rules.checker.check import Conditions
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.factors import exact, exact_together
from mpiddl_extras.rules.checker.forms import DEVIATION, Product, QuadraticForm
from mpiddl_extras.rules.checker.positivity import Blocks, is_positive_definite
from mpiddl_extras.rules.prover import NoProofError
from mpiddl_extras.rules.prover.search import best_rate, least_bound, slower_rate
from mpiddl_extras.rules.prover.template import make_template
from mpiddl_extras.rules.prover.theorem import Certificate, LinearConvergence, round_down, round_up
from mpiddl_extras.rules.runs.proof_replay import require_same_as_run
from mpiddl_extras.rules.runs.prove import prove_rule, question_of
from tests.mpiddl_extras.rules.prover import strongly_convex_checks


def ask(rule, **options):
    return question_of("rule", rule, strongly_convex_checks.OPTIONS | options)


def rate_of(rule, lr, **options):
    claim = best_rate(ask(rule, **options), lr, resolution=1e-3)
    return claim and claim.rate


def scaled_by(factor):
    """SGD whose step size is multiplied by factor(worker, state)."""
    return lambda worker, state, lr: survey.sgd(worker, state, lr * factor(worker, state))


class Counter:
    calls = 0

    def __call__(self, worker, state):
        Counter.calls += 1
        return 1 if Counter.calls < 10**6 else -1


@dataclass(frozen=True)
class Half:
    factor: float = 0.5

    def __call__(self, worker, state):
        return self.factor


def count_in_state(worker, state):
    state.count += 1
    return 1 if state.count < 10**6 else -1


def clipped_if_possible(worker, state, lr):
    gradient = worker.mean(worker.grad(state.x))
    try:
        gradient = gradient**3
    except TypeError:
        pass
    state.x -= lr * gradient


def weight_decay(worker, state, lr, decay):
    state.x -= lr * (worker.mean(worker.grad(state.x)) + decay * state.x)


def previous_starts_at_zero(worker, state, lr):
    new = state.x - lr * worker.mean(worker.grad(state.x)) + 0.5 * (state.x - state.previous)
    state.previous = state.x
    state.x = new


def tracking_from_the_wrong_start(worker, state, lr):
    """The mean of y stays off by the first gradient, so this converges to another point."""
    if worker.round == 0:
        state.y = worker.grad(state.x)
    survey.gradient_tracking(worker, state, lr)


def kick_from_a_forgotten_name(worker, state, lr):
    if worker.round == 0:
        state.kick = worker.mean(worker.grad(state.x))
    if worker.round == 1:
        state.x += 1000 * state.kick
    survey.sgd(worker, state, lr)


def compressed_model(worker, state, lr):
    state.x = worker.mean(worker.compress(state.x - lr * worker.grad(state.x), "randk:0.9"))


def mixing_with(weights):
    def rule(worker, state, lr):
        state.x = worker.mix(state.x - lr * worker.grad(state.x), weights)

    return rule


def two_graphs(worker, state, lr):
    state.x = worker.mix(worker.mix(state.x - lr * worker.grad(state.x), "path"), "star")


def compressing_with(compressor):
    def rule(worker, state, lr):
        state.x -= lr * worker.mean(worker.compress(worker.grad(state.x), compressor))

    return rule


CYCLE = (np.eye(4) + np.roll(np.eye(4), 1, axis=0)) / 2
FACTORS = (1 if count < 10**6 else -1 for count in itertools.count())
REFUSED = {
    "one late round": (scaled_by(lambda w, _: 1e9 if w.round == 1500 else 1), "rounds still"),
    "a rare round": (scaled_by(lambda w, _: -1 if w.round % 5003 == 5002 else 1), "round"),
    "a slow schedule": (scaled_by(lambda w, _: 1 + w.round // 10**40), "round"),
    "a round as an index": (scaled_by(lambda w, _: len(range(w.round)[10**30 :]) + 1), "round"),
    "a large first step": (scaled_by(lambda w, _: 1 if w.round else 100), "first rounds"),
    "the rank": (scaled_by(lambda w, _: -1 if w.rank == 3 else 1), "rank"),
    "a counter in the state": (scaled_by(count_in_state), "rounds still"),
    "a counter in a class": (scaled_by(Counter()), "outside its state"),
    "a generator": (scaled_by(lambda *_: next(FACTORS)), "may act differently"),
    "the clock": (scaled_by(lambda *_: 1 if time.time() else -1), "uses time"),
    "own coins": (scaled_by(lambda *_: 1 - (np.random.default_rng().random() < 1e-9)), "random"),
    "a caught exception": (clipped_if_possible, "exceptions"),
    "weight decay": (partial(weight_decay, decay=0.01), "origin"),
    "tiny weight decay": (partial(weight_decay, decay=1e-20), "origin"),
    "a previous model of zero": (previous_starts_at_zero, "first rounds"),
    "a compressed model": (compressed_model, "origin"),
    "a wrong start": (tracking_from_the_wrong_start, "first rounds"),
    "a name of the first rounds": (kick_from_a_forgotten_name, "first rounds"),
    "a directed graph": (mixing_with(CYCLE), "not symmetric"),
    "a nearly symmetric graph": (mixing_with(CYCLE / 1e9 + (1 - 1e-9) / 4), "not symmetric"),
    "two cliques": (mixing_with(np.kron(np.eye(2), np.full((2, 2), 0.5))), "not connected"),
    "a repelling graph": (mixing_with(2 * np.eye(4) - 0.25), "not connected"),
    "two graphs": (two_graphs, "more than one graph"),
    "a changing graph": (gallery.one_peer_exponential, "round"),
    "a shared mask": (compressing_with("randk:0.25,mask=shared"), "mask|not derived"),
    "one batch twice": (gallery.storm_constant, "one batch"),
    "an impossible coin": (partial(gallery.proxskip, p=1.5), "probability"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", REFUSED)
def test_what_a_proof_cannot_cover_is_refused(name):
    rule, reason = REFUSED[name]
    with pytest.raises(NoProofError, match=reason):
        read_algorithm(ask(rule).rule, 4, 0.1)


def zeros_with_two_names(worker, state, lr):
    gradient = worker.mean(worker.grad(state.x))
    total = alias = np.zeros(len(state.x))
    total += 9 * gradient
    state.x -= lr * (gradient + alias)


def list_with_two_names(worker, state):
    if worker.round == 0:
        state.first = state.second = [1]
    if worker.round == 20:
        state.first[0] = 10
    return state.second[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule",
    [
        zeros_with_two_names,
        scaled_by(list_with_two_names),
        scaled_by(lambda _, state: 10 if hasattr(state.x, "clip") else 1),
        lambda worker, state, lr: survey.sgd(worker, state, 10 * lr if np.isscalar(lr) else lr),
    ],
)
def test_a_rule_that_runs_otherwise_than_it_is_traced_has_no_proof(rule):
    proof = prove_rule(rule, lr=0.5)
    assert proof.certificate is None
    assert re.search("differs from its run|constant array|two names", proof.reason)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["scaffold_sampled", "proxskip", "delayed_sgd", "sgp", "diana"])
def test_what_is_read_equals_the_run(name):
    assert require_same_as_run(ask(getattr(gallery, name)), 0.1) is None


def test_a_proof_is_for_its_number_of_workers():
    def summing(worker, state, lr):
        state.x -= lr * worker.sum(worker.grad(state.x))

    assert rate_of(summing, 0.45, workers=4)
    assert not rate_of(summing, 0.45, workers=5)


@pytest.mark.slow
@pytest.mark.parametrize(
    "step_of",
    [
        lambda lr: 100 if lr == 0.3 else lr,
        lambda lr: 100 if 0.29 < lr < 0.31 else lr,
        lambda lr: lr + 1e-4 / (abs(lr - 0.3) + 1e-9),
    ],
)
def test_no_range_is_claimed_for_a_rule_that_inspects_its_step_size(step_of):
    question = ask(lambda worker, state, lr: survey.sgd(worker, state, step_of(lr)))
    assert best_rate(question, 0.3) is None
    claim = best_rate(question, 1.0, resolution=1)
    with pytest.raises(RejectedError, match="only one step size"):
        question.check(replace(claim, smallest_step=0.2))


def test_a_branch_is_taken_as_by_the_float():
    def rule(worker, state, lr):
        survey.sgd(worker, state, 100 if lr > 0.3 else lr)

    assert rate_of(rule, 0.3)
    assert not rate_of(rule, 0.1 + 0.2)


@pytest.mark.parametrize(
    ("rule", "is_scalable"),
    [
        (survey.scaffold, True),
        (gallery.delayed_sgd, True),
        (lambda worker, state, lr: lr > 0 and survey.sgd(worker, state, lr), True),
        (scaled_by(Half()), True),
        (gallery.fedprox, False),
        (lambda worker, state, lr: survey.sgd(worker, state, 1 / lr), False),
        (lambda worker, state, lr: survey.sgd(worker, state, lr * lr), False),
        (lambda worker, state, lr: survey.sgd(worker, state, 0.1), False),
        (lambda worker, state, lr: survey.momentum(worker, state, lr, beta=lr), False),
        (lambda worker, state, lr: gallery.proxskip(worker, state, lr, p=lr), False),
    ],
)
def test_only_a_rule_with_consistent_units_is_scalable(rule, is_scalable):
    assert read_algorithm(ask(rule).rule, 4, 0.1).is_scalable == is_scalable


@pytest.mark.slow
def test_a_server_s_compression_error_is_not_divided_by_the_workers():
    def server(worker, state, lr):
        state.x -= lr * worker.compress(worker.mean(worker.grad(state.x)), "randk:0.25")

    assert rate_of(server, 0.49)
    assert not rate_of(server, 0.51)  # 2 / (1 + omega)
    assert rate_of(compressing_with("randk:0.25"), 1.14)
    assert not rate_of(compressing_with("randk:0.25"), 1.15)  # 2 / (1 + omega / n)


@pytest.mark.parametrize("lr", [0.3, 0.75])
def test_a_coin_is_not_replaced_by_its_mean(lr):
    def rule(worker, state, lr):
        survey.sgd(worker, state, 4 * lr if worker.coin(0.25) else 0)

    worst = max(0.75 + 0.25 * (1 - 4 * lr * h) ** 2 for h in (0.1, 1))
    assert rate_of(rule, lr) == (pytest.approx(worst + 5e-4, abs=5e-4) if worst < 1 else None)


@pytest.mark.slow
def test_first_rounds_with_over_256_outcomes_of_coins_are_refused():
    def with_first_rounds(count):
        def rule(worker, state, lr):
            survey.sgd(worker, state, lr if worker.coin(0.5) else lr / 2)
            if worker.round < count:
                worker.grad(state.x)  # unused: the round differs, but the algorithm does not

        return ask(rule).rule

    assert len(read_algorithm(with_first_rounds(8), 4, 0.1).branches) == 2
    with pytest.raises(NoProofError, match="first rounds have more than 256 outcomes"):
        read_algorithm(with_first_rounds(9), 4, 0.1)


def floor_of(rule, lr=0.1):
    question = ask(rule)
    rate = slower_rate(best_rate(question, lr, resolution=1).rate, 0.99)
    values = {"R2": 1, "sigma2": 1, "zeta2": 1}
    return question.check(least_bound(question, lr, rate, 0.01, values)).floor


@pytest.mark.slow
def test_a_gradient_that_is_used_twice_keeps_its_variance():
    def once(worker, state, lr):
        gradient = worker.grad(state.x)
        state.x -= lr * worker.mean(gradient + gradient) / 2

    def twice(worker, state, lr):
        state.x -= lr * worker.mean(worker.grad(state.x) + worker.grad(state.x)) / 2

    exact_floor = 0.1**2 / 4 / (1 - 0.99**2)  # on the quadratic with the curvature mu
    assert exact_floor <= floor_of(once)["sigma2"] < 1.1 * exact_floor
    assert exact_floor / 2 <= floor_of(twice)["sigma2"] < 0.55 * exact_floor


@pytest.mark.slow
def test_no_bias_is_claimed_only_for_an_exact_correction():
    def leaky(worker, state, lr):
        survey.d2(worker, state, lr)
        state.correction *= 0.999

    assert "zeta2" not in floor_of(survey.d2)
    assert floor_of(leaky)["zeta2"] > 0


def test_models_may_be_sampled_instead_of_changes():
    def fedavg(worker, state, lr):
        (y,) = worker.sample(2, state.x - lr * worker.grad(state.x))
        state.x = worker.sum(y) / 2

    assert rate_of(fedavg, 1.0) == pytest.approx(0.8105, abs=5e-4)


def test_a_template_with_a_false_invariant_is_rejected():
    def without_deviations(algorithm, assumptions):
        template = make_template(algorithm, assumptions)
        state = {name: v - v.part(DEVIATION) for name, v in template.state.items()}
        return template._replace(state=state)

    question = ask(survey.d_psgd)
    with pytest.raises(RejectedError, match="leaves the states"):
        Conditions(question.rule, 4, question.assumptions, (0.1, 0.1), without_deviations)


def test_positivity_is_tested_between_the_ends_of_the_gaps():
    def is_positive(constant):  # (g - 1/2)² - 1/4 + constant
        form = QuadraticForm({Product(DEVIATION, 0, 0, 2): 1, Product(DEVIATION, 0, 0, 1): -1})
        form.add(Product(DEVIATION, 0, 0, 0), Fraction(constant))
        blocks = Blocks([form], (Fraction(1, 10), Fraction(9, 10)))
        return blocks.are_positive(blocks.entries(form))

    assert not is_positive("0.2499")
    assert is_positive("0.3")


def test_the_test_of_a_matrix_is_exact():
    tiny = Fraction(1, 10**40)
    for corner, expected in (1 + tiny, True), (Fraction(1), False), (1 - tiny, False):
        assert is_positive_definite([[Fraction(1)] * 2, [Fraction(1), corner]]) == expected
    for matrix in np.random.default_rng(0).integers(-3, 4, (50, 4, 4)):
        symmetric = matrix + matrix.T + 7 * np.eye(4, dtype=int)
        rows = [[Fraction(entry, 3) for entry in row] for row in symmetric.tolist()]
        assert is_positive_definite(rows) == (np.linalg.eigvalsh(symmetric)[0] > 1e-9)


def test_numbers_are_read_closely_and_rounded_safely():
    assert exact(0.9 / 7) == Fraction(9, 70)
    for value in 1e-13, 1 + 1e-12, sqrt(2) * 1e-200:
        assert exact(value) != round(value)
        assert float(exact(value)) == pytest.approx(value, rel=1e-14, abs=0)
    assert (round_down(Fraction(2, 3)), round_up(1 + Fraction(1, 10**30))) == (0.666, 1.01)


@pytest.mark.slow
def test_factors_whose_sum_is_whole_keep_it():
    for a, b in np.random.default_rng(0).uniform(0.001, 1, (200, 2)).tolist():
        values = [1 + a, -a, b, 1 + a - b]
        fractions = [exact_together(values)[value] for value in values]
        assert fractions[0] + fractions[1] == sum(fractions[1:]) == 1
        assert list(map(float, fractions)) == pytest.approx(values, rel=1e-14, abs=0)


def test_nesterov_s_method_is_read_as_textbooks_write_it():
    def nesterov(worker, state, lr, beta):
        if worker.round == 0:
            state.previous = state.x
        y = (1 + beta) * state.x - beta * state.previous
        state.previous = state.x
        state.x = y - lr * worker.mean(worker.grad(y))

    for kappa in range(2, 12):
        rule = ask(partial(nesterov, beta=(sqrt(kappa) - 1) / (sqrt(kappa) + 1))).rule
        assert read_algorithm(rule, 4, 1).resting == {"x": 1, "previous": 1}


@cache
def saved_text():
    return json.dumps(prove_rule(survey.momentum, lr=1).certificate)


@pytest.mark.slow
def test_a_certificate_is_checked_without_the_solver(monkeypatch):
    certificate = json.loads(saved_text())
    monkeypatch.setitem(sys.modules, "clarabel", None)
    proof = prove_rule(survey.momentum, certificate=certificate)
    assert (proof.step_size, proof.max_step_size) == (1, 2.54)
    assert proof.certificate == certificate
    searched = prove_rule(survey.momentum)
    assert "pip install clarabel" in searched.reason
    assert isnan(searched.max_step_size)


@pytest.mark.parametrize("options", [{"L": 2}, {"mu": 0.01}, {"workers": 2}])
@pytest.mark.parametrize("relabelled", [False, True])
def test_a_certificate_is_rejected_for_other_constants(options, relabelled):
    certificate = json.loads(saved_text())
    certificate["options"] |= options if relabelled else {}
    with pytest.raises(ConfigurationError, match="rejected"):
        prove_rule(survey.momentum, certificate=certificate, **options)


@pytest.mark.parametrize(
    "rule", [partial(survey.momentum, beta=0.6), survey.pipe_sgd, gallery.majority_vote]
)
def test_a_certificate_is_rejected_for_another_rule(rule):
    with pytest.raises(ConfigurationError, match="rejected"):
        prove_rule(rule, certificate=json.loads(saved_text()))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "value"),
    [
        *(("rate", value) for value in (0.5, 1, -0.5, nan, "0.9", 10**400, None)),
        *(("step_size", value) for value in (2.7, 0, nan, 1e308)),
        *(("smallest_step", value) for value in (1e-3, -1, 5)),
        *(("lyapunov", value) for value in ([], [0] * 7, [nan] * 7, 1)),
        *(("multipliers", value) for value in ([], [[], [], []], [1, 2, 3], None)),
    ],
)
def test_a_changed_certificate_is_rejected(key, value):
    for place in "steps", "rate", "bound":
        certificate = json.loads(saved_text())
        claim = certificate[place][0] if place == "steps" else certificate[place]
        claim[key] = value
        with pytest.raises(ConfigurationError, match="rejected"):
            prove_rule(survey.momentum, certificate=certificate)


def test_a_range_ends_at_a_hole_between_claims():
    question = ask(survey.sgd)
    claims = [best_rate(question, lr, resolution=1) for lr in (0.5, 1.0)]
    assert LinearConvergence(question, Certificate(claims)).step_sizes == (1.0, 1.0)


def test_a_negative_multiplier_is_rejected():
    question = ask(survey.sgd)
    claim = best_rate(question, 1.0, resolution=1)
    start, step, end = claim.multipliers
    with pytest.raises(RejectedError, match="negative"):
        question.check(replace(claim, multipliers=[start, step, [-1e-300, *end[1:]]]))


@pytest.mark.parametrize("name", ["d_psgd", "error_feedback", strongly_convex_checks.WRONG_RULES])
def test_verification_passes(name):
    assert strongly_convex_checks.failures(name, quick=True) == []


def test_verification_fails_if_the_checker_accepts_everything(monkeypatch):
    monkeypatch.setattr(Blocks, "are_positive", lambda *_: True)
    assert len(strongly_convex_checks.failures("sgd", quick=True)) == 8


@pytest.mark.slow
def test_the_hard_functions_expose_a_wrong_bound_and_a_wrong_step_size():
    question = ask(survey.sgd)
    claim = least_bound(question, 0.1, 0.982, 1, {"R2": 1, "sigma2": 1})
    assert 0.95 < strongly_convex_checks.largest_excess(question, claim) <= 1
    alone = ask(lambda w, state, lr: setattr(state, "x", state.x - lr * w.grad(state.x)))
    assert strongly_convex_checks.largest_excess(question, claim, run=alone) > 2
    assert not strongly_convex_checks.grows(question, 1.99)
    assert strongly_convex_checks.grows(question, 2.02)
