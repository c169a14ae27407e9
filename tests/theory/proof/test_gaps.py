"""The two lemmas for f - f*, and the kernel's sum with weights, with mistakes seeded in it."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from theory.catalogue import THEOREMS, local_gossip, synchronous
from theory.catalogue.shared import bounds, gaps, small_gain
from theory.catalogue.shared.lemmas import X_NEXT, F, sq
from theory.catalogue.shared.tuning import counterexample
from theory.common.positivity import Domain
from theory.common.weighted_mean import running_weighted_mean, weighted_mean
from theory.proof import rules
from theory.proof.derivation import Proof, ProofError
from theory.proof.facts import Scope
from theory.proof.forms import ONE, Vector
from theory.proof.rules import telescope, weighted_telescope
from theory.statement import Assumption, Measure
from theory.symbols import R2, L, T, gam, mu, n, sigma2
from theory.verify import identities
from theory.verify.check import check, run_derivation
from theory.verify.search.climb import search_statement

SGD = THEOREMS["bsp-sc-gap"]
DISTANCE = sq(synchronous.z)
VALUES = {"gam": 0.5, "mu": 0.8}
DECAY = 0.8  # 1 - gam mu / 2


def failures(theorem=SGD, **changes):
    theorem = replace(theorem, tuned=None, reductions=(), **changes)
    return " ".join(check(theorem, mutants=False, search=None).failures)


def summing(before=DISTANCE, after=X_NEXT, start=R2, rule=weighted_telescope):
    def derive(proof):
        claim = rule(proof, synchronous.convex_step(proof), before, after, start)
        if claim.form[DISTANCE] != 0:
            claim = proof.substitute(
                claim, proof.axiom("quadratic_growth", F, synchronous.z), DISTANCE
            )
        return proof.isolate(claim, F)

    return derive


# --- The sum ---


@pytest.mark.parametrize("steps", [1, 2, 7])
def test_the_sum_is_exact_if_the_last_value_is_zero(steps):
    """The gaps are those with which each step holds with equality, for arbitrary distances."""
    proof = Proof(Domain([gam * L <= 1]))
    form = weighted_telescope(proof, synchronous.convex_step(proof), DISTANCE, X_NEXT, R2).form

    distances = np.append(np.random.default_rng(steps).random(steps), 0)
    gap = -np.diff(distances) / (2 * VALUES["gam"])
    point = {gam: VALUES["gam"], mu: VALUES["mu"], T: steps, R2: distances[0], sigma2: 0, n: 1}
    means = {ONE: 1, F: weighted_mean(gap, VALUES), DISTANCE: weighted_mean(distances[:-1], VALUES)}
    total = sum(float(c.subs(point)) * means[atom] for atom, c in form.terms.items())
    assert total == pytest.approx(0, abs=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"derive": summing(start=R2 / 2)}, "starts from at most"),
        ({"derive": summing(after=F)}, "not of the form"),
        ({"derive": summing(rule=telescope), "bound": synchronous.CONVEX_BOUND}, "no step derives"),
        ({"measure": Measure.GAP}, "no step derives"),
        ({"measure": Measure.LAST_GAP}, "no step derives"),
    ],
)
def test_a_wrong_use_of_the_sum_is_rejected(changes, why):
    assert failures(derive=summing()) == ""
    assert why in failures(**changes)


def test_the_weights_must_be_positive():
    proof = Proof(Domain())
    with pytest.raises(ProofError, match="weights"):
        weighted_telescope(proof, proof.define(X_NEXT, synchronous.z), DISTANCE, X_NEXT, R2)


def test_an_average_is_not_summed_with_other_weights():
    proof = Proof(Domain([gam * L <= 1]))
    average = weighted_telescope(proof, synchronous.convex_step(proof), DISTANCE, X_NEXT, R2)
    assert proof._facts.line(average).scope is Scope.WEIGHTED_AVERAGE
    with pytest.raises(ProofError, match="with weights"):
        telescope(proof, average, DISTANCE, F, R2)

    plain = telescope(proof, synchronous.convex_step(proof), DISTANCE, X_NEXT, R2)
    with pytest.raises(ProofError, match="holds on average"):
        weighted_telescope(proof, plain, DISTANCE, F, R2)


@pytest.mark.slow
def test_a_drift_that_is_bounded_only_on_plain_average_does_not_serve():
    proof = Proof(Domain(THEOREMS["local-gossip-convex"].conditions))
    drift = small_gain.drift_bound(proof, *local_gossip.gossip_gain(proof))
    claim = gaps.weighted_average(proof, gaps.convex_step(proof, small_gain.r))
    with pytest.raises(ProofError, match="mixes claims"):
        proof.substitute(claim, drift, sq(small_gain.r))


WRONG_SHARES = {
    "one step more": lambda r, steps: r ** (steps + 1) / rules.geometric_series(r, steps),
    "one weight more": lambda r, steps: r**steps / rules.geometric_series(r, steps + 1),
    "the weights of all time": lambda r, steps: r**steps * (1 - r),
    "equal weights": lambda r, steps: r**steps / steps,
}


@pytest.mark.slow
@pytest.mark.parametrize("mistake", WRONG_SHARES)
def test_a_mistake_in_the_sum_fails_its_identity(mistake, monkeypatch):
    assert identities.weighted_telescope()
    monkeypatch.setattr(rules, "share_of_start", WRONG_SHARES[mistake])
    assert not identities.weighted_telescope()
    assert "differs" in failures()


@pytest.mark.slow
@pytest.mark.parametrize("mistake", ["one step more", "one weight more", "faster weights"])
def test_the_search_refutes_what_a_mistaken_sum_proves(mistake, monkeypatch):
    if mistake in WRONG_SHARES:
        monkeypatch.setattr(rules, "share_of_start", WRONG_SHARES[mistake])
    else:
        monkeypatch.setattr(rules, "WEIGHT_DECAY", 1 - 3 * gam * mu / 4)
    _, bound = run_derivation(SGD, SGD.cases[0])
    assert search_statement(replace(SGD, bound=bound), thorough=False).refuted


def test_the_weighted_mean_of_a_sparse_log_fills_in_the_next_value():
    steps = np.array([1, 2, 5, 9])
    logged = np.array([[4.0, 3.0, 2.0, 1.0], [1.0, 5.0, 0.0, 2.0]])
    filled = np.repeat(logged, np.diff(steps, prepend=0), axis=1)
    expected = [np.average(filled[:, :t], axis=1, weights=DECAY ** -np.arange(t)) for t in steps]
    assert running_weighted_mean(steps, logged, VALUES).T == pytest.approx(np.array(expected))
    assert weighted_mean(filled, VALUES) == pytest.approx(expected[-1])


# --- The theorems ---


def test_a_step_on_a_convex_loss_does_not_separate_models_unless_it_is_too_long():
    x = Vector.deviation("x")
    u, p = map(bounds.stacked_vector, "up")
    claim = bounds.convex_gradient_step(Proof(Domain([gam * L <= 2])), x, u, p)
    assert claim.form.terms == {bounds.norm(x): 1, bounds.norm(p): -1}
    with pytest.raises(ProofError, match="may be positive"):
        bounds.convex_gradient_step(Proof(Domain([gam * L <= 3])), x, u, p)


@pytest.mark.parametrize("name", ["local-sgd", "dpsgd"])
def test_without_curvature_the_weighted_bound_is_twice_the_convex_one(name):
    convex = THEOREMS[f"{name}-convex" + "-atc" * (name == "dpsgd")]
    point = {"gam": 0.1, "L": 2, "R2": 3, "sigma2": 5, "zeta2": 7, "n": 4, "T": 30}
    point |= {"H": 6, "lam": 0.5, "mu": 1e-12}
    assert THEOREMS[f"{name}-sc-gap"].at(**point) == pytest.approx(2 * convex.at(**point))


@pytest.mark.slow
def test_the_tuned_value_needs_its_exponential_term():
    terms = [term for term in SGD.tuned.value.args if not term.has(sp.exp)]
    assert counterexample(SGD, SGD.tuned) == ""
    assert "exceeds" in counterexample(SGD, replace(SGD.tuned, value=sp.Add(*terms)))


def test_bounded_gradients_are_stated_as_an_assumption_about_the_run():
    weighted = [x for x in THEOREMS.values() if x.measure is Measure.WEIGHTED_GAP]
    bounded = {x.name for x in weighted if Assumption.SECOND_MOMENT in x.assumes}
    assert bounded
    assert bounded == {x.name for x in weighted if "about the run" in x.statement}
