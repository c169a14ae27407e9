"""Theorems that are formulas in mu, against exact errors and against changed certificates."""

import json
import re
import sys
from fractions import Fraction
from functools import cache, partial
from itertools import product
from math import log

import numpy as np
import pytest
import sympy as sp

from mpiddl import ConfigurationError, prove_rule
from mpiddl.__main__ import main
from mpiddl.rules import gallery, survey
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.last_iterate import LastIterateConditions
from mpiddl_extras.rules.prover.step_sizes import rising_proofs
from tests.mpiddl_extras.rules.prover import last_iterate_checks
from tests.mpiddl_extras.rules.prover.last_iterate_trials import Losses, Problem
from tests.mpiddl_extras.rules.prover.trials import DIMENSION

both_classes = pytest.mark.parametrize("losses", ["strongly convex", "pl"])


@cache
def proof_of(rule, losses, **options):
    return prove_rule(rule, mu="any", losses=losses, **options)


def pipelined_errors(curvature, lr, start, variance, rounds):
    """Return E z² of pipe_sgd on a parabola, from the second moments of (x, in_flight)."""
    one_round = np.array([[1, -lr], [curvature, 0]])
    z = np.array([1, -lr])
    moments = np.diag([start**2, 0.0])
    errors = []
    for _ in range(rounds):
        errors.append(z @ moments @ z)
        moments = one_round @ moments @ one_round.T + np.diag([0, variance])
    return np.array(errors)


@pytest.mark.slow
@both_classes
def test_the_bound_is_above_the_exact_error_for_every_mu_and_near_it_for_some(losses):
    proof = proof_of("pipe_sgd", losses, L=5)
    assert "state.x - lr state.in_flight" in repr(proof)
    bound = sp.lambdify("lr, mu, t, R, Delta, sigma, n", proof.bound)
    floor_ratios = []
    for mu, share, sigma in product((5, 0.5, 0.005), (1, 0.3, 0.02), (0, 1)):
        lr = share * proof.max_step_size
        start = 1 - sigma
        exact = pipelined_errors(mu, lr, start, sigma**2 / 7, rounds=500)
        if losses == "pl":
            exact *= mu / 2
        proved = bound(lr, mu, np.arange(500), start, mu * start**2 / 2, sigma, 7)
        assert (exact <= proved).all()
        if sigma:
            floor_ratios.append(exact[-1] / proved[-1])
    assert max(floor_ratios) > 0.4


@pytest.mark.slow
@both_classes
def test_the_printed_bound_is_the_expression_and_has_the_printed_order(losses):
    proof = proof_of("d2", losses, L=2, eigenvalues=(0, 0.5))
    assert f"lr <= {proof.step_size} with mu lr <= {proof.max_mu_lr}:" in proof.statement[0]
    text = "".join(line for line in proof.statement if line.startswith(" ")).strip()
    text = re.sub(r"(?<=[\w)]) (?=[\w(])", "*", text.replace("²", "^2"))
    printed = sp.sympify(text, {"zeta": sp.Symbol("zeta")})
    values = {"L": 2, "mu": 0.02, "R": 2, "Delta": 3, "sigma": 0.5, "zeta": 7, "n": 9}
    early = values | {"lr": 0.1, "t": 30}
    assert float(printed.subs(early)) == pytest.approx(float(proof.bound.subs(early)))

    assert proof.order.startswith("O(log T / (n T)) + O(log² T / T²)")
    tuning = float(re.search(r"lr = (\S+) log T", proof.order)[1])
    scaled = []
    for T, n in (10**8, 4), (10**10, 4), (10**10, 400):
        tuned = values | {"lr": tuning * log(T) / (0.02 * T), "t": T, "n": n}
        scaled.append(float(proof.bound.subs(tuned)) * n * T / log(T))
    assert max(scaled) < 1.05 * min(scaled)


@pytest.mark.slow
def test_an_order_claims_no_more_than_the_bound_has():
    for_four = proof_of("qsgd", "pl")
    assert for_four.order.startswith("O(log T / T),")
    assert sp.Symbol("n") not in for_four.bound.free_symbols
    assert "keeps a floor" in proof_of("ef21", "pl").order

    at_one_step = proof_of(partial(gallery.fedprox, period=2), "pl", lr=0.05)
    assert "(an option, not the theorem's mu)" in at_one_step.statement[0]
    assert at_one_step.order.startswith("none")
    assert at_one_step.bound.subs("lr", 0.04) == sp.oo
    assert at_one_step.bound_at_step.has(sp.Symbol("mu"))


@pytest.mark.slow
@both_classes
def test_a_small_step_size_admits_every_mu(losses):
    proof = proof_of("pipe_sgd", losses, lr=0.01)
    assert proof.step_size == 0.01 < proof.max_mu_lr
    assert (
        proof_of("pipe_sgd", losses, L=5, lr=1e-8).bound == proof_of("pipe_sgd", losses, L=5).bound
    )


@pytest.mark.slow
def test_heavy_momentum_has_an_order():
    assert proof_of(partial(survey.momentum, beta=0.9), "pl").linear_speedup


@pytest.mark.slow
def test_a_step_size_that_diverges_gets_no_bound():
    proof = proof_of("sgd", "pl", lr=2.5)
    assert proof.bound is None
    assert proof.worst_case.diverges


@pytest.mark.slow
@both_classes
def test_a_certificate_is_checked_without_the_solver(losses, monkeypatch, tmp_path, capsys):
    proof = proof_of("pipe_sgd", losses, L=5)
    file = tmp_path / "proofs.json"
    file.write_text(json.dumps([proof.certificate]))
    monkeypatch.setitem(sys.modules, "clarabel", None)
    assert main(["theory", "prove", "--check", str(file)]) == 0
    assert "\n  ".join(proof.statement) in capsys.readouterr().out
    assert main(["theory", "prove", "--check", str(file), "--lr", "0.15"]) == 1


@pytest.mark.slow
@both_classes
@pytest.mark.parametrize("decay", ["9/10", "0", "-1", "2", 0.01, None])
def test_a_changed_decay_is_rejected(losses, decay):
    changed = proof_of("pipe_sgd", losses, L=5).certificate | {"decay": decay}
    with pytest.raises(ConfigurationError, match="rejected"):
        prove_rule("pipe_sgd", L=5, mu="any", losses=losses, certificate=changed)


def test_the_error_needs_one_weight_at_all_levels():
    bound = last_iterate_checks.bound_of("sgd", "pl")
    conditions, _ = bound.question.conditions(bound.step_size)
    claim = bound.certificate.bound
    claim.levels[-1].lyapunov[0] += Fraction(1, 10**30)  # too little to break an inequality
    with pytest.raises(RejectedError, match="same positive weight"):
        conditions.check(claim)


@pytest.mark.slow
def test_the_wavy_loss_is_smooth_and_pl_but_not_convex():
    wavy = Problem(curvature=1, is_wavy=True)
    x = np.linspace(0.001, 20, 20_000)
    gaps = wavy.gap(x[:, None])
    assert np.gradient(gaps, x) == pytest.approx(wavy.gradient(x), abs=1e-3)
    curvatures = np.gradient(wavy.gradient(x), x)
    assert (curvatures.min(), curvatures.max()) == pytest.approx((-0.5, 1), abs=1e-3)
    assert 1 <= (wavy.gradient(x) ** 2 / (2 * gaps)).min() / wavy.mu < 1.01


def test_workers_with_unequal_curvatures_meet_the_assumptions():
    problem = last_iterate_checks.UNEQUAL
    line = np.linspace(-20, 20, 2001)
    x = line[:, None] * np.ones((4, 1, 1, DIMENSION))
    gradients = Losses([problem]).gradients(x)
    deviations = gradients - problem.gradient(x)
    assert abs(deviations.mean(axis=0)).max() < 1e-12
    assert (deviations**2).sum(axis=-1).mean(axis=0).max() <= problem.zeta**2
    curvatures = np.gradient(gradients, line, axis=2)
    assert (curvatures.min(), curvatures.max()) == pytest.approx((0, 1), abs=1e-3)


@pytest.mark.slow
def test_verification_fails_without_the_terms_in_zeta(monkeypatch):
    complete = last_iterate_checks.expression
    monkeypatch.setattr(
        last_iterate_checks, "expression", lambda bound: complete(bound).subs("zeta", 0)
    )
    assert "times the bound" in last_iterate_checks.failures("error_feedback", "strongly convex")[0]


@pytest.mark.slow
def test_verification_fails_if_the_checker_overstates_the_rate(monkeypatch):
    assert last_iterate_checks.failures("momentum", "pl") == []
    speed = LastIterateConditions.speed
    monkeypatch.setattr(LastIterateConditions, "speed", lambda *given: 2 * speed(*given))
    assert "times the bound" in last_iterate_checks.failures("momentum", "pl")[0]


@pytest.mark.slow
def test_the_search_reaches_tiny_steps_and_names_the_least_that_it_tried():
    found, _ = rising_proofs(lambda step: step <= 2e-6 or None, first=1, resolution=1.02)[-1]
    assert found == pytest.approx(2e-6, rel=0.02)

    def ascends(worker, state, lr):
        survey.sgd(worker, state, -lr)

    for mu in "any", 0, 0.1:
        assert "down to 9.47e-07" in prove_rule(ascends, mu=mu).reason


@pytest.mark.slow
def test_only_stale_sgd_has_a_note_on_the_library_and_it_is_outside_the_theorem():
    def stale_sgd(worker, state, lr):
        survey.stale_sgd(worker, state, 2 * lr, delay=1)

    assert "server" not in repr(proof_of(stale_sgd, "pl"))
    shipped = proof_of(partial(survey.stale_sgd, delay=1), "pl", workers=1)
    assert "one bucket, no local steps" in shipped.notes[0]
    assert "server" not in shipped.latex + "".join(shipped.assumptions)


@pytest.mark.slow
def test_an_ignored_option_is_named(capsys):
    command = ["theory", "prove", "sgd", "--mu", "any", "--eigenvalues", "0,0.5"]
    assert main(command) == 0
    assert "ignored" not in capsys.readouterr().out
    assert main([*command, "--graph", "ring,gamma=0.5"]) == 0
    assert "The graph ring,gamma=0.5 is ignored" in capsys.readouterr().out
    assert "mu = 0.3 is ignored" in repr(prove_rule("sgd", mu=0.3, losses="pl"))
