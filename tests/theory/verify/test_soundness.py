"""The kernel rejects invalid proofs, even if the theorem states exactly what they return."""

import re
from dataclasses import replace

import pytest
import sympy as sp

from tests.source_files import sources
from theory.catalogue import THEOREMS
from theory.catalogue.shared import lemmas
from theory.catalogue.shared.lemmas import F_NEXT, NOISE, F, sq
from theory.proof.axioms import AXIOMS, SIDE_CONDITIONS
from theory.proof.derivation import ProofError
from theory.proof.facts import at_most
from theory.proof.forms import Inequality, Norm, Scalar, Vector
from theory.proof.rules import round_average, telescope, transfer_bound, unroll
from theory.statement import Assumption, Measure, Status
from theory.symbols import symbol
from theory.verify.check import check, run_derivation
from theory.verify.suite import TRIALS
from theory.verify.witness import generic_runs

n, T, H, t, k, gam, L, Delta, R2, sigma2 = map(symbol, "n T H t k gam L Delta R2 sigma2".split())
g, z, xi, X = Vector.mean("g"), Vector.mean("z"), NOISE.part("mean"), Scalar("X'")
BSP, ZERO, FAST = THEOREMS["bsp-nonconvex"], sp.Integer(0), Delta / T**5
TINY = sp.Rational(1, 10**20)


def problems(name, derive=None, **changes):
    """Check a theorem whose bound and assumptions are copied from its derivation."""
    theorem = THEOREMS[name]
    theorem = replace(
        theorem, derive=derive or theorem.derive, tuned=None, reductions=(), **changes
    )
    try:
        proof, bound = run_derivation(theorem, theorem.cases[0])
    except ProofError:
        pass
    else:
        theorem = replace(
            theorem,
            bound=bound,
            assumes=frozenset(proof.assumptions_used),
            perturbation=proof.perturbation,
        )
    return " ".join(check(theorem, mutants=False, search=None, lines=None).failures)


def descend(proof, step=-gam * (g + xi), start=Delta):
    return proof.isolate(telescope(proof, lemmas.descent(proof, g, step), F, F_NEXT, start), sq(g))


def one_step(proof, step=gam):
    claim = lemmas.drop_noise(proof, proof.define(X, z - step * (g + xi)))
    return lemmas.gradient_step(proof, lemmas.mean_noise(proof, claim), z, g)


def distance_problems(derive):
    return problems("bsp-convex", derive, measure=Measure.DIST)


def test_valid_proofs_are_accepted():
    assert problems(BSP.name, descend) == ""
    assert problems(BSP.name, descend, setting=None) == ""
    assert distance_problems(lambda p: unroll(p, one_step(p), sq(z), X, R2)) == ""


FORGED = at_most(sq(g), FAST)
CLAIMS = {
    "bounded": (lambda p: p.use_bound(sq(g), FAST, "for all t"), "not derived"),
    "built": (lambda p: FORGED, "not derived"),
    "recorded": (lambda p: p.record(FORGED, "clearly", Status.PROVED), "not derived"),
    "one step": (lambda p: p.mutate_claim("step", FORGED), "not derived"),
    "edited": (lambda p: replace(p.axiom("square", g), form=FORGED.form), "not derived"),
    "reversed": (lambda p: Inequality(-1 * p.axiom("square", g).form), "not derived"),
    "averaged": (lambda p: round_average(p, sq(g), FAST)[0], "not derived"),
    "restated": (lambda p: p.restate(p.axiom("square", g), FORGED.form), "differs"),
    "known": (lambda p: p.known_value(sq(g), Delta / T), "side condition"),
    "transferred": (
        lambda p: transfer_bound(
            p, sq(xi), p.isolate(lemmas.mean_noise(p, p.define(X, xi)), X), sq(g)
        ),
        "side condition",
    ),
    "Young, negative": (lambda p: p.axiom("young", g, 0 * g, -1), "s > 0"),
    "Young, zero": (lambda p: p.axiom("young", g, g, ZERO), "s > 0"),
    "Young, either sign": (lambda p: p.axiom("young", g, g, 1 - gam * L), "s > 0"),
    "Young, logarithm": (lambda p: p.axiom("young", g, g, sp.log(gam)), "s > 0"),
    "imaginary": (lambda p: p.axiom("square", sp.I * g), "real"),
    "root of a negative": (lambda p: p.axiom("square", sp.sqrt(gam * L - 2) * g), "real"),
    "gradient as noise": (lambda p: p.axiom("martingale_orthogonal", -g, g), "side condition"),
    "gradient as spread": (lambda p: p.axiom("heterogeneity", g), "side condition"),
    "scaled": (lambda p: p.axiom("second_moment", T * g), "side condition"),
    "no distance": (lambda p: p.axiom("smooth", g, 0 * z), "side condition"),
    "below rounding": (lambda p: p.axiom("smooth", TINY * g, 0 * z), "to be tested"),
    "tiny power": (lambda p: p.axiom("smooth", gam**30 * g, 0 * z), "to be tested"),
    "mixed away": (lambda p: p.axiom("mixing", 0 * g, g), "side condition"),
    "defined twice": (
        lambda p: p.substitute(p.define(X, 0 * g), p.define(X, g), X),
        "side condition",
    ),
    "root of a gap": (lambda p: p.sqrt(p.axiom("smooth_gap_on_average", F, g)), "not a square"),
    "no such axiom": (lambda p: p.axiom("obvious"), "no axiom"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CLAIMS)
def test_false_claim_is_rejected(name):
    claim, why = CLAIMS[name]
    assert why in problems(BSP.name, lambda p: p.isolate(claim(p), sq(g)))


def narrowed(proof):
    proof.domain = proof.domain.restrict(gam * L <= 1)
    return descend(proof)


def relettered(proof):
    proof.substitutions[sigma2] = ZERO
    return proof.expand(descend(proof))


def noise_cancelled(proof):
    claim = lemmas.drop_noise(proof, proof.axiom("descent", F, F_NEXT, g, -gam * (g + xi)))
    claim = proof.substitute(claim, proof.axiom("martingale_orthogonal", xi, xi), sq(xi))
    return proof.isolate(telescope(proof, claim, F, F_NEXT, Delta), sq(g))


def noise_left_out(proof):
    claim = proof.axiom("descent", F, F_NEXT, g, -gam * g)
    return proof.isolate(telescope(proof, claim, F, F_NEXT, Delta), sq(g))


def perturbation_stated(proof):
    proof.perturbation = gam
    return descend(proof)


PROOFS = {
    "no proof": (lambda p: FAST, "no step derives"),
    "divided afterwards": (lambda p: descend(p) / T, "no step derives"),
    "other quantity": (lambda p: p.isolate(lemmas.mean_noise(p, p.define(X, xi)), X), "no step"),
    "noise divided by n": (lambda p: descend(p, -gam * (g + 1 / n * xi)), "(descent)"),
    "noise divided by H": (lambda p: descend(p, -gam * (g + 1 / H * xi)), "(descent)"),
    "noise left out": (noise_left_out, "(descent)"),
    "half the step": (lambda p: descend(p, -gam / 2 * (g + xi)), "(descent)"),
    "right for one n": (lambda p: descend(p, -gam * (g + 5 / n * xi)), "(descent)"),
    "start 0": (lambda p: descend(p, start=ZERO), "starts from"),
    "smaller start": (lambda p: descend(p, start=Delta / T), "starts from"),
    "hidden condition": (narrowed, "not derived"),
    "letters": (relettered, "no step derives"),
    "abbreviation": (lambda p: p.abbreviate(sigma2, ZERO), "already has a meaning"),
    "noise known in advance": (noise_cancelled, "fixed before"),
    "perturbation": (perturbation_stated, "for the perturbation"),
    "empty sum": (
        lambda p: p.isolate(p.axiom("minkowski", g, 0 * g), Norm(*g.terms)) ** 2,
        "side condition",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PROOFS)
def test_invalid_proof_is_rejected(name):
    derive, why = PROOFS[name]
    assert why in problems(BSP.name, derive)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("derive", "why"),
    [
        (lambda p: unroll(p, one_step(p, gam / n), sq(z), X, R2), "one step of the recursion"),
        (lambda p: unroll(p, one_step(p), sq(z), X, R2, steps=n * T), "must start from 0"),
        (lambda p: unroll(p, one_step(p), sq(z), X, ZERO, forever=True), "earlier value"),
        (lambda p: unroll(p, one_step(p), sq(z), X, ZERO, steps=H), "starts each round"),
        (lambda p: unroll(p, one_step(p, gam / (t + 1)), sq(z), X, R2), "depends on the step"),
    ],
)
def test_invalid_recursion_is_rejected(derive, why):
    assert why in distance_problems(derive)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "proof"),
    [
        ("local-sgd-nonconvex", "bsp-nonconvex"),
        ("qsgd-nonconvex", "bsp-nonconvex"),
        ("qsgd-nonconvex-shared", "qsgd-nonconvex"),
        ("dpsgd-nonconvex-cta", "dpsgd-nonconvex-atc"),
        ("qsparse-local-sgd", "pr-sgd"),
        ("fedpaq-nonconvex", "pr-sgd"),
        ("pr-sgd", "post-local-sgd"),
        ("cooperative-sgd", "local-sgd-convex-iid"),
        ("asgd-quant", "asgd-nonconvex"),
        ("sign-majority", "sign-sgd"),
        ("ssp-shards", "pr-sgd"),
        ("easgd", "pr-sgd"),
        ("choco-convex", "composition-convex"),
        ("local-gossip-nonconvex", "local-ef-nonconvex"),
        ("local-ef-nonconvex", "local-gossip-nonconvex"),
        ("choco-nonconvex", "local-gossip-nonconvex"),
        ("pipelined-sgd-nonconvex", "bsp-nonconvex"),
    ],
)
def test_proof_for_another_algorithm_is_rejected(name, proof):
    other = THEOREMS[proof]
    found = problems(name, other.derive, conditions=other.conditions)
    assert "side condition" in found or "is not declared for" in found


@pytest.mark.slow
def test_under_ssp_the_noise_is_orthogonal_only_to_old_iterates():
    """A slow worker may compute its gradient of round t - 1 after reading one of round t."""

    def orthogonal_to(vector):
        def derive(proof):
            proof.axiom("martingale_orthogonal", vector, xi)
            return THEOREMS["ssp-shards"].derive(proof)

        return problems("ssp-shards", derive)

    assert orthogonal_to(Vector.mean("h_old")) == ""
    for name in ("h", "h_mid", "zv", "gy"):
        assert "fixed before" in orthogonal_to(Vector.mean(name))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["asgd-sc", "asgd-feedback"])
def test_a_server_with_one_objective_must_assume_it(name):
    theorem = replace(
        THEOREMS[name], assumes=THEOREMS[name].assumes - {Assumption.IDENTICAL_OBJECTIVES}
    )
    assert "IDENTICAL_OBJECTIVES" in " ".join(
        check(theorem, mutants=False, search=None, lines=None).failures
    )


def test_statement_must_match_the_proof():
    assert "no step derives" in problems("bsp-convex", measure=Measure.LAST_GAP)
    assert "no step derives" in problems("pr-sgd", measure=Measure.GRADSQ_X)
    assert "complete rounds" in problems("pr-sgd", conditions=(gam * L <= 1,))
    assert "not the one" in problems(BSP.name, statement=THEOREMS["pr-sgd"].statement)
    assert "Theorem.setting" in problems(BSP.name, statement="Anything.", setting=None)


@pytest.mark.parametrize(
    ("name", "axiom"), [("delay-stability", "stable_roots"), ("d2-stability", "d2_stable_modes")]
)
def test_stability_needs_its_condition(name, axiom):
    growth = Scalar("growth")
    assert "side condition" in problems(
        name, lambda p: p.isolate(p.axiom(axiom, growth), growth), conditions=()
    )


def test_false_tuned_value_is_rejected():
    step, value = BSP.tuned.step, BSP.tuned.value / 10
    tuned = replace(BSP.tuned, value=value, compute=lambda theorem: (step, value))
    (problem,) = check(replace(BSP, tuned=tuned), mutants=False, search=None).failures
    assert "exceeds the value" in problem


def test_new_axiom_needs_a_side_condition(monkeypatch):
    monkeypatch.setitem(AXIOMS, "wish", replace(AXIOMS["square"], terms=lambda: {"": FORGED.form}))
    assert "needs a side condition" in problems(
        BSP.name, lambda p: p.isolate(p.axiom("wish"), sq(g))
    )
    assert AXIOMS.keys() - SIDE_CONDITIONS.keys() == {"wish"}


def test_only_the_kernel_touches_its_private_state():
    touching = {
        path.stem
        for path, text in sources().items()
        if re.search(r"(?<!self)\._(facts|abbreviate)\b", text)
    }
    writers = {"derivation", "rules", "lyapunov", "gains", "roots"}
    readers = {"basis", "boundary", "check", "declarations", "divisions", "legend", "soundness"}
    readers.add("stages")
    assert touching == writers | readers


@pytest.mark.slow
def test_trials_run_the_recursion_of_their_proof():
    for trial in (one for one in TRIALS if one.control is None):
        proved = generic_runs(THEOREMS[trial.theorem].setting, False)[0].trial
        if trial.theorem not in ("composition-G", "bsp-nonconvex"):  # these also run on a server
            assert type(trial.algorithm) is type(proved.algorithm), trial
        for field in ("gossip", "optimizer", "initialization", "masks"):
            assert getattr(trial, field) == getattr(proved, field), (trial, field)
        for field in (
            "H",
            "momentum",
            "warmup",
            "delay",
            "step_offset",
            "topology",
            "compressor",
        ):
            default = getattr(type(trial), field)  # a mechanism that is off is a special case
            assert getattr(proved, field) != default or getattr(trial, field) == default, trial
