"""Composition under bounded gradients: each mechanism's perturbation, and negative controls."""

from dataclasses import replace
from functools import reduce

import numpy as np
import pytest
import sympy as sp

from tests.theory.trial_checks import all_runs, broken, checks, perturbation
from theory.catalogue import THEOREMS
from theory.catalogue.shared.bounds import (
    EFFECTIVE_STEP,
    GOSSIP_FACTOR,
    RESIDUAL_FACTOR,
    Mechanisms,
    perturbation_radius,
    stacked_vector,
    virtual_step,
)
from theory.catalogue.shared.lemmas import sq
from theory.common.algebra import are_equal
from theory.common.positivity import Domain
from theory.communication.mixing import mixing_constants, period_matrices
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import ONE, Form, Inequality, Norm, Scalar, Vector
from theory.proof.rules import (
    add_over_round,
    amortize_round_cost,
    average_after_warmup,
    round_average_linear,
    round_average_square,
)
from theory.symbols import symbol
from theory.testbed import problem
from theory.testbed.exact.moments import has_exact_moments
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial

H, T, Tp, k, gam, eta, L = (symbol(x) for x in ("H", "T", "Tp", "k", "gam", "eta", "L"))
mom, lam, delta, tau, G2 = (symbol(x) for x in ("mom", "lam", "delta", "tau", "G2"))

HETEROGENEOUS = {"d": 2, "zeta2": 25.0, "sigma2": 0.5}
ALL = Trial(
    "composition-G", "nc", 8, 200, 0.005, HETEROGENEOUS, H=4, topology="ring", momentum=0.5, delay=2
)
ALL = replace(ALL, compressor="topk", k=1)
LOCAL = Trial("pr-sgd", "nc", 8, 120, 0.02, HETEROGENEOUS, H=4)


# --- runs -----------------------------------------------------------------------------------------


def test_five_combined_mechanisms_pass_every_check() -> None:
    found = checks(ALL)
    assert all(check.ok for check in found.values())
    assert "contraction" in broken(ALL, delta=0.97)


@pytest.mark.parametrize(
    ("change", "check"),
    [
        ({"residual_weight": 0}, "identity"),
        ({"momentum": 0.0}, "identity"),
        ({"momentum": 0.9}, "identity"),
        ({"topology": "lopsided"}, "identity"),
        ({"noise": "shared"}, "independent"),
    ],
)
def test_fault_in_one_mechanism_fails_its_check(change: dict[str, object], check: str) -> None:
    assert check in broken(ALL, simulate(replace(ALL, **change)))


@pytest.mark.parametrize("change", [{"H": 200}, {"topology": "ring"}])
def test_understated_period_or_mixing_rate_fails_the_derived_lines(
    change: dict[str, object],
) -> None:
    """Uses no compression: the residual bound of 2.4 updates would mask other faults."""
    claimed = replace(ALL, compressor="identity", topology="hypercube")
    assert not broken(claimed)
    assert "derived" in broken(claimed, simulate(replace(claimed, **change)))


@pytest.mark.slow
def test_momentum_bound_needs_the_effective_step_size() -> None:
    """When noise dominates, a bound with gam instead of gam / (1 - mom) is violated."""
    trial = Trial("local-momentum-G", "nc", 8, 20000, 0.002, {"d": 2, "radius": 0.0}, momentum=0.9)
    trial = replace(trial, seeds=4)
    found = checks(trial)
    assert all(check.ok for check in found.values())
    wrong = THEOREMS["pr-sgd"].at(**trial.values())
    measured = found["bound"].value * THEOREMS[trial.theorem].at(**trial.values())
    assert measured / wrong > 5


def test_post_local_sgd_drifts_only_after_the_synchronous_phase() -> None:
    trial = replace(LOCAL, theorem="post-local-sgd", warmup=20)
    spread = perturbation(all_runs(trial))
    assert spread[:, :21].max() < 1e-30
    assert spread[:, 21:24].min() > 1e-4
    assert spread[:, [24, 28]].max() < 1e-30
    with pytest.raises(ValueError, match="does not divide"):
        simulate(replace(trial, warmup=21))


def test_delayed_gradients_are_evaluated_at_stale_models() -> None:
    trial = replace(LOCAL, H=1, delay=3)
    run = simulate(trial)
    np.testing.assert_allclose(run.query_points[:, 3:, 0], run.virtual_iterates[:, :-4], rtol=1e-14)
    assert (run.query_points[:, :3] == trial.oracle().x0).all()


def test_composed_mechanisms_have_no_exact_moments() -> None:
    plain = replace(LOCAL, problem="iso", options={})
    assert has_exact_moments(plain)
    for change in (
        {"momentum": 0.5},
        {"warmup": 20},
        {"delay": 1},
        {"topology": "one_peer_exponential"},
    ):
        assert not has_exact_moments(replace(plain, **change))


# --- one-peer exponential graph -------------------------------------------------------------------


@pytest.mark.parametrize("n", [2, 4, 8, 16])
def test_any_m_consecutive_mixing_steps_average_exactly(n: int) -> None:
    one_cycle = period_matrices("one_peer_exponential", n)
    assert len(one_cycle) == mixing_constants("one_peer_exponential", n)["m"]
    for first in range(len(one_cycle)):
        matrices = one_cycle[first:] + one_cycle[:first]
        np.testing.assert_allclose(reduce(np.matmul, matrices), 1 / n, atol=1e-15)
        if len(one_cycle) > 1:
            assert np.abs(reduce(np.matmul, matrices[1:]) - 1 / n).max() > 0.05


def test_six_workers_do_not_reach_exact_consensus() -> None:
    """Negative control: after one cycle an entry is still 1/12 away from the average."""
    one_cycle = reduce(np.matmul, period_matrices("one_peer_exponential", 6))
    assert np.abs(one_cycle - 1 / 6).max() == pytest.approx(1 / 12)
    six = Trial("one-peer-exp", "nc", 6, 120, 0.02, HETEROGENEOUS, topology="one_peer_exponential")
    assert broken(six) == {"conditions"}


# --- gradients are bounded ------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["nc", "huber", "pseudo_huber"])
@pytest.mark.parametrize("zeta2", [0.0, 4.0])
def test_G2_is_a_tight_gradient_bound(name: str, zeta2: float) -> None:
    oracle = problem(name, 4, zeta2=zeta2, sigma2=0.0)
    line = np.concatenate((np.linspace(0, 3, 3001), [1e6]))
    points = np.multiply.outer(line, np.ones(oracle.d))
    slopes = np.linalg.norm(oracle.gradient(points), axis=-1)
    assert slopes.max() == pytest.approx(oracle.gradient_bound, rel=1e-6)
    bound = oracle.constants["G2"]
    assert bound == pytest.approx((oracle.gradient_bound + np.sqrt(zeta2)) ** 2)
    own = oracle.gradients(np.random.default_rng(0).normal(size=(2000, 4, oracle.d)))
    assert (own**2).sum(axis=-1).mean(axis=-1).max() <= bound


def test_quadratics_are_rejected_for_unbounded_gradients() -> None:
    trial = replace(LOCAL, problem="iso", options={})
    assert "G2" not in trial.values()
    with pytest.raises(ValueError, match="G2"):
        checks(trial)


# --- perturbation radii and inference rules -------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mechanisms", "start"),
    [
        (Mechanisms(), 0),
        (Mechanisms(momentum=True), mom / (1 - mom)),
        (Mechanisms(gossip=True), H * GOSSIP_FACTOR),
        (Mechanisms(feedback=True), H * RESIDUAL_FACTOR),
        (Mechanisms(delay=True), tau),
        (Mechanisms(gossip=True, delay=True), H * GOSSIP_FACTOR + tau),
        (Mechanisms(feedback=True, momentum=True), H * RESIDUAL_FACTOR + mom / (1 - mom)),
        (
            Mechanisms(feedback=True, gossip=True),
            H * (RESIDUAL_FACTOR + GOSSIP_FACTOR + 2 * RESIDUAL_FACTOR * GOSSIP_FACTOR),
        ),
    ],
)
def test_perturbation_radius_of_each_mechanism(mechanisms: Mechanisms, start: sp.Expr) -> None:
    proof = Proof(Domain((gam * L <= 1 - mom if mechanisms.momentum else gam * L <= 1,)))
    step = mechanisms.step_size(proof)
    _, far = perturbation_radius(proof, mechanisms, step)
    assert are_equal(far, step * sp.sqrt(G2) * (start + k))


def test_too_large_step_size_is_rejected() -> None:
    for momentum, condition in ((True, gam * L <= 1), (False, gam * L <= 2)):
        with pytest.raises(ProofError, match="is not proved"):
            Mechanisms(momentum=momentum).step_size(Proof(Domain((condition,))))


def test_virtual_iterate_uses_the_effective_step_size() -> None:
    g, proof = Vector.mean("g"), Proof(Domain())
    moved = virtual_step(proof, Mechanisms(momentum=True), eta, g)
    assert {str(base): c for base, c in moved.terms.items()} == {"g": -eta}
    assert are_equal(EFFECTIVE_STEP * (1 - mom), gam)


def test_inference_rules_over_rounds() -> None:
    x, after, last = Scalar("X"), Scalar("X'"), Scalar("X_H")
    claim = Inequality(Form({x: sp.Integer(1), ONE: G2, after: sp.Integer(-1)}))
    whole_round = add_over_round(Proof(Domain()), claim, x, after, last).form
    assert dict(whole_round.terms) == {x: 1, ONE: H * G2, last: -1}
    line, square = H * eta + k * gam, (H * eta + k * gam) ** 2
    _, mean = round_average_linear(Proof(Domain()), x, line, H * eta, gam)
    _, mean_square = round_average_square(Proof(Domain()), x, line, H * eta, gam)
    for H_value in (1, 2, 5):
        for found, term in ((mean, line), (mean_square, square)):
            total = sum(term.subs({H: H_value, k: i}) for i in range(H_value))
            assert sp.expand(found.subs(H, H_value) - total / H_value) == 0
    _, shared = average_after_warmup(Proof(Domain()), x, G2, Tp)
    assert are_equal(shared, (T - Tp) / T * G2)
    step = Inequality(Form({x: sp.Integer(1), after: sp.Integer(-1)}))
    exchange = Inequality(Form({after: sp.Integer(1), ONE: G2, last: sp.Integer(-1)}))
    whole_round = amortize_round_cost(Proof(Domain()), step, exchange, after, last).form
    assert dict(whole_round.terms) == {x: 1, ONE: G2 / H, after: -1}


def test_inference_rules_over_rounds_reject_invalid_claims() -> None:
    x, after, last = Scalar("X"), Scalar("X'"), Scalar("X_H")
    proof = Proof(Domain())
    for terms in ({x: lam, ONE: G2}, {x: sp.Integer(1), ONE: -G2}, {ONE: G2}):
        with pytest.raises(ProofError, match="not of the form"):
            add_over_round(
                proof, Inequality(Form({**terms, after: sp.Integer(-1)})), x, after, last
            )
    last = Scalar("X_H")
    for terms in ({after: lam, ONE: G2}, {after: sp.Integer(1), ONE: -G2}, {x: sp.Integer(1)}):
        exchange = Inequality(Form({**terms, last: sp.Integer(-1)}))
        with pytest.raises(ProofError, match="not of the form|negative"):
            amortize_round_cost(proof, Inequality(Form.of(x)), exchange, after, last)
    for bound in (k**2, eta * k, 1 + gam * k):
        with pytest.raises(ProofError, match="is not"):
            round_average_linear(proof, x, bound, sp.Integer(0), gam)
        with pytest.raises(ProofError, match="is not"):
            round_average_square(proof, x, bound, sp.Integer(0), gam)
    with pytest.raises(ProofError, match="negative"):
        average_after_warmup(proof, x, G2, 2 * T)


def test_unsplit_stack_has_a_single_norm() -> None:
    (base,) = stacked_vector("r").terms
    assert str(Norm(base)) == "|r|"
    assert str(sq(stacked_vector("r"))) == "|r|^2"
