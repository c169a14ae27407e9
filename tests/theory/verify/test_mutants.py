"""Mutations of proofs and statements are detected."""

from dataclasses import replace

import pytest

from theory.catalogue import THEOREMS
from theory.proof.derivation import Mutation
from theory.proof.forms import Vector
from theory.verify.check import check, derives_bound, run_derivation, statement_mutants

SHORT = "bsp-nonconvex", "clipped-gd", "d2-stability", "delay-stability", "gossip-consensus"


@pytest.mark.slow
@pytest.mark.parametrize("name", SHORT)
def test_all_mutants_are_detected(name):
    """Short proofs; `make verify-theory` tries the mutants of all theorems."""
    theorem = THEOREMS[name]
    report = check(theorem, search=None)
    assert report.ok, report.failures
    assert report.num_detected == report.num_mutants > 10
    assert all(reason for _, reason in report.equivalent_mutants)


def test_proof_coefficients_are_mutation_sites():
    theorem = THEOREMS["bsp-nonconvex"]
    proof, _ = run_derivation(theorem, theorem.cases[0])
    axioms = {site.split("#")[0] for site in proof.mutation_sites}
    assert {"descent", "martingale_orthogonal", "independent", "bounded_variance"} <= axioms
    assert "telescope#1.|g|^2" in proof.mutation_sites
    assert "telescope#1.start" in proof.mutation_sites
    assert "substitute |xi|^2#1" in proof.mutation_sites


def test_equivalent_mutation_is_not_detected():
    """Negative control: `derives_bound` is True where nothing changes, and for an equivalence."""
    theorem = THEOREMS["local-sgd-sc-iid"]
    (case,) = theorem.cases
    assert derives_bound(theorem, case, Mutation("no such site", "doubled"))
    assert derives_bound(theorem, case, Mutation("descent#2.f(y)", "doubled"))
    assert not derives_bound(theorem, case, Mutation("descent#2.curvature", "doubled"))


def test_equivalent_mutants_must_be_declared_and_must_survive():
    theorem = THEOREMS["gossip-consensus"]

    def with_unused_axiom(proof):
        proof.axiom("square", Vector.mean("u"))
        return theorem.derive(proof)

    unused = {f"square#1.square {kind}": "not used" for kind in ("dropped", "negated")}
    undeclared = check(replace(theorem, derive=with_unused_axiom), search=None)
    assert {f"mutant not detected: {name}" for name in unused} == set(undeclared.failures)
    declared = check(
        replace(theorem, derive=with_unused_axiom, equivalent_mutants=unused), search=None
    )
    assert declared.ok
    assert declared.num_detected == declared.num_mutants
    stale = check(
        replace(theorem, equivalent_mutants={"unroll#1.start doubled": "no reason"}), search=None
    )
    assert any("listed as equivalent but detected" in problem for problem in stale.failures)


def test_statement_mutants_cover_roots_and_sums():
    bound = THEOREMS["local-sgd-nonconvex"].bound
    texts = [text for text, _ in statement_mutants(bound)]
    assert any("(L*gam + 1)**k" in text for text in texts)
    assert len(texts) == len(set(texts)) or len(texts) > 30
