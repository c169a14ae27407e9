"""Divisions by 0 within a theorem's domain, and derivations at single points."""

import re
from dataclasses import replace

import pytest
import sympy as sp

from theory.catalogue import THEOREMS, second_moment
from theory.catalogue.shared.lemmas import residual_step, sq
from theory.common.positivity import Domain
from theory.proof import rules
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import Scalar, Vector
from theory.proof.lyapunov import define_lyapunov
from theory.statement import positive
from theory.symbols import G2, H, L, T, delta, gam, k, m, mu, n, s, t
from theory.theorem import Case
from theory.verify.boundary import derive_at_points, point_text
from theory.verify.check import check, run_derivation
from theory.verify.divisions import division_failures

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


def divisors(proof):
    """Return the factors that are reported as possibly 0."""
    return {re.search("divides by (.*?), which", x)[1] for x in division_failures(proof)}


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
        *((f"async-{kind}", []) for kind in ("nonconvex", "convex", "sc-gap")),
        ("ssp-shards", ["s = 0"]),
        ("ssp-shards-convex", ["s = 0"]),
        ("one-peer-exp", ["m = 0 and n = 1"]),
        ("one-peer-sc", ["m = 0 and n = 1"]),
    ],
)
def test_the_points_that_readers_try_first_are_derived(name, points):
    proofs = derivations(THEOREMS[name])
    assert [point_text(proof) for proof in proofs[1:]] == points
    assert not any(map(divisors, proofs))


@pytest.mark.parametrize("name", ["async-nonconvex", "async-convex", "async-sc-gap"])
def test_the_asynchronous_theorems_admit_one_worker_without_staleness(name):
    values = dict.fromkeys(("Rw", "Cw", "Mw", "Dw", "zmax2", "zsmax2"), 0)
    values |= dict.fromkeys(("Pw", "pi1", "pi2", "pimax", "L", "mu", "Delta", "R2", "sigma2"), 1)
    assert THEOREMS[name].at(**values, gam=0.1, T=100) > 0


@pytest.mark.parametrize(
    ("weight", "conditions", "points"),
    [
        (1 - delta, (), ("1 - delta",)),
        (1 - delta, (delta < 1,), ()),
        (sp.sqrt(G2) * (H - 1), (), ("G2", "H - 1")),
        (sp.sqrt(G2) * (H - 1), (*positive(G2), H > 1), ()),
        (1 - sp.sqrt(1 - delta), (), ()),
        (k, (), ("k",)),
        (t + 1, (), ()),
        (sp.log(T + 1), (), ()),
        (sp.log(G2 + 1), (), ("log(G2 + 1)",)),
    ],
)
def test_a_divisor_is_named_if_it_can_be_zero(weight, conditions, points):
    proof = Proof(Domain(conditions))
    proof.axiom("young", h, g, weight)
    assert divisors(proof) == set(points)


@pytest.mark.parametrize(("symbol", "value"), [(t, 0), (k, 0), (H, k + 1)])
def test_a_step_is_no_point_with_a_derivation_of_its_own(symbol, value):
    with pytest.raises(ProofError, match="step"):
        Proof(Domain()).is_at(symbol, value)


def test_the_lemma_on_residuals_keeps_the_labels_that_lists_of_mutants_refer_to():
    proof = Proof(Domain())
    residual_step(proof, h, Vector.stack("e"), Scalar("E"), Scalar("E'"))
    assert (proof.new_label("young"), proof.new_label("square")) == ("young#2", "square#1")


def test_a_condition_that_numpy_cannot_evaluate_leaves_the_lines_untested():
    report = checked(SGD, conditions=(*SGD.conditions, sp.Contains(n, sp.FiniteSet(2, 8))))
    assert report.ok
    assert report.lines.untested


def test_a_divisor_is_named_behind_a_name_and_after_it_cancels():
    proof = Proof(Domain())
    gradients = proof.axiom("second_moment", g)
    named = proof.use_bound(sq(g), proof.isolate(gradients, sq(g)), "so").form[Scalar("1")]
    product = define_lyapunov(proof, Scalar("S"), {sq(h): named})
    proof.isolate(
        proof.substitute(proof.known_value(Scalar("S"), named), product, Scalar("S")), sq(h)
    )
    assert divisors(proof) == {"G2"}


@pytest.mark.parametrize("conditions", [(n >= 9, n <= 9), (T >= 1000, T <= 1000)])
def test_two_conditions_that_leave_one_value_do_not_prove_every_sign(conditions):
    domain = Domain(conditions)
    assert all(domain.nonnegative(c.gts - c.lts) for c in conditions)
    assert not domain.nonnegative(sp.S.NegativeOne)
    assert not domain.nonnegative(-gam)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("divisor", "point"), [(n - 1, (n, 1)), (1 - gam * L, (gam * L, 1)), (G2, (G2, 0))]
)
def test_a_division_is_refused_until_its_point_is_derived_or_excluded(divisor, point):
    def derive(proof):
        return (SGD.derive if proof.is_at(*point) else with_young(divisor))(proof)

    def at_another_point(proof):
        return (SGD.derive if proof.is_at(point[0], 2) else with_young(divisor))(proof)

    theorem = replace(SGD, conditions=(gam * L <= 1,), derive=with_young(divisor))
    assert "may be 0" in checked(theorem).verdict
    assert "may be 0" in checked(theorem, derive=at_another_point).verdict
    assert checked(theorem, derive=derive).ok
    assert checked(theorem, conditions=(gam * L <= 1, *positive(divisor))).ok


@pytest.mark.parametrize(
    ("condition", "forces"),
    [(gam * L <= 1, True), (gam * L < 2, False), (gam * L >= 1, False), (gam * L * s <= s, False)],
)
def test_the_step_size_one_over_mu_may_leave_only_mu_equal_to_l(condition, forces):
    proof = Proof(Domain([condition]).at(gam, 1 / mu))
    assert proof.is_at(gam * mu, 1)
    assert proof.domain.is_zero(1 - gam * L) == forces


def test_a_condition_on_a_constant_of_ones_own_combines_with_others():
    c = sp.Symbol("c", positive=True)
    descent = (2 - c) * (1 - gam * L) + gam * L
    assert Domain([gam * L <= 1, c < 2]).nonnegative(descent, strict=True)
    assert not Domain([gam * L <= 1, c < 3]).nonnegative(descent)
    assert not Domain([c <= 2]).nonnegative(2 - c, strict=True)
    assert not Domain([c <= 2, c >= 2]).nonnegative(-c)

    may_be_zero = sp.Symbol("c", nonnegative=True)
    assert not Domain([may_be_zero < 2]).nonnegative(may_be_zero, strict=True)


def test_a_point_that_cannot_be_solved_for_is_refused():
    with pytest.raises(ProofError, match="linear"):
        Proof(Domain()).is_at(gam**2 + gam, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("parameter", "value", "holds"), [(H, 1, True), (H, 2, False), (n, 1, True), (n, 2, False)]
)
def test_side_conditions_are_tested_at_the_point(parameter, value, holds):
    theorem = replace(THEOREMS["local-sgd-nonconvex"], tuned=None, reductions=())

    def derive(proof):
        if proof.is_at(parameter, value):  # the models do not differ
            proof.known_value(sq(Vector.deviation("x")), sp.S.Zero)
        return theorem.derive(proof)

    report = check(replace(theorem, derive=derive), mutants=False, search=None, lines=None)
    assert report.ok == holds
    assert holds or "side condition fails" in report.verdict


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["divides", "other bound", "assumes", "unknown axiom", "none"])
def test_a_faulty_derivation_at_a_point_is_refused(fault):
    def derive(proof):
        bound = SSP.derive(proof)
        if proof.is_at(s, 0):
            if fault == "divides":
                proof.axiom("young", h, g, 1 / s)
            elif fault == "assumes":
                proof.axiom("heterogeneity", Vector.deviation("w"))
            elif fault == "unknown axiom":
                proof.axiom("misspelled")
            elif fault == "none":
                return None
            else:
                claim = proof.relax(proof.use_bound(sq(h), bound, "so"), Scalar("1"), sp.Integer(2))
                return proof.isolate(claim, sq(h))
        return bound

    report = checked(SSP, derive=derive)
    assert not report.ok
    assert "at s = 0" in report.verdict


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
