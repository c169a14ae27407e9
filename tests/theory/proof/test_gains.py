"""The rules about root mean squares, and the theorems for similar data that rest on them."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.catalogue.shared import small_gain
from theory.catalogue.shared.bounds import norm, stacked_vector
from theory.common.positivity import Domain
from theory.communication.mixing import mixing_matrix
from theory.proof import gains
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import Vector
from theory.symbols import H, L, R, gam
from theory.verify.check import check

GOSSIP = THEOREMS["local-gossip-nonconvex"]
d, after, g, total = map(stacked_vector, ("d", "d'", "g", "d_H"))


def failures(**changes):
    theorem = replace(GOSSIP, tuned=None, reductions=(), **changes)
    return " ".join(check(theorem, mutants=False, search=None).failures)


def gossip_proof(added="d_H", start="s"):
    def derive(proof):
        offset, last, mixed = map(Vector.deviation, (start, "x_H", "s'"))
        claim = proof.sqrt(proof.axiom("mixing", last, mixed))
        norms = map(norm, (last, mixed, stacked_vector(added), offset))
        gain = gains.over_rounds(proof, claim, *norms)
        if added != "d_H":
            return sp.S.Zero
        return small_gain.nonconvex(proof, offset, gain)

    return derive


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"derive": gossip_proof(added="g")}, "exceeds the previous round's"),
        ({"derive": gossip_proof(start="x")}, "is at most the previous round's"),
        ({"conditions": GOSSIP.conditions[:2]}, "H divides T"),
        ({"conditions": GOSSIP.conditions[::2]}, "is not proved to be larger"),
    ],
)
def test_a_wrong_use_of_the_lemma_is_rejected(changes, why):
    assert failures(derive=gossip_proof()) == ""
    assert why in failures(**changes)


@pytest.mark.slow
def test_a_condition_must_mean_the_radius_that_the_proof_derived():
    """The bound is right, but the condition on the step size would allow too much."""
    bound = GOSSIP.expand(GOSSIP.bound)
    assert failures(bound=bound) == ""
    assert "differs" in failures(bound=bound, where={R: H - 1})


def test_a_condition_on_an_abbreviation_does_not_prove_its_sign():
    proof = Proof(Domain([gam * L * (1 + R) <= 1]))
    assert proof.domain.nonnegative(1 - gam * L)  # only because R >= 0
    with pytest.raises(ProofError, match="not proved"):
        proof.abbreviate(R, 1 - gam * L)


def test_only_a_sum_of_norms_has_root_mean_squares():
    proof = Proof(Domain())
    triangle = proof.axiom("minkowski", after, d + g)
    assert str(gains.over_time(proof, triangle, norm(after))) == "rms(d') <= rms(d) + rms(g)"
    for claim, left in (triangle, norm(d)), (proof.sqrt(proof.axiom("second_moment", g)), norm(g)):
        with pytest.raises(ProofError, match="sum of norms"):
            gains.over_time(proof, claim, left)


def test_a_recursion_that_does_not_contract_has_no_gain():
    proof = Proof(Domain())
    with pytest.raises(ProofError, match="below 1"):
        gains.over_rounds(proof, proof.axiom("minkowski", after, d), *map(norm, (d, after, g, d)))
    growing = proof.axiom("minkowski", after, 2 * d + g)
    with pytest.raises(ProofError, match="not of the form"):
        gains.sum_in_round(proof, growing, norm(d), norm(after), norm(total))


@pytest.mark.parametrize(("workers", "period"), [(4, 1), (8, 1), (8, 3), (5, 6)])
def test_the_radius_of_local_gossip_bounds_the_exact_gain_and_is_near_it(workers, period):
    """The models' deviations are linear in the gradients, so the gain is a matrix norm."""
    steps = 60
    w = mixing_matrix("ring", workers)
    gradients = np.eye(steps * workers).reshape(steps, workers, -1)
    x = np.zeros_like(gradients[0])
    deviations = []
    for t, gradient in enumerate(gradients):
        deviations.append(x - x.mean(axis=0))
        x = w @ (x - gradient) if (t + 1) % period == 0 else x - gradient

    exact = np.linalg.norm(np.concatenate(deviations), 2)
    values = {"H": period, "lam": np.linalg.norm(w - 1 / workers, 2)}
    radius = GOSSIP.where[R]
    claimed = float(radius.subs({x: values[x.name] for x in radius.free_symbols}))
    assert 0.6 * claimed < exact <= claimed
