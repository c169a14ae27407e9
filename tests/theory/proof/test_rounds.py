"""Two rules about rounds, held against the sequences that attain their premises."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from theory.catalogue import THEOREMS, compressed_gossip
from theory.catalogue.shared import bounds, lemmas, small_gain
from theory.catalogue.shared.bounds import norm
from theory.catalogue.shared.lemmas import D_NEXT, sq
from theory.common.evaluation import CompiledExpression
from theory.common.positivity import Domain
from theory.proof import gains, rules
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import ONE, Form, Inequality, Scalar, Vector
from theory.symbols import H, L, R, T, gam, k, lam, sigma2, zeta2
from theory.verify.check import check
from theory.verify.soundness import soundness_failures

pytestmark = pytest.mark.slow

SAMPLES = 200
GOSSIP = THEOREMS["local-gossip-drift"]
ESTIMATES = THEOREMS["choco-sc-similar"]
z, y, first, last, mixed = map(Vector.deviation, ("z", "y", "s", "x_H", "s'"))


def at_most(atom, terms):
    return Inequality(Form(terms) - Form.of(atom))


def unrolled(growth=gam * L, factor=lam**2, conditions=GOSSIP.conditions):
    """Return the rule's bounds for D' <= ((1 + growth) sqrt(D) + zeta)^2 + sigma2."""
    roots = at_most(norm(y), {norm(z): 1 + growth, ONE: sp.sqrt(zeta2)})
    squares = at_most(D_NEXT, {sq(y): sp.S.One, ONE: sigma2})
    mixing = rules.Mixing(at_most(sq(mixed), {sq(last): factor}), sq(first), sq(last), sq(mixed))
    return rules.unroll_in_rounds(Proof(Domain(conditions)), roots, squares, sq(z), D_NEXT, mixing)


def largest_distances(point):
    """Return the largest D and D' if every premise holds with equality."""
    before = largest_before = largest_after = 0.0
    for step in range(1, 200 * point["H"] + 1):
        after = ((1 + point["gam"]) * before**0.5 + point["zeta2"] ** 0.5) ** 2 + point["sigma2"]
        largest_before = max(largest_before, before)
        largest_after = max(largest_after, after)
        before = after if step % point["H"] else point["lam"] ** 2 * after
    return largest_before, largest_after


def sampled_shares(found):
    """Return the largest distances as shares of the bounds `found`, (SAMPLES, 2)."""
    evaluate = CompiledExpression("the bounds", sp.Tuple(*found))
    rng = np.random.default_rng(0)
    shares = []
    for _ in range(SAMPLES):
        point = {"H": int(rng.integers(2, 12)), "lam": rng.choice([0, rng.uniform(0, 0.9)]), "L": 1}
        point["gam"] = rng.choice([1e-9, rng.uniform()]) * (1 - point["lam"]) / point["H"]
        point |= {name: 10 ** rng.uniform(-4, 4) for name in ("sigma2", "zeta2")}
        shares.append(np.divide(largest_distances(point), evaluate(point)))
    return np.array(shares)


def test_the_bounds_in_rounds_hold_and_the_first_is_attained():
    shares = sampled_shares(unrolled())
    assert shares.max() <= 1 + 1e-9
    assert shares[:, 0].max() > 0.99
    assert shares[:, 1].max() > 0.6


@pytest.mark.parametrize("ignored", [{lam: 0}, {gam: 0}, {sigma2: 0}, {zeta2: 0}, {H: H - 1}])
def test_a_bound_in_rounds_that_ignores_a_part_fails(ignored):
    wrong = [bound.subs(ignored) + 1e-12 for bound in unrolled()]
    assert (sampled_shares(wrong).max(axis=0) > 1.01).all()


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"conditions": [gam * L * H < 1]}, "small enough"),
        ({"conditions": [gam * L * H / (1 - lam) <= 1]}, "small enough"),
        ({"factor": sp.S.One}, "below 1"),
        ({"growth": -gam * L}, "may be negative"),
    ],
)
def test_rounds_that_may_not_stay_bounded_are_refused(changes, why):
    with pytest.raises(ProofError, match=why):
        unrolled(**changes)


@pytest.mark.parametrize(
    ("start", "why"),
    [(first, ""), (None, "starts each round from at most 0"), (mixed, "at the start of the round")],
)
def test_the_rounds_must_begin_as_the_proof_says(start, why):
    proof = Proof(Domain(GOSSIP.conditions))
    roots = lemmas.drift(proof, y, z, iid=False)
    squares = proof.define(D_NEXT, y - gam * lemmas.NOISE.part("deviation"))
    squares = lemmas.deviation_noise(proof, lemmas.drop_noise(proof, squares))
    claim = proof.axiom("mixing", last, mixed)
    mixing = start and rules.Mixing(claim, sq(start), sq(last), sq(mixed))
    rules.unroll_in_rounds(proof, roots, squares, sq(z), D_NEXT, mixing)

    failures = " ".join(soundness_failures(GOSSIP, proof, sp.S.Zero))
    assert why in failures
    assert ("side condition" in failures) == bool(why)


def weighted_gain_shares(rate):
    """Return exact weighted gains, as shares of those without weights.

    gam mu is `rate` times the limit of the rule.
    """
    rng = np.random.default_rng(0)
    shares = []
    for _ in range(SAMPLES):
        m = rng.uniform(size=(2, 2)) ** 4
        m *= rng.uniform() ** 0.2 / np.abs(np.linalg.eigvals(m)).max()
        w = np.linalg.solve(np.eye(2) - m, np.ones(2))
        period = rng.integers(1, 9)
        decay = 1 - rate / (2 * period * w.sum()) / 2

        # Constant inputs attain the gain, which is that of m times the growth of the rms.
        grown = m / decay ** (period / 2)
        is_stable = decay > 0 and np.abs(np.linalg.eigvals(grown)).max() < 1
        gain = np.linalg.solve(np.eye(2) - grown, grown.sum(axis=1))[0] if is_stable else np.inf
        shares.append(gain / (w[0] - 1))
    return np.array(shares)


def test_slow_weights_enlarge_a_coupled_gain_by_the_stated_factor_at_most():
    assert 1 < weighted_gain_shares(rate=1).max() <= rules.WEIGHTED_ROUND_FACTOR
    assert weighted_gain_shares(rate=4).max() > rules.WEIGHTED_ROUND_FACTOR


def test_a_weighted_coupled_gain_needs_slow_weights_and_a_radius_above_the_gain():
    def derive(conditions=ESTIMATES.conditions, radius=lambda gain: H * gain):
        proof = Proof(Domain(conditions))
        norms = norm(small_gain.round_update), norm(first)
        return gains.weighted_coupled_over_rounds(
            proof, compressed_gossip.exchange(proof), *norms, radius
        )

    derive()
    limit, slow_weights, *others = ESTIMATES.conditions
    for weaker in (), (slow_weights.lts <= 2,), (slow_weights.subs(R, 0),):
        with pytest.raises(ProofError, match="too fast"):
            derive((limit, *weaker, *others))
    with pytest.raises(ProofError, match="may be negative"):
        derive(radius=lambda gain: gain)


def test_a_weighted_coupled_gain_needs_whole_rounds():
    conditions = tuple(x for x in ESTIMATES.conditions if x != bounds.H_DIVIDES_T)
    theorem = replace(ESTIMATES, conditions=conditions, tuned=None, reductions=())
    assert "H divides T" in " ".join(check(theorem, mutants=False, search=None).failures)


def test_unrolling_in_rounds_does_not_prove_its_own_side_condition():
    true = THEOREMS["local-sgd-convex"]

    def derive(proof):
        start, copy, after = Vector.mean("z0"), Vector.mean("copy"), Scalar("C'")
        roots = proof.axiom("minkowski", copy, start)
        zero, _ = rules.unroll_in_rounds(proof, roots, proof.define(after, copy), sq(start), after)
        assert zero == 0  # as if every run started at the optimum
        return true.derive(proof)

    report = check(replace(true, derive=derive), mutants=False, search=None)
    assert any("z0" in failure for failure in report.failures)


def test_a_symbol_for_a_bound_in_k_is_no_constant_coefficient():
    def derive(bound):
        proof = Proof(Domain(GOSSIP.conditions))
        inner = proof._name_bound(bound)
        roots = at_most(norm(y), {norm(z): sp.S.One, ONE: proof._name_bound(2 * inner)})
        squares = at_most(D_NEXT, {sq(y): sp.S.One, ONE: sigma2})
        return rules.unroll_in_rounds(proof, roots, squares, sq(z), D_NEXT)

    derive(H * sigma2)
    with pytest.raises(ProofError, match="depends on the step"):
        derive(k * sigma2)


@pytest.mark.parametrize("abbreviated", [sp.exp(1 / T), sp.exp(-R * T)])
def test_a_stated_decay_must_be_proved(abbreviated):
    theorem = THEOREMS["bsp-nonconvex"]
    tuned = replace(theorem.tuned, decays={sp.exp(1 / T): abbreviated})
    report = check(replace(theorem, tuned=tuned), mutants=False, search=None)
    assert not report.rate_ok
    assert "not proved to fall" in " ".join(report.failures)
