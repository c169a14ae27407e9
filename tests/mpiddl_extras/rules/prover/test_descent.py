"""Theorems on nonconvex and convex losses: what they say, and rules that must not get one."""

import json
import sys
from fractions import Fraction
from functools import cache, partial
from math import inf, isnan

import numpy as np
import pytest
import sympy as sp

from mpiddl import ConfigurationError, prove_rule
from mpiddl.__main__ import main
from mpiddl.rules import gallery, survey
from mpiddl_extras.rules.checker.descent import Descent
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.positivity import Blocks
from mpiddl_extras.rules.prover.descent.search import least_bound
from mpiddl_extras.rules.prover.descent.theorem import ProvedBound
from tests.mpiddl_extras.rules.prover import descent_checks
from theory.catalogue import THEOREMS

ONES = dict.fromkeys(("Delta", "R", "sigma", "zeta"), 1) | {"n": 4}


@cache
def proof_of(rule, losses="nonconvex"):
    return prove_rule(rule, losses=losses)


def bound_at(proof, **values):
    return float(proof.bound.subs(ONES | values))


def text_of(proof):
    return "\n".join(proof.statement + proof.assumptions)


@pytest.mark.slow
def test_sgd_gets_the_textbook_s_nonconvex_bound_for_any_number_of_workers():
    proof = proof_of("sgd")
    assert (proof.min_step_size, proof.step_size, proof.max_step_size) == (0, 0.99, 1.98)
    assert proof.bound.free_symbols == set(sp.symbols("lr T Delta sigma n"))
    for lr, n in (0.001, 1), (0.03, 256), (0.6, 4):
        textbook = (2 / (lr * 100) + lr / n) / (2 - lr)  # which is attained
        assert textbook <= bound_at(proof, lr=lr, T=100, n=n) < 1.15 * textbook
    assert proof.order.startswith("O(1 / sqrt(n T)) + O(1 / T)")
    assert r"\frac{\Delta}{\gamma T}" in proof.latex


@pytest.mark.slow
@pytest.mark.parametrize("lr", [None, 0.01, 0.5, 1.9])
def test_the_expression_is_above_what_sgd_attains_up_to_the_largest_step(lr):
    proof = prove_rule("sgd", L=4, lr=lr and lr / 4, losses="nonconvex")
    steps = np.linspace(0, proof.max_step_size, 400)[1:]
    bound = sp.lambdify("lr, T, Delta, sigma, n", proof.bound, "numpy")
    for Delta, sigma in (1, 0), (0, 1):
        attained = (2 * Delta / (steps * 100) + 4 * steps * sigma**2 / 3) / (2 - 4 * steps)
        values = bound(steps, 100, Delta, sigma, 3)
        assert (values >= attained).all()
        assert values[0] < 1.1 * attained[0]


@pytest.mark.slow
def test_the_expression_has_limits_and_coefficients():
    lr, T, n, Delta, sigma = sp.symbols("lr T n Delta sigma")
    bound = proof_of("sgd").bound
    assert bound.expand().coeff(lr, 1).coeff(sigma**2) == 0.501 / n
    tuned = bound.subs(lr, sp.sqrt(n / T)) * sp.sqrt(n * T)
    assert sp.limit(tuned.subs({n: 4, Delta: 1, sigma: 1}), T, sp.oo) == pytest.approx(1.511)
    assert sp.limit(sp.limit(bound, T, sp.oo), lr, 0) == 0
    floor = sp.limit(sp.limit(proof_of(survey.ef21).bound, T, sp.oo), lr, 0)
    assert floor.subs({n: 4, sigma: 1}) > 1


@pytest.mark.slow
@pytest.mark.parametrize("losses", ["nonconvex", "convex"])
def test_a_bound_scales_with_the_losses(losses):
    scaled = prove_rule("momentum", L=1000, losses=losses)
    factor = 1000 ** (2 if losses == "nonconvex" else 1)
    value = bound_at(scaled, lr=1e-4, T=50, Delta=1000, sigma=1000) / factor
    assert value == pytest.approx(bound_at(proof_of("momentum", losses), lr=0.1, T=50), rel=0.02)


@pytest.mark.slow
def test_mu_of_zero_means_convex_and_the_virtual_iterate_is_named():
    proof = prove_rule("momentum", mu=0)
    assert proof.losses == "convex"
    assert proof.bound.free_symbols == set(sp.symbols("lr T R sigma n"))
    assert "state.x - lr state.m before round t" in text_of(proof)


@pytest.mark.slow
def test_only_an_exact_correction_needs_no_similar_data():
    def leaky(worker, state, lr):
        survey.d2(worker, state, lr)
        state.correction *= 0.999

    exact = proof_of("d2")
    assert not exact.needs_similar_data
    assert "at the first model alone" in text_of(exact)
    assert bound_at(exact, lr=0.1, T=10**15, sigma=0) < 1e-12
    assert sp.Symbol("n") not in exact.bound.free_symbols
    assert proof_of(leaky).needs_similar_data


def never_averages(worker, state, lr):
    state.x -= lr * worker.grad(state.x)


def ascends(worker, state, lr):
    state.x += lr * worker.mean(worker.grad(state.x))


def never_moves(worker, state, lr):
    state.x += 0 * lr * worker.mean(worker.grad(state.x))


@pytest.mark.slow
@pytest.mark.parametrize("losses", ["nonconvex", "convex"])
@pytest.mark.parametrize(
    "rule", [never_averages, ascends, never_moves, partial(survey.momentum, beta=1)]
)
def test_a_rule_that_does_not_converge_has_no_theorem(rule, losses):
    proof = prove_rule(rule, losses=losses)
    assert proof.bound is None
    assert isnan(proof.max_step_size)


def top_k_without_feedback(worker, state, lr):
    state.x -= lr * worker.mean(worker.compress(worker.grad(state.x)))


def leaky_feedback(worker, state, lr):
    survey.error_feedback(worker, state, lr)
    state.residual *= 0.9


@pytest.mark.slow
@pytest.mark.parametrize("rule", [top_k_without_feedback, leaky_feedback, survey.ef21])
def test_a_floor_that_no_step_size_removes_is_said_to_remain(rule):
    proof = proof_of(rule)
    assert "keeps a floor" in proof.order
    assert not proof.linear_speedup
    assert ("without noise" in proof.order) == (rule is survey.ef21)


def noisier_with_more_workers(worker, state, lr):
    first, second = (worker.mean(worker.grad(state.x)) for _ in range(2))
    state.x -= lr * (second + worker.n**0.5 * (first - second))


def four_of_all_workers(worker, state, lr):
    (gradient,) = worker.sample(4, worker.grad(state.x))
    state.x -= lr * worker.sum(gradient) / 4


def sums(worker, state, lr):
    state.x -= lr * worker.sum(worker.grad(state.x))


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule", [noisier_with_more_workers, four_of_all_workers, sums, "qsgd", "d2"]
)
def test_a_bound_for_one_number_of_workers_has_no_order_in_n(rule):
    proof = proof_of(rule)
    assert proof.order == "O(1 / sqrt(T)), with lr proportional to 1 / sqrt(T)"
    assert (proof.linear_speedup, proof.checked_workers) == (False, (4,))
    assert "no linear speed-up is proved" in text_of(proof)
    assert sp.Symbol("n") not in proof.bound.free_symbols
    assert "n = 4" in proof.latex


@pytest.mark.slow
def test_a_bound_for_any_n_has_no_speedup_if_its_leading_term_does_not_fall():
    def compressed_broadcast(worker, state, lr):
        y = state.x - lr * worker.grad(state.x)
        y = y - lr * worker.grad(y)
        state.x += worker.compress(worker.mean(y - state.x), "randk:0.5")

    proof = proof_of(compressed_broadcast, "convex")
    assert (proof.linear_speedup, proof.checked_workers) == (False, ())


@pytest.mark.slow
def test_the_latex_has_its_conditions_and_a_name_stays_text():
    proof = proof_of("qsgd")
    for condition in (
        f" {proof.step_size}:",
        "L = 1",
        "32 entries",
        "at every } x",
        "independent",
    ):
        assert condition in proof.latex.replace(r"} \\ \text{", " ")

    def rule(worker, state, lr, note=r"}\input$%"):
        survey.sgd(worker, state, lr)

    assert r"\} \backslash \backslash \text{input} \$ \%" in proof_of(rule).latex


@pytest.mark.slow
@pytest.mark.parametrize(
    ("compressor", "kept"), [("sign", 1 / 32), ("topk:0.01", 0.01), ("topk:0.001", 0.001)]
)
def test_strong_compression_gets_about_the_catalogue_s_bound(compressor, kept):
    proof = prove_rule("error_feedback", losses="nonconvex", compressor=compressor)
    assert proof.min_step_size == 0
    assert proof.max_step_size > 0.48 * kept
    constants = {"L": 1, "Delta": 1, "sigma2": 1, "zeta2": 1, "n": 4, "T": 10**8}
    written = THEOREMS["ef-sgd-nonconvex"].at(gam=kept / 20, delta=kept, **constants)
    assert bound_at(proof, lr=kept / 20, T=10**8) < 1.5 * written


@pytest.mark.slow
def test_gradient_tracking_is_proved_on_a_ring_of_32():
    proof = prove_rule("gradient_tracking", losses="nonconvex", workers=32)
    assert proof.min_step_size == 0
    assert proof.max_step_size > 0.006


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "lr", "worst"),
    [
        ("sgd", 1.7, 0.196),
        ("momentum", 0.93, 0.137),
        (partial(survey.momentum, beta=0.9), 0.05, 0.532),
        ("ef21", 0.134, 0.64),
    ],
)
def test_the_bound_at_a_step_is_near_the_worst_case(rule, lr, worst):
    """`worst` is from PEPit 0.5.1, for one worker with exact gradients and 20 rounds."""
    proof = prove_rule(rule, losses="nonconvex", lr=lr)
    value = proof.bound_at_step.subs({"T": 20, "Delta": 1, "sigma": 0, "zeta": 0})
    assert worst <= value <= 1.5 * worst


@pytest.mark.slow
def test_the_bound_at_a_step_is_checked_and_serves_no_other_step():
    assert proof_of("sgd").bound_at_step is None
    proof = prove_rule("momentum", losses="convex", lr=1)
    check = partial(prove_rule, "momentum", losses="convex", certificate=proof.certificate)
    assert check().bound_at_step == proof.bound_at_step
    at_other_step = float(check(lr=0.01).bound_at_step.subs(ONES | {"T": 5}))
    assert at_other_step == pytest.approx(bound_at(proof, lr=0.01, T=5))

    proof.certificate["at_step"]["step_size"] = 2.0
    with pytest.raises(ConfigurationError, match="rejected"):
        check()


@pytest.mark.slow
def test_a_range_without_a_bound_states_its_assumption_on_the_data():
    proof = prove_rule(partial(survey.local_sgd, period=2), losses="nonconvex", lr=5)
    assert proof.bound is None
    assert "<= zeta² at every x" in text_of(proof)
    assert "z_t is the mean" in text_of(prove_rule("sgd", losses="convex", lr=5))


def test_a_centre_that_does_not_start_at_the_model_is_rejected():
    question = descent_checks.question_about(survey.sgd, "convex")
    conditions, plan = question.conditions(0.5)
    with pytest.raises(RejectedError, match="starts at x0"):
        Descent(conditions.algorithm, question.assumptions, plan.template, plan.z.weights * 0)


@pytest.mark.slow
def test_one_worker_proves_nothing_about_more():
    proof = prove_rule(never_averages, losses="nonconvex", workers=1)
    assert sp.Symbol("n") not in proof.bound.free_symbols
    assert not proof.linear_speedup


@pytest.mark.slow
def test_a_rule_that_is_not_scalable_has_a_bound_at_single_step_sizes():
    proof = proof_of(partial(gallery.fedprox, period=2))
    assert proof.min_step_size == proof.max_step_size
    assert bound_at(proof, lr=proof.step_size, T=10) < inf
    assert bound_at(proof, lr=proof.max_step_size, T=10) < inf
    assert bound_at(proof, lr=proof.step_size / 2, T=10) == inf
    assert not proof.linear_speedup


@pytest.mark.slow
def test_a_step_size_without_a_proof_gets_a_counterexample_only_if_there_is_one():
    assert prove_rule("sgd", lr=2.5, losses="nonconvex").worst_case.diverges
    unknown = prove_rule("momentum", lr=2.2, losses="nonconvex")
    assert (unknown.bound, unknown.worst_case.diverges) == (None, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "theorem", "constants"),
    [
        ("sgd", "bsp-nonconvex", {}),
        ("momentum", "momentum-nonconvex", {"mom": 0.5}),
        ("qsgd", "qsgd-nonconvex", {"omega": 0.5}),
        ("error_feedback", "ef-sgd-nonconvex", {"delta": 0.25}),
    ],
)
def test_the_tuned_bound_is_about_the_catalogue_s_or_better(name, theorem, constants):
    constants = constants | {"L": 1, "Delta": 1, "sigma2": 1, "zeta2": 1, "n": 4, "T": 10_000}
    steps = [0.005 * 1.1**k for k in range(25)]
    written = min(THEOREMS[theorem].at(gam=lr, **constants) for lr in steps)
    assert min(bound_at(proof_of(name), lr=lr, T=10_000) for lr in steps) <= 1.02 * written


def saved(name="qsgd", losses="nonconvex"):
    return json.loads(json.dumps(proof_of(name, losses).certificate))


@pytest.mark.slow
@pytest.mark.parametrize("losses", ["nonconvex", "convex"])
def test_a_certificate_is_checked_without_the_solver(losses, monkeypatch, tmp_path, capsys):
    certificate = saved(losses=losses)
    monkeypatch.setitem(sys.modules, "clarabel", None)
    checked = prove_rule("qsgd", losses=losses, certificate=certificate)
    assert checked.statement == proof_of("qsgd", losses).statement
    assert checked.certificate == certificate
    file = tmp_path / "proofs.json"
    file.write_text(json.dumps([certificate]))
    assert main(["theory", "prove", "--check", str(file)]) == 0
    assert checked.statement[0] in capsys.readouterr().out


@pytest.mark.slow
def test_a_certificate_for_convex_losses_is_rejected_for_nonconvex_ones():
    certificate = saved(losses="convex")
    certificate["options"]["losses"] = "nonconvex"
    with pytest.raises(ConfigurationError, match="rejected"):
        prove_rule("qsgd", losses="nonconvex", certificate=certificate)


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        lambda claim: claim.update(step_size=claim["step_size"] * 1.5),
        lambda claim: claim.update(step_size=-1),
        lambda claim: claim.update(step_size=10**400),
        lambda claim: claim.update(levels=claim["levels"][:2]),
        lambda claim: claim.update(levels=[claim["levels"][0]] * 3),
        lambda claim: claim["sharper"].__setitem__(-1, "-1/1000000000000"),
        lambda claim: claim["sharper"].__setitem__(0, "1e999999999"),
        lambda claim: claim["sharper"].__setitem__(0, "1/0"),
        lambda claim: claim["levels"][1].update(step=["0"] * len(claim["levels"][1]["step"])),
        lambda claim: claim["levels"][2].update(
            start=[str(Fraction(number) / 2) for number in claim["levels"][2]["start"]]
        ),
    ],
)
def test_a_changed_certificate_is_rejected(change):
    for place in "largest", "bound":
        certificate = saved()
        change(certificate[place])
        with pytest.raises(ConfigurationError, match="rejected"):
            prove_rule("qsgd", losses="nonconvex", certificate=certificate)


@pytest.mark.slow
def test_smaller_steps_are_not_claimed_for_a_rule_with_a_hole():
    def rule(worker, state, lr):
        survey.sgd(worker, state, 100 if lr < 0.01 else lr)

    with pytest.raises(ConfigurationError, match="scalable"):
        prove_rule(rule, losses="nonconvex", certificate=saved("sgd"))


@pytest.mark.slow
@pytest.mark.parametrize("losses", ["nonconvex", "convex"])
@pytest.mark.parametrize("name", ["error_feedback", descent_checks.WRONG_RULES])
def test_verification_passes(name, losses):
    assert descent_checks.failures(name, losses, quick=True) == []


@pytest.mark.slow
def test_verification_fails_if_the_checker_accepts_everything(monkeypatch):
    monkeypatch.setattr(Blocks, "are_positive", lambda *_: True)
    assert len(descent_checks.failures("sgd", "nonconvex", quick=True)) == 8


@pytest.mark.slow
@pytest.mark.parametrize("losses", ["nonconvex", "convex"])
def test_the_hard_functions_nearly_attain_a_bound_and_expose_shorter_steps(losses):
    def shorter(worker, state, lr):
        survey.sgd(worker, state, 0.7 * lr)

    question = descent_checks.question_about(survey.sgd, losses)
    bound = ProvedBound(question, least_bound(question, 0.99))
    assert 0.8 < descent_checks.largest_excess(bound, question.rule) <= 1
    for wrong in shorter, never_averages:
        assert (
            descent_checks.largest_excess(bound, descent_checks.question_about(wrong, losses).rule)
            > 1
        )
    expression = bound_at(proof_of("sgd", losses), lr=0.1, T=7)
    assert bound.at(0.1, 7, sigma=1, zeta=1, Delta=1, R=1) == pytest.approx(expression)
