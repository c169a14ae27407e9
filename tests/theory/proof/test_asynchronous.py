"""The axioms of asgd-any-delay and async-weighted at their worst cases, and their misuse."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.common.positivity import Domain
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import Form, Inequality, Scalar
from theory.proof.rules import telescope
from theory.symbols import Delta, Dw, Rw, pi1, pi2, pi_t, workers
from theory.verify.check import run_derivation
from theory.verify.samplers import sample
from theory.verify.soundness import soundness_failures

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("axiom", "worst"),
    [("gradient_change", np.sqrt(3 / 8)), ("gradient_combination", 1), ("smooth_combination", 1)],
)
def test_the_samples_of_an_axiom_reach_its_worst_case(axiom, worst):
    rng = np.random.default_rng(1)
    terms = np.array([[*sample(axiom, rng).values()] for _ in range(60)])
    left = -terms[:, -1]
    right = terms[:, :-1].sum(axis=1)

    assert (left / right).max() == pytest.approx(worst, abs=0.03)


@pytest.mark.parametrize(
    ("name", "axiom", "change"),
    [
        ("async-weighted", "gradient_combination", {Rw: Rw / 2}),
        ("async-weighted", "gradient_combination", {Dw: Rw}),
        ("async-weighted", "smooth_combination", {workers: 1}),
        ("async-weighted", "weight_moment", {pi2: pi1**2}),
        ("asgd-any-delay", "gradient_change", {workers: workers - sp.Rational(1, 16)}),
    ],
)
def test_an_axiom_with_another_constant_fails_its_side_condition(name, axiom, change):
    theorem = THEOREMS[name]
    proof, bound = run_derivation(theorem, theorem.cases[0])
    obligations = proof._facts.obligations
    for index, obligation in enumerate(obligations):
        if obligation.name == axiom:
            *vectors, constant = obligation.arguments
            obligations[index] = obligation._replace(arguments=(*vectors, constant.subs(change)))

    failures = soundness_failures(theorem, proof, bound)
    assert failures
    assert all(axiom in failure for failure in failures)


def test_the_bound_is_not_one_on_the_uncorrected_iterate():
    theorem = replace(THEOREMS["async-weighted"], measure=THEOREMS["ssp-shards"].measure)

    (failure,) = soundness_failures(theorem, *run_derivation(theorem, theorem.cases[0]))
    assert failure.startswith("no step derives")


def test_a_weight_is_not_averaged_like_a_constant():
    before, after, error = map(Scalar, ("F", "F'", "error"))
    claim = Inequality(Form.of(before) - Form.of(after) - Form.of(error, pi_t))

    with pytest.raises(ProofError, match="depends on the step"):
        telescope(Proof(Domain()), claim, before, after, Delta)
