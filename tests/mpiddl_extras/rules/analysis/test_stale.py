"""Stale reads: what a run returns, what is proved for all delays, and the delays that break it."""

import pickle
from dataclasses import replace
from functools import cache, partial
from itertools import islice

import numpy as np
import pytest

from mpiddl import ConfigurationError, analyse_rule, prove_rule
from mpiddl.rules import async_momentum, fedbuff, stale_sgd
from mpiddl_extras.rules.checker.algorithm import read_algorithm
from mpiddl_extras.rules.checker.facts import Knowledge
from mpiddl_extras.rules.prover.search import best_rate, largest_steps
from mpiddl_extras.rules.runs.proof_replay import TraceDiffersError, require_same_as_run
from mpiddl_extras.rules.runs.prove import question_of
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runtime.execution import run_directly
from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.staleness import StaleReads
from mpiddl_extras.rules.runtime.worker import Workload
from mpiddl_extras.rules.worst_case.delays import unstable_step
from tests.mpiddl_extras.rules.prover import strongly_convex_checks
from tests.sampling import sweep


def ask(function, **options):
    return question_of("rule", function, strongly_convex_checks.OPTIONS | options)


def models_of(function, rounds, seed=0, workload=None, lr=0.1):
    workload = workload or Workload(4, np.ones(2), ((2,),), lambda _, __, x: x, seed)
    results = islice(run_directly(ask(function).rule, workload, lr), rounds)
    return np.array([result.models for result in results])


def ages(worker, state, lr):
    now = np.full(1, worker.round)
    state.x = np.r_[now - worker.stale(now, 3), now + worker.stale(-now, 3)]


def test_each_worker_and_call_draws_its_delays_from_the_seed():
    delays = models_of(ages, 60)
    assert (delays <= np.arange(60)[:, None, None]).all()
    sequences = {tuple(sequence) for sequence in delays.reshape(60, -1).T}
    assert [set(sequence) for sequence in sequences] == [{0, 1, 2, 3}] * 8
    assert (models_of(ages, 60) == delays).all()
    assert (models_of(ages, 60, seed=1) != delays).any()


@pytest.mark.parametrize("limit", [-1, 1.5, "2", None, True, np.inf, np.nan, 10**9, np.ones(2)])
def test_a_bad_limit_is_an_error(limit):
    with pytest.raises(ConfigurationError, match="whole number of rounds from 0 to 10,000"):
        prove_rule(partial(stale_sgd, delay=limit))


def skips_a_read(worker, state, lr):
    if worker.round != 2:
        stale_sgd(worker, state, lr)


def changes_its_limit(worker, state, lr):
    stale_sgd(worker, state, lr, delay=1 if worker.round < 2 else 2)


def reads_by_chance(worker, state, lr):
    if worker.coin(0.5):
        stale_sgd(worker, state, lr)


@pytest.mark.parametrize("function", [skips_a_read, reads_by_chance, changes_its_limit])
def test_runs_and_traces_refuse_reads_that_differ_between_rounds(function):
    with pytest.raises(ConfigurationError, match="the same stale reads in every round"):
        models_of(function, 20)
    with pytest.raises(NotTraceable, match="the same stale reads in every round"):
        replace(ask(function).rule, max_delay=2).equal_from(4, 0.1)


def with_gossip(worker, state, lr, delay=2):
    state.x = worker.mix(state.x) - lr * worker.grad(worker.stale(state.x, delay))


def with_a_coin(worker, state, lr):
    old = worker.stale(state.x, 2)
    state.x -= lr * worker.mean(worker.grad(old if worker.coin(0.5) else state.x))


def reads_twice(worker, state, lr):
    gradient = worker.grad(worker.stale(worker.stale(state.x, 0), 2))
    state.x -= lr * worker.mean(worker.stale(gradient, 1))


def with_a_cycle(worker, state, lr):
    stale_sgd(worker, state, lr if worker.round % 2 else lr / 2)


def test_too_long_a_delay_is_refused_with_one_that_is_not():
    assert "at most 16" in prove_rule(partial(stale_sgd, delay=500)).reason
    assert "lower that to 9" in prove_rule(partial(with_gossip, delay=10)).reason


@pytest.mark.slow
@pytest.mark.usefixtures("ample_budget")
def test_nothing_is_predicted_unless_the_limit_is_0(monkeypatch):
    monkeypatch.setattr("mpiddl_extras.rules.runs.analysis._Study._max_rounds", lambda _: 64)
    monkeypatch.setattr("mpiddl_extras.rules.runs.analysis._Study._add_limits", lambda _: None)
    result = analyse_rule(stale_sgd, "iso", workers=2, steps=8)
    assert "measured only" in result.verdict
    assert "delay varies" in result.formulas.reason
    assert ask(partial(stale_sgd, delay=0)).rule.trace(4, 0.1).gradients == 1


@pytest.mark.slow
@pytest.mark.parametrize("function", [fedbuff, with_gossip, with_a_coin, reads_twice])
def test_the_trace_equals_the_run_but_not_one_without_delays(function, monkeypatch):
    require_same_as_run(ask(function), 0.1)
    read = StaleReads.read
    monkeypatch.setattr(StaleReads, "read", lambda self, v, *rest: v + 0 * read(self, v, *rest))
    with pytest.raises(TraceDiffersError):
        require_same_as_run(ask(function), 0.1)


# By delay: steps that are proved on nonconvex and on strongly convex losses, and one that diverges.
LIMITS = {
    1: (0.781, 0.827, 1.01),
    2: (0.444, 0.484, 0.586),
    4: (0.233, 0.259, 0.334),
    8: (0.121, 0.138, 0.177),
}


@cache
def proof_of(delay, **options):
    return prove_rule(partial(stale_sgd, delay=delay), **options)


def grows(step_size, delays):
    """Run stale gradient descent on x² / 2, without the library."""
    x = [1.0] * 9
    for delay in delays * 5000:
        x.append(x[-1] - step_size * x[-1 - delay])
    return not max(map(abs, x[-50:])) < 2


@pytest.mark.slow
@pytest.mark.parametrize("delay", sweep(quick=[2], full=[*LIMITS]))
def test_the_proved_steps_are_large_and_below_one_that_diverges(delay):
    nonconvex, strongly_convex, diverging = LIMITS[delay]
    step_size, delays = unstable_step(ask(partial(stale_sgd, delay=delay)).rule, 4, nonconvex, 1)
    assert step_size == diverging
    assert grows(diverging, delays)

    for least, options in [
        (nonconvex, {"losses": "nonconvex"}),
        (nonconvex, {"losses": "convex"}),
        (strongly_convex, {}),
        (strongly_convex, {"mu": 0.99}),
    ]:
        proved = proof_of(delay, **options).max_step_size
        assert 0.95 * least <= proved < diverging
        assert not grows(proved, delays)


@pytest.mark.slow
def test_a_fact_for_constant_delays_would_prove_a_step_that_diverges(monkeypatch):
    assert grows(0.59, (0, 1, 2, 2))
    assert not best_rate(ask(stale_sgd, mu=0.99), 0.59)
    monkeypatch.setattr(Knowledge, "_missed", lambda _, changes: changes)
    assert best_rate(ask(stale_sgd, mu=0.99), 0.59)


@pytest.mark.slow
@pytest.mark.parametrize(("function", "diverging"), [(async_momentum, 0.276), (fedbuff, 0.357)])
def test_the_gallerys_rules_are_proved_up_to_near_their_limit(function, diverging):
    question = ask(function, mu=0.99)
    proved = largest_steps(question)[0].step_size
    assert 0.75 * diverging < proved < diverging
    assert unstable_step(question.rule, 4, proved, 1)[0] == pytest.approx(diverging, rel=0.01)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "lr"),
    [(stale_sgd, 0.6), (with_gossip, 0.6), (reads_twice, 0.5), (with_a_cycle, 0.9)],
)
def test_a_run_on_the_counterexample_grows_as_it_says(function, lr):
    worst = prove_rule(function, lr=lr, losses="nonconvex").worst_case
    assert worst.diverges
    workload = Setting(worst.problems["rate"].repeated(2), lr).workload
    errors = (models_of(function, 360, workload=workload, lr=lr) ** 2).mean(axis=(1, 2))
    rate = (errors[300:].sum() / errors[60:120].sum()) ** (1 / 240)
    assert rate - 1 == pytest.approx(worst.rate - 1, rel=0.1)


@pytest.mark.slow
def test_the_theorem_names_its_delays_and_its_certificate_covers_no_longer_ones():
    proof = proof_of(2)
    text = repr(pickle.loads(pickle.dumps(proof)))
    for part in "0.586", "0, 1, 2, 2", "any delay from 0 to its limit (2)", "sharded servers":
        assert part in text
    for condition in "one update of the server", "divided by K", "order of arrival":
        assert condition in text
    assert "0.618" not in text
    assert prove_rule(stale_sgd, certificate=proof.certificate).bound == proof.bound
    with pytest.raises(ConfigurationError, match="rejected"):
        prove_rule(partial(stale_sgd, delay=3), certificate=proof.certificate)


@pytest.mark.slow
def test_verify_theory_needs_its_control_to_fail(monkeypatch):
    assert strongly_convex_checks.failures("stale_sgd", quick=True) == []
    monkeypatch.setattr(strongly_convex_checks, "BEYOND_LIMIT", stale_sgd)
    assert (
        strongly_convex_checks.UNNOTICED_DELAYS
        in strongly_convex_checks.failures("stale_sgd", quick=True)[0]
    )


def test_the_branches_of_a_coin_share_the_delay_of_a_read_but_not_of_two_reads():
    def rule(worker, state, lr):
        fresh = worker.grad(state.x) if worker.coin(0.5) else 0
        old = (worker.stale(state.x, 1) + worker.stale(state.x, 1)) / 2
        state.x -= lr * worker.mean(fresh + worker.grad(old))

    for branch in read_algorithm(ask(rule).rule, 4, 0.1).branches:
        assert [call.number for call in branch.instructions if call.kind == "missed"] == [0, 1]


def uses_either_read(worker, state, lr, second_limit=1):
    """Each outcome of the coin uses its second call, which is another read in each."""
    heads = worker.coin(0.5)
    early = worker.grad(state.x) if heads else 0
    first = state.x - worker.stale(state.x, 1)
    second = state.x - worker.stale(state.x, second_limit)
    gradient = early if heads else worker.grad(state.x)
    state.x += worker.mean(0.7 * (first if heads else -second) - lr * gradient)


def test_a_proved_rate_holds_if_two_reads_have_different_delays():
    # With the delays 0 and 1, the expected model follows heavy ball with the momentum -0.35.
    attained = abs(np.roots([1, 0.02 * 0.99 + 0.35 - 1, -0.35])).max() ** 2
    assert attained <= best_rate(ask(uses_either_read, mu=0.99), 0.02).rate


def test_the_limits_are_those_of_the_reads_of_all_branches():
    rule = ask(partial(uses_either_read, second_limit=2)).rule
    assert read_algorithm(rule, 4, 0.1).delay_limits == [1, 2]
