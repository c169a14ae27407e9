"""What the kernel must refuse, each beside a true derivation of the same shape that it accepts."""

from dataclasses import replace

import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.catalogue.shared import lemmas
from theory.catalogue.shared.lemmas import NOISE, F, sq
from theory.common.positivity import Domain
from theory.proof import rules
from theory.proof.derivation import Proof, ProofError
from theory.proof.facts import at_most
from theory.proof.forms import ONE, Form, Norm, Scalar, Vector
from theory.proof.lyapunov import certificate, define_lyapunov
from theory.proof.setting import SymbolDef
from theory.statement import positive
from theory.symbols import H, L, R, T, gam, k, n, sigma2, t, tau, workers
from theory.verify.check import check
from theory.verify.divisions import division_failures

ZERO = sp.S.Zero
UNIT = sp.S.One
P, Q, U, W = map(Scalar, "PQUW")
h = Vector.mean("h")


def failures(name, **changes):
    theorem = replace(THEOREMS[name], tuned=None, reductions=(), **changes)
    return " ".join(check(theorem, mutants=False, search=None).failures)


def add(proof, *parts):
    goal = Form.total(factor * claim.form for factor, claim in parts)
    return certificate(proof, goal, {str(i): part for i, part in enumerate(parts)})


def bound_in_round(proof):
    """Derive P <= k, at step k of a round."""
    step = define_lyapunov(proof, Q, {P: UNIT, ONE: UNIT})
    return rules.unroll(proof, step, P, Q, ZERO, steps=k)


def test_a_name_hides_no_step():
    proof = Proof(Domain())
    term = proof.use_bound(U, proof.isolate(proof.known_value(U, t), U), "so").form[ONE]
    step = define_lyapunov(proof, Q, {P: UNIT, ONE: term})
    assert sp.expand(rules.unroll_weighted(proof, step, P, Q, ZERO, UNIT) - T * (T - 1) / 2) == 0


def test_a_bound_in_k_keeps_its_sign():
    proof = Proof(Domain([gam * L < 1]))
    bound = rules.geometric_series(gam * L, k)  # the domain cannot prove its sign
    claim = proof.use_bound(sq(h), proof.isolate(proof.known_value(sq(h), bound), sq(h)), "so")
    assert proof.sqrt(proof.relax(claim, ONE, sp.Integer(4))).form[Norm(sq(h).left)] == -1
    assert not any(division_failures(proof))

    product = proof.known_value(lemmas.cross_term(h, NOISE), bound)
    with pytest.raises(ProofError, match="not proved to be larger"):
        proof.relax(product, ONE, sp.Integer(4))


@pytest.mark.parametrize(
    ("coefficient", "factor", "is_larger"),
    [
        (gam, 4, True),
        (gam, sp.S.Half, False),
        (-gam, sp.S.Half, True),
        (-gam, 4, False),
        (1 - gam * L, 4, False),
    ],
)
def test_a_coefficient_is_relaxed_only_upwards(coefficient, factor, is_larger):
    proof = Proof(Domain())
    claim = proof.known_value(lemmas.cross_term(h, NOISE), coefficient)
    if is_larger:
        assert proof.relax(claim, ONE, factor).form[ONE] == factor * coefficient
    else:
        with pytest.raises(ProofError, match="not proved to be larger"):
            proof.relax(claim, ONE, factor)


@pytest.mark.parametrize(
    ("divisor", "can_vanish"),
    [(t, True), (k, True), (H - 1 - k, True), (k + 1, False), (H - k, False), (T - t, False)],
)
def test_a_multiplier_divides_by_zero_at_no_step(divisor, can_vanish):
    proof = Proof(Domain())
    product = proof.substitute(proof.known_value(P, ZERO), proof.define(P, divisor * h), P)
    proof.substitute(proof.define(Q, h), product, sq(h))
    assert any(division_failures(proof)) == can_vanish


OWN = sp.Symbol("own", positive=True)


@pytest.mark.parametrize(
    ("conditions", "divisor", "can_vanish"),
    [
        ([tau <= n], tau, True),
        ([tau <= n, tau >= 1], tau, False),
        ([tau <= n, *positive(tau)], tau, False),
        ([sigma2 <= OWN], sigma2, True),
        ([sigma2 <= OWN], OWN, False),
        ([sigma2 >= OWN], OWN, False),
    ],
)
def test_a_comparison_of_two_constants_leaves_which_can_be_zero(conditions, divisor, can_vanish):
    proof = Proof(Domain(conditions))
    proof.substitute(proof.define(Q, h), proof.define(P, divisor * h), sq(h))
    assert any(division_failures(proof)) == can_vanish


def test_the_last_step_replaces_t_in_a_divisor():
    proof = Proof(Domain([T >= 2]))
    quotient = proof.substitute(proof.define(Q, h), proof.define(P, t * h), sq(h))
    assert rules.at_last_step(proof, quotient).form[P] == 1 / (T - 1) ** 2


def root_less_itself(value):
    return sp.sqrt(sp.expand(value**2, power_exp=False)) - value


ROOT = sp.sqrt(sp.expand((1 - gam * L) ** 2))


@pytest.mark.parametrize(
    ("difference", "conditions", "is_zero"),
    [
        (ROOT - (1 - gam * L), (gam * L <= 1,), True),
        (ROOT - (1 - gam * L), (gam * L >= 1,), False),
        (ROOT - (1 - gam * L), (), False),
        (ROOT - (1 - gam * L), (gam * L <= sp.Rational(11, 10),), False),
        (ROOT - (1 - gam * L), (sp.Eq(gam * L, 2),), False),
        (ROOT - (1 - gam * L), (gam * L <= 1 + sp.Rational(1, 10**9),), False),
        (root_less_itself(10**9 - T), (), False),
        (root_less_itself(T - sp.log(T)), (), False),  # true, but not proved
        (root_less_itself(T - sp.log(T)), (T >= sp.log(T),), True),
        (root_less_itself(1 - (1 - gam * L) ** T), (gam * L <= 1,), True),
        (root_less_itself(1 - (1 - gam * L) ** T), (), False),
        (root_less_itself(5000 - T), (), False),
        (ROOT - (1 - gam * L), (sp.Eq(gam, 2 / L),), False),
        (root_less_itself(sp.binomial(n, 2) - 3), (), False),
        ((1 + ROOT) ** 2 - 1 - 2 * ROOT - (1 - gam * L) ** 2, (gam * L <= 1,), True),
    ],
)
def test_a_root_has_the_sign_that_the_domain_gives_it(difference, conditions, is_zero):
    assert Domain(conditions).is_zero(difference) == is_zero


@pytest.mark.slow
def test_a_bound_is_compared_with_the_sign_of_its_root():
    sgd = THEOREMS["bsp-nonconvex"]

    # sqrt((1 - gam L)^2) exceeds 1 - gam L where gam L > 1, which the theorem admits.
    wrong = sgd.bound + (1 - gam * L) - ROOT
    assert "under a root" in failures(sgd.name, bound=wrong)

    def derive(proof):
        return sgd.derive(proof) + (1 - gam * L) - ROOT

    assert "no step derives" in failures(sgd.name, bound=wrong, derive=derive)


@pytest.mark.slow
@pytest.mark.parametrize("factor", [UNIT, 1 / sp.sqrt(n)])
def test_the_total_of_pythagoras_is_tested_if_it_is_a_square(factor):
    def derive(proof):
        copy = Vector.mean("copy")
        proof.define_vector(copy, NOISE.part("mean"))
        proof.axiom("pythagoras", factor * copy, sq(NOISE.part("mean")))
        return THEOREMS["bsp-nonconvex"].derive(proof)

    assert bool(failures("bsp-nonconvex", derive=derive)) == (factor != 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("factor", "in_warmup", "holds"), [(0.5, 1, False), (0.5, 0, True), (2, 1, True)]
)
def test_a_round_of_the_warm_up_contracts_only_once(factor, in_warmup, holds):
    theorem = THEOREMS["post-local-sgd"]

    def power(run, k):
        return run.scalar(factor**k * (in_warmup + (run.t >= run.trial.warmup)))

    values = {
        "P": lambda run: power(run, run.k),
        "Q": lambda run: power(run, run.k + 1),
        "U": lambda run: power(run, 0),
        "W": lambda run: run.round_end(power(run, run.k + 1)),
    }
    setting = theorem.setting.extended(notation={x: SymbolDef(x, f) for x, f in values.items()})

    def derive(proof):
        step = define_lyapunov(proof, Q, {P: sp.Rational(factor)})
        rules.contract_over_round(proof, step, P, Q, W, U)
        return theorem.derive(proof)

    assert (not failures(theorem.name, derive=derive, setting=setting)) == holds


@pytest.mark.slow
def test_a_condition_on_a_servers_workers_says_nothing_about_its_gradients_per_step():
    theorem = THEOREMS["asgd-convex"]

    def derive(proof):
        claim = proof.use_bound(F, theorem.derive(proof), "so")
        one = proof.absorb(define_lyapunov(proof, P, {ONE: UNIT}), P)
        return proof.isolate(add(proof, (UNIT, claim), (UNIT / 1000 - 1 / n, one)), F).subs(n, 1)

    conditions = (*theorem.conditions, n >= 1000)
    bound = theorem.bound - sp.Rational(999, 1000)
    assert "n is 1" in failures(theorem.name, derive=derive, bound=bound, conditions=conditions)


@pytest.mark.slow
def test_a_condition_on_a_servers_workers_may_limit_the_step():
    theorem = THEOREMS["asgd-convex"]

    def derive(proof):
        proof.require_nonnegative(1 - 1000 * gam * L)
        return theorem.derive(proof)

    conditions = (gam * L * workers <= 1, workers >= 1000)
    assert not failures(theorem.name, derive=derive, conditions=(*conditions, *theorem.conditions))


@pytest.mark.slow
def test_a_servers_workers_do_not_divide_the_variance_of_its_one_gradient():
    theorem = THEOREMS["asgd-convex"]

    def derive(proof):
        claim = proof.use_bound(F, theorem.derive(proof), "so")
        variance = proof.absorb(lemmas.mean_noise(proof, proof.define(P, NOISE.part("mean"))), P)
        return proof.isolate(add(proof, (UNIT, claim), (UNIT, variance)), F)

    assert "no step derives" in failures(
        theorem.name, derive=derive, bound=theorem.bound + sigma2 / n
    )


def test_a_rule_that_refuses_leaves_nothing():
    proof = Proof(Domain())
    bound = bound_in_round(proof)
    before = proof._facts.snapshot()

    refused = [
        lambda: rules.round_average(proof, W, t),
        lambda: rules.round_average(proof, lemmas.cross_term(h, NOISE), bound),
        lambda: proof.use_bound(lemmas.cross_term(h, NOISE), UNIT, "underived"),
        lambda: rules.unroll(proof, at_most(Q, UNIT), P, Q, ZERO, steps=n - 2),
    ]
    for rule in refused:
        with pytest.raises(ProofError):
            rule()
        assert vars(proof._facts) == before


@pytest.mark.slow
def test_a_gain_whose_weights_may_grow_too_fast_leaves_no_line():
    theorem = THEOREMS["choco-sc-similar"]
    proof = Proof(Domain(c for c in theorem.conditions if not c.has(R)))
    with pytest.raises(ProofError, match="grow too fast"):
        theorem.derive(proof)
    assert not any(step.rule.startswith("coupled gain") for step in proof.steps)
