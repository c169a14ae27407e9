"""Divisions by 0 within a theorem's domain, and derivations at single points."""

import io
from dataclasses import replace

import pytest
import sympy as sp
from rich.console import Console

from theory.catalogue import THEOREMS, second_moment
from theory.catalogue.shared.lemmas import residual_step, sq
from theory.common.positivity import Domain
from theory.proof import rules
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import Scalar, Vector
from theory.proof.lyapunov import define_lyapunov
from theory.symbols import G2, H, L, T, delta, gam, k, m, n, s, t
from theory.theorem import Case
from theory.verify.boundary import derive_at_points, not_derived, point_text
from theory.verify.check import check, run_derivation
from theory.verify.exposition import show
from theory.verify.report import json_types

SGD = replace(THEOREMS["bsp-nonconvex"], tuned=None, reductions=())
SSP = replace(THEOREMS["ssp-shards"], tuned=None, reductions=())
ONE_PEER = replace(THEOREMS["one-peer-exp"], tuned=None, reductions=())
h = Vector.mean("h")
g = Vector.mean("g")


def checked(theorem, **changes):
    return check(replace(theorem, **changes), mutants=False, search=None)


def with_young(weight):
    """Return SGD's proof with one more line, which divides by `weight`."""

    def derive(proof):
        proof.axiom("young", h, g, weight)
        return SGD.derive(proof)

    return derive


def derivations(theorem):
    general, _ = run_derivation(theorem, theorem.cases[0])
    at_points, failures = derive_at_points(theorem, general)
    assert not failures
    return [general, *at_points]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "points"),
    [
        *((f"ef-sgd-{kind}", []) for kind in ("nonconvex", "convex", "sc", "sc-gap")),
        ("ef21", []),
        ("ssp-shards", ["s = 0"]),
        ("ssp-shards-convex", ["s = 0"]),
        ("one-peer-exp", ["m = 0 and n = 1"]),
        ("one-peer-sc", ["m = 0 and n = 1"]),
    ],
)
def test_the_points_that_readers_try_first_are_derived(name, points):
    proofs = derivations(THEOREMS[name])
    assert [point_text(proof) for proof in proofs[1:]] == points
    assert not_derived(proofs) == (("gam*mu = 1",) if name == "one-peer-sc" else ())


@pytest.mark.parametrize(
    ("weight", "conditions", "points"),
    [
        (1 - delta, (), ("delta = 1",)),
        (1 - delta, (delta < 1,), ()),
        (sp.sqrt(G2) * (H - 1), (), ("G2 = 0", "H = 1")),
        (1 - sp.sqrt(1 - delta), (), ()),
        (k, (), ("k = 0",)),
        (t + 1, (), ()),
        (sp.log(T + 1), (), ()),
        (sp.log(G2 + 1), (), ("log(G2 + 1) = 0",)),
    ],
)
def test_a_divisor_is_named_if_it_can_be_zero(weight, conditions, points):
    proof = Proof(Domain(conditions))
    proof.axiom("young", h, g, weight)
    assert set(not_derived([proof])) == set(points)


@pytest.mark.parametrize(("symbol", "value"), [(t, 0), (k, 0), (H, k + 1)])
def test_a_step_is_no_point_with_a_derivation_of_its_own(symbol, value):
    with pytest.raises(ProofError, match="step"):
        Proof(Domain()).is_at(symbol, value)


def test_the_lemma_on_residuals_keeps_the_labels_that_lists_of_mutants_refer_to():
    proof = Proof(Domain())
    residual_step(proof, h, Vector.stack("e"), Scalar("E"), Scalar("E'"))
    assert (proof.new_label("young"), proof.new_label("square")) == ("young#2", "square#1")


@pytest.mark.slow
def test_an_untested_statement_still_names_its_point_that_is_not_derived():
    conditions = (*SGD.conditions, n >= 10**6)
    report = checked(SGD, derive=with_young(n - 10**6), conditions=conditions)
    assert report.ok
    assert report.untested
    assert "n = 1000000" in report.verdict


def test_a_condition_that_numpy_cannot_evaluate_leaves_the_lines_untested():
    report = checked(SGD, conditions=(*SGD.conditions, sp.Contains(n, sp.FiniteSet(2, 8))))
    assert report.ok
    assert report.untested


def test_a_divisor_is_named_behind_a_name_and_after_it_cancels():
    proof = Proof(Domain())
    gradients = proof.axiom("second_moment", g)
    named = proof.use_bound(sq(g), proof.isolate(gradients, sq(g)), "so").form[Scalar("1")]
    product = define_lyapunov(proof, Scalar("S"), {sq(h): named})
    proof.isolate(
        proof.substitute(proof.known_value(Scalar("S"), named), product, Scalar("S")), sq(h)
    )
    assert not_derived([proof]) == ("G2 = 0",)


@pytest.mark.slow
def test_the_printed_proof_and_the_report_name_a_point_that_is_not_derived():
    theorem = replace(SGD, derive=with_young(n - 1))
    report = checked(theorem)
    assert report.ok
    assert json_types(report)["not_derived"] == ["n = 1"]

    for shown, is_named in ((theorem, True), (SGD, False)):
        console = Console(file=io.StringIO())
        show(console, shown)
        assert ("not derived where n = 1" in console.file.getvalue()) == is_named


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["divides", "other bound", "assumes"])
def test_a_faulty_derivation_at_a_point_leaves_it_not_derived(fault):
    def derive(proof):
        bound = SSP.derive(proof)
        if proof.is_at(s, 0):
            if fault == "divides":
                proof.axiom("young", h, g, 1 / s)
            elif fault == "assumes":
                proof.axiom("heterogeneity", Vector.deviation("w"))
            else:
                claim = proof.relax(proof.use_bound(sq(h), bound, "so"), Scalar("1"), sp.Integer(2))
                return proof.isolate(claim, sq(h))
        return bound

    report = checked(SSP, derive=derive)
    assert report.ok
    assert report.not_derived == ("s = 0",)


@pytest.mark.slow
def test_a_window_of_minus_one_steps_is_refused_only_where_it_is_admitted(monkeypatch):
    monkeypatch.setattr(Proof, "is_at", lambda *_: False)
    assert "not a number of steps" in " ".join(checked(ONE_PEER).failures)
    assert checked(ONE_PEER, conditions=(*ONE_PEER.conditions, n >= 2)).ok


def test_only_a_single_worker_has_no_deviation():
    equation = sp.Eq(n, 2**m)
    assert second_moment.one_peer_radius(Proof(Domain([equation]).at(m, 0))) == 0
    for domain, vector in ((Domain(), Vector.deviation("x")), (Domain().at(n, 1), h)):
        with pytest.raises(ProofError, match="several workers"):
            rules.single_worker(Proof(domain), vector)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("inside", "outside", "is_vacuous"),
    [
        (s <= 0, s > 0, True),
        (delta > 1, delta <= 1, True),
        (gam * L > 1, gam * L <= 1, False),
        (T < 2, T >= 2, False),
    ],
)
def test_a_vacuous_case_fails(inside, outside, is_vacuous):
    report = checked(SGD, cases=(Case("in", (inside,)), Case("out", (outside,))))
    assert report.ok != is_vacuous
    assert any("vacuous" in failure for failure in report.failures) == is_vacuous
