"""The proof engine derives the catalogue's bounds from valid axioms."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.catalogue.shared import lemmas
from theory.catalogue.shared.lemmas import NOISE, sq
from theory.common.algebra import are_equal
from theory.common.positivity import Domain
from theory.proof.axioms import AXIOMS
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import ONE, Form, Inequality, Inner, Scalar, Vector, inner, norm2
from theory.proof.rules import geometric_series, round_average, telescope, unroll, unroll_weighted
from theory.statement import Assumption, Status
from theory.symbols import LOCALS, MEANING, RANGE, symbol
from theory.verify.basis import PREMISES
from theory.verify.check import check
from theory.verify.samplers import SAMPLERS

n, T, H, k, t, gam, L, mu = (symbol(x) for x in ("n", "T", "H", "k", "t", "gam", "L", "mu"))
lam, delta, sigma2, Delta = (symbol(x) for x in ("lam", "delta", "sigma2", "Delta"))

NAMES = {
    "bsp-nonconvex",
    "bsp-sc-const",
    "bsp-sc-decreasing",
    "bsp-convex",
    "bsp-sc-sampling",
    "gd-convex",
    "local-sgd-convex-iid",
    "local-sgd-sc-iid",
    "local-sgd-nonconvex",
    "local-sgd-nonconvex-iid",
    "gossip-consensus",
    "dpsgd-nonconvex-atc",
    "dpsgd-nonconvex-cta",
    "ef-sgd-nonconvex",
    "ef-sgd-convex",
    "ef-sgd-sc",
    "ef21",
    "diana",
    "qsgd-nonconvex",
    "qsgd-nonconvex-shared",
    "fedpaq-nonconvex",
    "qsparse-local-sgd",
    "asgd-any-delay",
    "async-weighted",
    "async-nonconvex",
    "async-convex",
    "async-sc-gap",
    "asgd-convex",
    "ssp-convex",
    "asgd-sc-gap",
    "ssp-sc-gap",
    "pipelined-sgd-sc-gap",
    "local-gossip-drift",
    "local-gossip-gap",
    "local-gossip-sc-gap",
    "qsgd-sc-gap",
    "local-ef-sc-gap",
    "fedpaq-similar",
    "fedpaq-convex",
    "fedpaq-sc-gap",
    "double-squeeze",
    "asgd-nonconvex",
    "asgd-quant",
    "asgd-feedback",
    "ssp-nonconvex",
    "pr-sgd",
    "post-local-sgd",
    "local-momentum-G",
    "composition-G",
    "one-peer-exp",
    "cooperative-sgd",
    "momentum-nonconvex",
    "delay-stability",
    "adpsgd-sync",
    "ssp-regret",
    "ssp-regret-published",
    "d2",
    "d2-stability",
    "gradient-tracking",
    "local-gd-bias",
    "gossip-gd-bias",
    "push-sum",
    "sign-sgd",
    "sign-majority",
    "clipped-gd",
    "choco",
    "choco-sgd",
    "dcd-psgd",
    "local-sgd-sc",
    "dpsgd-sc-atc",
    "composition-sc",
    "one-peer-sc",
    "asgd-sc",
    "qsgd-sc",
    "qsgd-sc-shared",
    "ssp-shards",
    "ssp-shards-convex",
    "easgd",
    "composition-convex",
    "choco-convex",
    "asgd-feedback-convex",
    "pipelined-sgd-nonconvex",
    "local-gossip-nonconvex",
    "local-ef-nonconvex",
    "choco-nonconvex",
    "local-sgd-convex",
    "dpsgd-convex-atc",
    "local-gossip-convex",
    "local-ef-convex",
    "choco-convex-similar",
    "qsgd-convex",
    "pipelined-sgd-convex",
    "bsp-sc-gap",
    "local-sgd-sc-gap",
    "dpsgd-sc-gap",
    "composition-sc-gap",
    "choco-sc-gap",
    "choco-sc-similar",
    "ef-sgd-sc-gap",
}

# A point in the domain of every theorem, but for the step size of CHOCO on similar data.
POINT = {
    "n": 8,
    "T": 96,
    "H": 4,
    "gam": 0.01,
    "L": 1.0,
    "mu": 0.25,
    "Lmax": 2.0,
    "ss": 0.7,
    "Delta": 2.0,
    "R2": 3.0,
    "sigma2": 1.5,
    "zeta2": 0.5,
    "lam": 0.6,
    "delta": 0.5,
    "a": 20.0,
    "C0": 1.0,
    "omega": 1.5,
    "Ltil": 1.2,
    "G0": 0.7,
    "Pw": 4,
    "s": 1.0,
    "taumax": 9.0,
    "tauC": 3.0,
    "tauavg": 2.5,
    "tau": 2.0,
    "G2": 3.0,
    "Gmax2": 4.0,
    "pi1": 0.8,
    "pi2": 0.9,
    "pimax": 1.5,
    "Rw": 2.0,
    "Dw": 1.25,
    "Cw": 3.0,
    "Mw": 1.5,
    "zmax2": 0.7,
    "zsmax2": 0.6,
    "deltaS": 0.4,
    "mom": 0.5,
    "Tp": 32,
    "nu": 0.5,
    "Fd": 1.5,
    "m": 3,
    "zs": 0.4,
    "neg": 0,
    "skew": 1.5,
    "L1": 5.0,
    "s1": 2.0,
    "bW": 0.6,
    "gc": 0.05,
    "B0": 0.8,
}
SMALL_STEP = POINT | {"gam": 0.0005}  # in the domain of all


def proof_under(*conditions: sp.Rel) -> Proof:
    return Proof(Domain(conditions))


# --- the catalogue --------------------------------------------------------------------------------


def test_the_catalogue_is_complete():
    assert set(THEOREMS) == NAMES


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(NAMES))
def test_theorem_uses_only_declared_symbols(name):
    theorem = THEOREMS[name]
    symbols = theorem.expand(theorem.bound).free_symbols - {k}
    assert symbols <= set(LOCALS.values())
    again = sp.sympify(str(theorem.bound), locals=LOCALS)
    assert are_equal(theorem.expand(again), theorem.expand(theorem.bound))


def test_easgd_is_at_least_as_good_as_gossip_on_the_workers_and_the_centre():
    """Scaling the f_i by c makes f the mean over n + 1 nodes, of which the centre has f = 0."""
    c, G2, gossip = (n + 1) / n, symbol("G2"), THEOREMS["composition-G"]
    nodes = {n: n + 1, gam: gam / c, L: c * L, sigma2: c**2 * sigma2, G2: c * G2}
    nodes |= {lam: 1 - symbol("gc") / n, delta: 1, symbol("mom"): 0, symbol("tau"): 0}
    excess = gossip.expand(gossip.bound).subs(nodes, simultaneous=True) - THEOREMS["easgd"].bound
    assert Domain().nonnegative(excess)
    assert not Domain().nonnegative(-excess)


def test_ranges_refer_to_declared_symbols():
    assert set(RANGE) <= set(MEANING)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        ({"bound": THEOREMS["bsp-convex"].bound * 2}, "derived bound differs"),
        ({"conditions": (gam * L <= 2,)}, "derived bound differs"),
        ({"conditions": (2 * gam * L <= 1,), "tuned": None}, None),  # narrower is safe
        ({"conditions": (2 * gam * L <= 1,)}, "tuning refused"),  # the tuned step is not inside
        ({"assumes": frozenset({Assumption.SMOOTH})}, "CONVEX"),
        ({"assumes": THEOREMS["bsp-convex"].assumes | {Assumption.MIXING}}, "MIXING"),
        ({"perturbation": sp.Integer(0)}, "derived bound differs"),
        ({"equivalent_mutants": {"no such mutant": "because"}}, None),
    ],
)
def test_a_wrong_statement_is_rejected(change, complaint):
    report = check(replace(THEOREMS["bsp-convex"], **change), mutants=False, search=None)
    assert report.ok == (complaint is None)
    assert complaint is None or complaint in " ".join(report.failures)


@pytest.mark.slow
def test_cases_must_cover_the_domain_and_resolve_the_symbols():
    theorem = THEOREMS["bsp-sc-const"]
    short, long = theorem.cases
    assert not check(replace(theorem, cases=(short,)), mutants=False, search=None).ok
    swapped = replace(long, where=short.where)
    assert not check(replace(theorem, cases=(short, swapped)), mutants=False, search=None).ok


# --- numbers --------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(NAMES))
def test_evaluation_agrees_with_sympy(name):
    theorem = THEOREMS[name]
    point = {symbol(x): sp.nsimplify(v) for x, v in SMALL_STEP.items()}
    exact = theorem.expand(theorem.bound).subs(point).doit()
    assert theorem.at(**SMALL_STEP) == pytest.approx(float(exact), rel=1e-12)
    assert theorem.perturbation_at(**SMALL_STEP) >= 0
    assert theorem.violated_conditions(**SMALL_STEP) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "values", "violated"),
    [
        ("bsp-nonconvex", {"gam": 2.0}, "L*gam < 2"),
        ("bsp-convex", {"gam": 1.01}, "L*gam <= 1"),
        ("bsp-sc-const", {"mu": 2.0}, "mu <= L"),
        ("bsp-sc-decreasing", {"a": 2.0}, "a >="),
        ("local-sgd-nonconvex", {"T": 98}, "Mod(T, H)"),
        ("gossip-consensus", {"lam": 1.0}, "lam < 1"),
        ("dpsgd-nonconvex-atc", {"gam": 0.9}, "lam*(L*gam + 1) < 1"),
        ("dpsgd-nonconvex-cta", {"gam": 0.5}, "L*gam + lam < 1"),
        ("gd-convex", {"gam": 1.01}, "L*gam <= 1"),
        ("bsp-sc-sampling", {"gam": 1.01, "n": 1}, "gam*(L*(1 - 1/n) + 2*Lmax/n) <= 1"),
        ("bsp-sc-sampling", {"Lmax": 0.5}, "Lmax >= L"),
        ("local-sgd-convex-iid", {"T": 98}, "Mod(T, H)"),
        ("ef-sgd-nonconvex", {"delta": 0.01}, "< 1"),
        ("ef-sgd-nonconvex", {"delta": 1.5}, "delta <= 1"),
        ("bsp-nonconvex", {"sigma2": -1.0}, "sigma2 >= 0"),
        ("ef-sgd-convex", {"gam": 0.2}, "<= 1"),
        ("ef-sgd-sc", {"mu": 1.0, "gam": 0.15}, "4*gam*mu <= delta"),
        ("ef21", {"gam": 0.3}, "<= 1"),
        ("diana", {"omega": 200.0}, "omega"),
        ("qsgd-nonconvex", {"omega": 2000.0}, "omega/n"),
        ("qsgd-nonconvex-shared", {"omega": 200.0}, "omega + 1"),
        ("asgd-nonconvex", {"taumax": 1e4}, "taumax"),
        ("asgd-nonconvex", {"tauavg": 4.0}, "tauavg <= tauC"),
        ("asgd-quant", {"omega": 200.0}, "omega + taumax"),
        ("asgd-feedback", {"gam": 1.5}, "<= 1"),
        ("ssp-nonconvex", {"s": 1e3}, "<= 1"),
        ("pr-sgd", {"T": 98}, "Mod(T, H)"),
        ("post-local-sgd", {"Tp": 97}, "Tp <= T"),
        ("post-local-sgd", {"Tp": 30}, "Mod(T - Tp, H)"),
        ("local-momentum-G", {"mom": 0.995}, "<= 1 - mom"),
        ("composition-G", {"mom": 1.0}, "mom < 1"),
        ("one-peer-exp", {"n": 6}, "Eq(n, 2**m)"),
        ("cooperative-sgd", {"lam": 1.0}, "lam < 1"),
        ("momentum-nonconvex", {"mom": 0.95}, "< 1"),
        ("delay-stability", {"tau": 200.0}, "L*gam < 2*sin("),
        ("adpsgd-sync", {"nu": 1.0}, "nu < 1"),
        ("ssp-regret", {"Pw": 0.5}, "Pw >= 1"),
        ("ssp-regret-published", {"Fd": -1.0}, "Fd >= 0"),
        ("d2", {"gam": 1.7}, "<= 2"),
        ("d2", {"neg": 0.1}, "Eq(neg, 0)"),
        ("d2-stability", {"neg": 0.34}, "3*neg <= 1"),
        ("gradient-tracking", {"gam": 0.02}, "4*L**2*gam"),
        ("local-gd-bias", {"T": 98}, "Mod(T, H)"),
        ("gossip-gd-bias", {"zs": -1.0}, "zs >= 0"),
        ("push-sum", {"skew": 0.9}, "skew >= 1"),
        ("sign-majority", {"s1": -1.0}, "s1 >= 0"),
        ("clipped-gd", {"gam": 2.0}, "L*gam < 2"),
        ("choco", {"gc": 0.5}, "< (1 - lam)*(1 - sqrt(1 - delta))"),
        ("choco", {"gc": 1.1, "delta": 1.0}, "gc <= 1"),
        ("choco-sgd", {"T": 98}, "Mod(T, H)"),
        ("dcd-psgd", {"omega": 2.0}, "bW**2*omega + lam**2 < 1"),
    ],
)
def test_a_violated_condition_is_named(name, values, violated):
    theorem = THEOREMS[name]
    assert any(violated in text for text in theorem.violated_conditions(**POINT | values))
    with pytest.raises(ValueError, match="is violated") as error:
        theorem.at(**POINT | values)
    assert violated in str(error.value)


@pytest.mark.slow
def test_boundary_values_satisfy_the_conditions():
    assert THEOREMS["bsp-convex"].violated_conditions(**POINT | {"gam": 1 / 3, "L": 3.0}) == []
    at_zero = SMALL_STEP | {"sigma2": 0.0, "zeta2": 0.0, "lam": 0.0, "delta": 1.0}
    assert all(theorem.violated_conditions(**at_zero) == [] for theorem in THEOREMS.values())


def test_missing_symbol_is_named():
    with pytest.raises(ValueError, match="sigma2"):
        THEOREMS["bsp-convex"].at(**{x: v for x, v in POINT.items() if x != "sigma2"})


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("name", sorted(x for x in NAMES if THEOREMS[x].tuned))
@pytest.mark.parametrize("T_value", [400, 40000])
def test_tuned_step_size_achieves_the_tuned_bound(name, T_value):
    theorem = THEOREMS[name]
    values = POINT | {"T": T_value}
    point = {symbol(x): v for x, v in values.items()}
    if any(not fact.subs(point) for fact in theorem.tuned.assuming):
        pytest.skip("the tuned step is claimed for larger T")
    step = theorem.tuned.step.subs(point)
    gam_value = float(step) if step.is_number else values["gam"]  # gam_t is in the algorithm
    tuned_bound = float(theorem.tuned.value.subs(point))
    assert theorem.at(**values | {"gam": gam_value}) <= tuned_bound * (1 + 1e-12)


# --- axioms and identities ------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(AXIOMS))
def test_every_axiom_that_is_not_assumed_has_a_sampler(name):
    assert (name in SAMPLERS) == (
        AXIOMS[name].status is not Status.ASSUMED and name not in PREMISES
    )


def test_biased_noise_is_not_orthogonal():
    instance = SAMPLERS["martingale_orthogonal"](np.random.default_rng(0))
    instance.vectors = {**instance.vectors, "y": instance.vectors["y"][:5]}
    instance.vectors["x"] = instance.vectors["x"][:5]
    (form,) = AXIOMS["martingale_orthogonal"].terms(*instance.arguments).values()
    assert abs(instance.value(form)) > 1e-6


# --- lemmas ---------------------------------------------------------------------------------------

X, X_NEXT = Scalar("X"), Scalar("X'")
u, v = Vector.mean("u"), Vector.mean("v")
z, g = Vector.deviation("z"), Vector.deviation("g")


def test_noise_variance_of_mean_and_deviation():
    mean, rest = NOISE.part("mean"), NOISE.part("deviation")
    claim = lemmas.mean_noise(proof_under(), Inequality(inner(mean, mean)))
    assert are_equal(claim.form[ONE], sigma2 / n)
    claim = lemmas.deviation_noise(proof_under(), Inequality(inner(rest, rest)))
    assert are_equal(claim.form[ONE], sigma2 * (1 - 1 / n))
    claim = lemmas.worker_noise(proof_under(), Inequality(inner(NOISE, NOISE)))
    assert are_equal(claim.form[ONE], sigma2)


@pytest.mark.parametrize("short", [True, False])
def test_a_gradient_step_contracts(short):
    side = gam * (mu + L) <= 2 if short else gam * (mu + L) >= 2
    proof = proof_under(gam * L < 2, side)
    claim = Inequality(inner(u - gam * v, u - gam * v))
    claim = lemmas.gradient_step(proof, claim, u, v)
    assert set(claim.form.terms) == {sq(u)}
    assert are_equal(claim.form[sq(u)], (1 - gam * (mu if short else L)) ** 2)


def test_iid_gradient_step_is_nonexpansive():
    claim = Inequality(inner(z - gam * g, z - gam * g))
    assert lemmas.nonexpansive(proof_under(gam * L <= 2), claim, z, g).form.terms == {sq(z): 1}
    with pytest.raises(ProofError):
        lemmas.nonexpansive(proof_under(gam * L <= 3), claim, z, g)


def test_drift_is_linear_in_the_norms():
    claim = lemmas.drift(proof_under(), Vector.deviation("y"), z, iid=False)
    expected = {"|y~|": -1, "|z~|": 1 + gam * L, "1": gam * sp.sqrt(symbol("zeta2"))}
    assert {str(atom) for atom in claim.form.terms} == set(expected)
    assert all(are_equal(c, sp.sympify(expected[str(a)])) for a, c in claim.form.terms.items())


def test_error_feedback_residual_lemma():
    h, e, memory = Vector.mean("h"), Vector.stack("e"), Scalar("E")
    proof = proof_under()
    claim = lemmas.average_residual(proof, h, e, memory)
    factor = 2 * gam**2 * (1 - delta) / delta
    assert are_equal(claim.form[memory], -delta / 2)
    assert are_equal(claim.form[sq(h)], factor)
    rest = factor * symbol("zeta2") + gam**2 * (1 - delta) * sigma2
    assert are_equal(claim.form[ONE], rest)


def test_gossip_and_local_steps_have_the_same_drift():
    r = lam * (1 + gam * L)
    with pytest.raises(ProofError, match="below 1"):
        lemmas.consensus(proof_under(), gossip=True)
    (_, local), (_, gossip) = (lemmas.consensus(proof_under(r < 1), gossip=x) for x in (0, 1))
    assert are_equal(gossip.drift, lam * gam * sp.sqrt(symbol("zeta2")) / (1 - r))
    assert are_equal(local.drift.subs(k, 1), gam * sp.sqrt(symbol("zeta2")))
    assert are_equal(local.noise.subs(k, 1) ** 2, gam**2 * sigma2 * (1 - 1 / n))


# --- side conditions of inference rules -----------------------------------------------------------


def test_unroll_matches_the_recursion():
    claim = Inequality(Form({X: lam, ONE: sigma2, X_NEXT: sp.Integer(-1)}))
    bound = unroll(proof_under(), claim, X, X_NEXT, Delta)
    value, r, c = 2.0, 0.7, 0.3
    for steps in range(5):
        numbers = {lam: r, sigma2: c, Delta: 2.0, T: steps}
        assert float(bound.subs(numbers)) == pytest.approx(value)
        value = r * value + c


@pytest.mark.parametrize(
    "terms",
    [
        {X: 1 + lam, ONE: sigma2, X_NEXT: -1},  # grows
        {X: lam, ONE: -sigma2, X_NEXT: -1},  # negative noise
        {X: -lam, ONE: sigma2, X_NEXT: -1},  # negative factor
        {X: lam, ONE: sigma2, X_NEXT: -2},  # not normalized
        {X: lam, ONE: sigma2, X_NEXT: -1, Scalar("G"): 1},  # something left over
    ],
)
def test_unroll_rejects_invalid_recursions(terms):
    claim = Inequality(Form({a: sp.sympify(c) for a, c in terms.items()}))
    with pytest.raises(ProofError):
        unroll(proof_under(), claim, X, X_NEXT, Delta)


def test_telescope_keeps_the_contraction_term():
    claim = Inequality(Form({X: 1 - delta / 2, ONE: sigma2, X_NEXT: sp.Integer(-1)}))
    proof = proof_under()
    bound = proof.isolate(telescope(proof, claim, X, X_NEXT, Delta), X)
    assert are_equal(bound, 2 * (Delta / T + sigma2) / delta)


def test_weights_must_telescope():
    a = symbol("a")
    claim = Inequality(Form({X: (1 - 1 / (t + a)) ** 2, ONE: sigma2, X_NEXT: sp.Integer(-1)}))
    with pytest.raises(ProofError, match="telescope"):
        unroll_weighted(proof_under(a >= 1), claim, X, X_NEXT, Delta, weight=t + a)


def test_an_average_needs_its_closed_form():
    right = (geometric_series(1 + gam * L, H) - H) / (gam * L * H)
    bound = geometric_series(1 + gam * L, k)
    assert are_equal(round_average(proof_under(), X, bound, right)[1], right)
    with pytest.raises(ProofError, match="not the average"):
        round_average(proof_under(), X, bound, right + 1)


def test_a_multiplier_of_the_wrong_sign_is_rejected():
    claim = Inequality(Form({X: sp.Integer(-1), ONE: sigma2}))
    lower = Inequality(Form({X: sp.Integer(-1), ONE: Delta}))
    with pytest.raises(ProofError, match="multiplier"):
        proof_under().substitute(claim, lower, X)


def test_absorb_requires_the_exact_step_size_condition():
    claim = Inequality(Form({X: gam**2 - 2 * gam / L, ONE: sigma2}))
    assert proof_under(gam * L <= 2).absorb(claim, X, at={gam: 2 / L}).form[X] == 0
    with pytest.raises(ProofError, match="positive"):
        proof_under(gam * L <= 3).absorb(claim, X)
    with pytest.raises(ProofError, match="vanish"):
        proof_under(gam * L <= 1).absorb(claim, X, at={gam: 1 / L})


def test_inner_products_may_be_negative():
    claim = Inequality(inner(u, v))
    (cross,) = claim.form.terms
    with pytest.raises(ProofError, match="may be negative"):
        proof_under().absorb(claim, cross)
    with pytest.raises(ProofError, match="cannot take the square root of .* may be negative"):
        proof_under().sqrt(claim)


def test_relax_only_enlarges():
    claim = Inequality(Form({X: delta}))
    larger = proof_under().relax(claim, X, 2 / (2 - delta))
    assert are_equal(larger.form[X], 2 * delta / (2 - delta))
    with pytest.raises(ProofError, match="larger"):
        proof_under().relax(claim, X, delta)


def test_isolate_needs_a_positive_coefficient():
    claim = Inequality(Form({X: -(1 - gam * L), ONE: sigma2}))
    assert are_equal(proof_under(gam * L < 1).isolate(claim, X), sigma2 / (1 - gam * L))
    with pytest.raises(ProofError, match="vanish"):
        proof_under(gam * L <= 1).isolate(claim, X)
    with pytest.raises(ProofError, match="not solved"):
        proof_under(gam * L < 1).isolate(Inequality(claim.form + Form.of(X_NEXT)), X)


def test_mean_and_deviation_are_orthogonal():
    stack = Vector.stack("s")
    assert inner(stack.part("mean"), stack.part("deviation")).terms == {}
    assert set(inner(stack, stack).terms) == {sq(Vector.mean("s")), sq(Vector.deviation("s"))}
    assert all(isinstance(atom, Inner) for atom in inner(stack, stack).terms)


# --- signs and zeros ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("expression", "conditions", "sign"),
    [
        (1 - 1 / n, (), True),
        (1 - 2 / n, (), False),
        (sp.log(gam), (), False),
        (sp.sin(gam), (), False),
        (sp.Symbol("unknown"), (), False),
        (1 - lam**2, (), True),
        (1 - gam * L / 2, (gam * L < 2,), True),
        (1 - gam * L, (gam * L < 2,), False),
        (1 - (1 - gam * mu) ** T, (gam * L <= 1,), True),
        ((1 - gam * mu) ** T - 1, (gam * L <= 1,), False),
        ((1 + gam * L) ** k - 1, (), True),
        (sp.sqrt(1 - 1 / n) * sigma2, (), True),
        ((gam * L - 1) ** T, (gam * L < 1,), False),
        (sp.sqrt(gam * L - 1), (gam * L < 1,), False),
        (1 - delta - lam, (delta + lam < 1,), True),
    ],
)
def test_nonnegativity(expression, conditions, sign):
    assert Domain(conditions).nonnegative(expression) is sign


def test_strict_positivity_accounts_for_symbols_that_may_vanish():
    assert not Domain().nonnegative(sigma2, strict=True)
    assert Domain().nonnegative(1 + sigma2, strict=True)
    assert not Domain().nonnegative(1 - delta, strict=True)
    assert Domain([gam * L < 1]).nonnegative(1 - gam * L, strict=True)
    assert not Domain([gam * L <= 1]).nonnegative(1 - gam * L, strict=True)
    assert not Domain([gam * L <= 1]).nonnegative((1 - gam * mu) ** T, strict=True)
    assert Domain([gam * L < 1]).nonnegative((1 - gam * mu) ** T, strict=True)


def test_proved_signs_hold_at_random_points():
    """A proof covers the domain: no random point of it contradicts one."""
    rng = np.random.default_rng(3)
    expressions = [
        1 - gam * L - 4 * (gam * L) ** 2 * (1 - delta) / delta**2 - sp.Rational(1, 2),
        2 / (1 - lam) - 1 / (1 - (lam * (1 + gam * L)) ** 2),
        1 - lam - gam * L,
        lam - gam * L,
    ]
    for expression in expressions:
        for limit in (delta / (4 * L), (1 - lam) / (2 * L)):
            domain = Domain([sp.Le(gam, limit)])
            value = sp.lambdify((gam, L, lam, delta), expression)
            bound = sp.lambdify((L, lam, delta), limit)
            if domain.nonnegative(expression):
                for _ in range(200):
                    L_, lam_, delta_ = 5 * rng.random(), rng.random(), 1 - rng.random()
                    gam_ = bound(L_, lam_, delta_) * (1 - rng.random() ** 3)
                    assert value(gam_, L_, lam_, delta_) >= -1e-9


@pytest.mark.parametrize(
    ("left", "right", "equal"),
    [
        ((1 - gam * mu) ** (2 * T), ((1 - gam * mu) ** 2) ** T, True),
        ((gam * L - 1) ** (2 * T), (1 - gam * L) ** (2 * T), True),
        ((gam * L - 1) ** T, (1 - gam * L) ** T, False),
        (sp.sqrt(sigma2 * (1 - 1 / n)), sp.sqrt(sigma2) * sp.sqrt(n - 1) / sp.sqrt(n), True),
        (sp.sqrt((lam - 1) ** 2), lam - 1, False),
        (sp.cbrt(8 * sigma2**2), 2 * sigma2 ** sp.Rational(2, 3), True),
        (sp.Sum(lam**k, (k, 0, H - 1)), (1 - lam**H) / (1 - lam), True),
        (sp.Sum(lam**k, (k, 0, H - 1)), (1 - lam**H) / (1 - lam) + 1, False),
        (sp.Sum(k * lam, (k, 0, H - 1)), lam * sp.Sum(k, (k, 0, H - 1)), True),
        (sp.exp(sp.Rational(1, 2)) ** 2, sp.E, True),
    ],
)
def test_symbolic_equality(left, right, equal):
    assert are_equal(left, right) is equal


def test_three_point_is_the_sum_of_its_premises():
    gap, g, z, r = Scalar("F"), Vector.mean("g"), Vector.mean("z"), Vector.stack("r")
    stated = inner(g, z) + L / 2 * norm2(r) - 1 / (2 * L) * norm2(g) - Form.of(gap)
    terms = AXIOMS["three_point"].terms(gap, g, z, r)
    assert tuple(terms) == PREMISES["three_point"]
    assert not (Form.total(terms.values()) - stated).terms
    for premise in terms:
        assert (Form.total(terms.values()) - terms[premise] - stated).terms
