"""The axioms and rules about weighted averages and uneven turns: sharp, and refused if misused."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from theory.catalogue import THEOREMS, local_error_feedback
from theory.catalogue.asynchronous import convex as asynchronous_convex
from theory.catalogue.asynchronous.nonconvex import GRADIENT_SIZE, LAG, xi
from theory.catalogue.asynchronous_iid import MAX_DELAY
from theory.catalogue.shared import gaps, small_gain
from theory.catalogue.shared.bounds import DELAY, norm, stacked_vector
from theory.catalogue.shared.lemmas import V_NEXT, V, sq
from theory.common.positivity import Domain
from theory.proof import gains, rules
from theory.proof.axioms.turns import UNEVENNESS
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import Form, Inequality, RootMeanSquare, Scalar, Vector
from theory.statement import Assumption
from theory.symbols import Cw, Dw, H, L, delta, gam, lam, mu, pi_t, tau, workers
from theory.testbed.weights import GradientWeights
from theory.verify.samplers import sample
from theory.verify.soundness import soundness_failures

pytestmark = pytest.mark.slow

# --- Axioms ---


@pytest.mark.parametrize(
    ("axiom", "term", "share"),
    [
        ("difference_combination", "zmax2", 0.99),
        ("minimum_combination", "zsmax2", 0.99),
        ("own_three_point", "error", 0.99),
        ("potential_step", "curvature", 0.99),
        ("potential_size", "distance", 0.99),
        ("slope_combination", "gap", 0.99),
        ("read_gain", "gradients", 0.95),
        ("weighted_read_gain", "gradients", 0.95),
        ("weighted_window_sums", "each", 0.6),
        ("weighted_delay", "concurrency", 0.55),
        ("server_contraction", "before", 0.99),
    ],
)
def test_an_axiom_holds_and_fails_with_a_smaller_constant(axiom, term, share):
    rng = np.random.default_rng(1)
    instances = [sample(axiom, rng) for _ in range(100)]
    slack = np.array([sum(terms.values()) for terms in instances])
    lost = (1 - share) * np.array([terms[term] for terms in instances])
    assert slack.min() >= -1e-9
    assert (slack - lost).min() < -1e-9


def failed_side_conditions(theorem, conditions, use):
    proof = Proof(Domain(conditions))
    use(proof)
    failures = soundness_failures(THEOREMS[theorem], proof, sp.S.Zero)
    return [failure for failure in failures if "side condition" in failure]


def potential_step(step=None, gap=asynchronous_convex.GAP_AT_Z):
    u, p, c = map(Vector.mean, "upc")
    step = step or -gam * pi_t * (p + xi)
    return lambda proof: proof.axiom("potential_step", V, V_NEXT, u, step, Scalar("B"), gap, c)


def weighted_gain(proof):
    proof.define(LAG, sp.sqrt(pi_t) * Vector.mean("r"))
    proof.define(GRADIENT_SIZE, sp.sqrt(pi_t) * Vector.mean("g"))
    proof.axiom("weighted_read_gain", LAG, GRADIENT_SIZE)


def weighted_delay(proof):
    longest = proof.isolate(proof.axiom("bounded_delay", MAX_DELAY), MAX_DELAY)
    proof.axiom("weighted_delay", DELAY, longest, longest)


def weighted_window(proof):
    longest = proof.isolate(proof.axiom("bounded_delay", MAX_DELAY), MAX_DELAY)
    proof.axiom("weighted_window_sums", gaps.WINDOW_SQUARES, gaps.g, longest, longest)


@pytest.mark.parametrize(
    ("theorem", "use", "limit"),
    [
        ("async-convex", potential_step(), gam * L * (1 + UNEVENNESS)),
        ("async-sc-gap", weighted_gain, gam * mu * (1 + workers * Cw)),
        ("pipelined-sgd-sc-gap", weighted_delay, gam * mu * (1 + tau)),
        ("pipelined-sgd-sc-gap", weighted_window, gam * mu * (1 + tau)),
    ],
)
def test_an_axiom_is_refused_without_its_limit_on_the_step_size(theorem, use, limit):
    assert not failed_side_conditions(theorem, [limit <= 1], use)
    assert failed_side_conditions(theorem, [limit <= 2], use)
    assert failed_side_conditions(theorem, [gam * L <= 1], use)


@pytest.mark.parametrize(
    "use",
    [
        potential_step(step=-gam * pi_t * Vector.mean("g")),  # the step of v
        potential_step(gap=Scalar("F")),  # the gap at v
        lambda proof: proof.axiom("minimum_combination", Vector.mean("k"), sp.S.One),
        lambda proof: proof.axiom("minimum_combination", Vector.mean("k"), workers * Dw),
        lambda proof: proof.axiom("difference_combination", Vector.mean("p"), sp.S.One),
        lambda proof: proof.axiom("slope_combination", Vector.mean("c"), Scalar("Fz"), sp.S.One),
        lambda proof: proof.axiom("own_three_point", Scalar("Fz"), *map(Vector.mean, "pur")),
        lambda proof: proof.axiom("potential_size", V_NEXT, Vector.mean("u")),
        lambda proof: proof.axiom("read_gain", Scalar("Fz"), Scalar("B")),
    ],
)
def test_an_axiom_is_refused_for_other_vectors(use):
    assert failed_side_conditions("async-convex", THEOREMS["async-convex"].conditions, use)


def test_the_server_s_contraction_does_not_bound_a_worker_s_error():
    def use(axiom):
        def derive(proof):
            p = stacked_vector("p")
            proof.axiom("minkowski", p, gam * stacked_vector("g") + stacked_vector("e"))
            proof.axiom(axiom, p, stacked_vector("e'"))

        return derive

    assert not failed_side_conditions("double-squeeze", [], use("contraction"))
    assert failed_side_conditions("double-squeeze", [], use("server_contraction"))


def test_a_plain_and_a_weighted_average_do_not_mix():
    proof = Proof(Domain())
    plain = proof.axiom("read_gain", LAG, GRADIENT_SIZE)
    weighted = proof.axiom("weighted_read_gain", GRADIENT_SIZE, V)
    with pytest.raises(ProofError, match="mixes claims"):
        proof.substitute(plain, weighted, GRADIENT_SIZE)


# --- Rules, against the exact norms of their operators ---

d, after, g, total, start = map(stacked_vector, ("d", "d'", "g", "d_H", "s"))
SHORT_ROUNDS = 4 * gam * mu * H <= 1 - lam**2


def claimed_gains(weighted, period, contraction):
    """Return the factors of a partial sum, a round's total, a sum over rounds and a cost."""
    proof = Proof(Domain([SHORT_ROUNDS]))
    step = proof.axiom("minkowski", after, d + g)
    partial, whole = gains.sum_in_round(
        proof, step, norm(d), norm(after), norm(total), weighted=weighted
    )
    mixing = proof.sqrt(proof.axiom("mixing", d, after))
    norms = map(norm, (d, after, g, start))
    earlier = gains.over_rounds(proof, mixing, *norms, weighted=weighted)

    exchange = Inequality(Form.of(V) + Form.of(sq(total)) - Form.of(V_NEXT))
    cost = rules.amortize_round_cost(
        proof, Inequality(Form({})), exchange, V, V_NEXT, unit=sq(total), weighted=weighted
    )
    factors = [x.form[RootMeanSquare(norm(g).base)] for x in (partial, whole, earlier)]
    factors.append(cost.form[sq(total)])
    return np.array([proof.expand(x).subs({H: period, lam: contraction}) for x in factors], float)


def exact_gains(period, contraction):
    """Return the same factors exactly, at the largest step size that the rules admit."""
    t = np.arange(30 * period)
    weights = (1 - (1 - contraction**2) / (8 * period)) ** -t
    rounds_ago = t[:, None] // period - t // period
    same_place = t[:, None] % period == t % period
    matrices = (
        (rounds_ago == 0) & (t[:, None] > t),
        rounds_ago == 0,
        (rounds_ago > 0) * same_place * contraction ** np.abs(rounds_ago),
    )
    roots = np.sqrt(weights)
    norms = [np.linalg.norm(roots[:, None] * matrix / roots, 2) for matrix in matrices]
    return np.array([*norms, weights[period - 1] / weights[:period].sum()])


@pytest.mark.parametrize("period", [2, 5])
@pytest.mark.parametrize("contraction", [0.1, 0.7])
def test_the_rules_for_rounds_hold_with_weights_and_only_with_their_factor(period, contraction):
    exact = exact_gains(period, contraction)
    assert (exact <= claimed_gains(True, period, contraction)).all()
    assert (exact > claimed_gains(False, period, contraction))[1:].all()


def test_a_partial_sum_of_one_term_needs_the_factor_too():
    assert exact_gains(2, 0.1)[0] > claimed_gains(False, 2, 0.1)[0]


def test_weights_must_grow_more_slowly_than_a_round_contracts():
    proof = Proof(Domain([4 * gam * mu * H <= 1]))
    mixing = proof.sqrt(proof.axiom("mixing", d, after))
    with pytest.raises(ProofError, match="may be negative"):
        gains.over_rounds(proof, mixing, *map(norm, (d, after, g, start)), weighted=True)


def test_weights_must_be_positive():
    proof = Proof(Domain())
    step = proof.axiom("minkowski", after, d + g)
    gains.over_time(proof, step, norm(after))
    with pytest.raises(ProofError, match="may be negative"):
        gains.over_time(proof, step, norm(after), weighted=True)


def test_a_limit_in_terms_of_the_period_needs_rounds_of_that_length():
    theorem = THEOREMS["local-ef-sc-gap"]
    setting = theorem.setting
    fixed = replace(setting, parameters=("sigma2",), trial_fields={**setting.trial_fields, "H": 8})

    def failures(setting):
        proof = Proof(Domain([4 * gam * mu * H <= delta]))
        local_error_feedback.feedback_gain(proof, weighted=True)
        changed = replace(theorem, statement="error feedback", setting=setting)
        return " ".join(soundness_failures(changed, proof, sp.S.Zero))

    assert "a round has H steps" not in failures(setting)
    assert "a round has H steps" in failures(fixed)


def test_every_theorem_about_weights_assumes_that_they_are_fixed():
    assert Assumption.GRADIENT_WEIGHTS in asynchronous_convex.SETTING.assumes


def test_a_round_s_cost_must_be_the_same_at_all_of_its_steps():
    def use(unit):
        def derive(proof):
            before, sent = sq(Vector.mean("z_H")), Scalar("X''")
            claim = gaps.convex_step(proof, small_gain.r)
            exchange = Inequality(Form.of(before) + Form.of(sq(unit)) - Form.of(sent))
            step = Scalar("X'"), Scalar("X+")
            rules.amortize_round_cost(proof, claim, exchange, before, sent, step, unit=sq(unit))

        return derive

    conditions = THEOREMS["fedpaq-convex"].conditions
    assert not failed_side_conditions("fedpaq-convex", conditions, use(total))
    assert failed_side_conditions("fedpaq-convex", conditions, use(g))


# --- The constants of an order, and the bounds on orders that the search does not try ---


def bursts(n, length, steps=384):
    """One server, whose workers take `length` steps in a row and miss the others' last."""
    turns = np.arange(steps) // length % n
    coefficients = np.tri(steps, k=-1)
    latest = {}
    for step, worker in enumerate(turns):
        coefficients[step, [x for other, x in latest.items() if other != worker]] = 0
        latest[worker] = step
    return GradientWeights(turns, coefficients, np.ones(steps), np.full(n, 1 / n))


def test_the_constants_of_a_delay_of_one_step():
    constants = bursts(2, 1).constants
    steps = 2 * constants["Cw"]
    assert 2 ** (1 / steps) == pytest.approx(steps, rel=1e-4)
    assert 2 ** (1 / steps) <= steps
    assert constants["Mw"] == pytest.approx(0.5)  # m = (1/2, -1/2)


def test_a_gradient_that_the_final_model_lacks_stays_misplaced_for_ever():
    order = bursts(2, 1, steps=8)
    assert replace(order, weights=np.where(np.arange(8) == 2, 0.0, 1.0)).constants["Cw"] == np.inf


def test_weights_with_another_mean_are_uneven_until_they_are_scaled():
    order = bursts(2, 1)
    halved = replace(order, coefficients=order.coefficients / 2, weights=order.weights / 2)
    assert halved.constants["Mw"] > 90
    assert halved.with_unit_mean().constants == pytest.approx(order.constants)


@pytest.mark.parametrize("name", ["async-convex", "async-sc-gap"])
@pytest.mark.parametrize(("n", "length"), [(2, 16), (4, 8)])
def test_bursts_obey_the_bound_and_need_its_drift(name, n, length):
    """f_i = x^2 / 2 + b_i x from the optimum, so that the whole error is drift."""
    order = bursts(n, length)
    slopes = np.where(np.arange(n) < n / 2, 1.0, -1.0)
    values = order.constants | {"L": 1, "mu": 1, "R2": 0, "sigma2": 0, "zsmax2": 1}
    step = float(asynchronous_convex.STEP_LIMIT.subs(values))

    gradients = np.zeros(len(order.workers))
    for t, worker in enumerate(order.workers):
        gradients[t] = slopes[worker] - step * order.coefficients[t] @ gradients
    gap = (step * (np.cumsum(gradients) - gradients)) ** 2 / 2
    decay = 1 - step / 2 if name == "async-sc-gap" else 1
    error = np.average(gap, weights=decay ** np.arange(len(gap))[::-1])

    assert error <= THEOREMS[name].at(**values, gam=step) <= 1000 * error
    assert error > THEOREMS[name].at(**values | {"Mw": 0, "Cw": 0}, gam=step)
