"""Theorems for every graph of an interval, against runs that use nothing of the prover."""

import json
from functools import cache
from itertools import combinations
from math import nan
from types import SimpleNamespace

import numpy as np
import pytest
import sympy as sp

from mpiddl import ConfigurationError, prove_rule
from mpiddl.__main__ import main
from mpiddl.rules import survey
from mpiddl_extras.rules.runs.any_graph import AnyGraph
from tests.sampling import FULL

pytestmark = pytest.mark.slow

INTERVAL = (0, 2 / 3)
STEP_SIZE = 0.02
OPTIMUM = 0.5
LOSSES = ("strongly convex", "convex", "nonconvex")
LIMITS_ON_RING_OF_FOUR = {
    "d_psgd": (1.99, 1.98, 0.492),
    "d2": (1.99, 1.98, 0.492),
    "gradient_tracking": (1.99, 1.98, 0.406),
}
CASES = [
    (name, losses)
    for name in LIMITS_ON_RING_OF_FOUR
    for losses in LOSSES
    if FULL or name == "d_psgd" or losses == "nonconvex"
]


@cache
def proof_of(rule, losses):
    return prove_rule(rule, lr=STEP_SIZE, losses=losses, eigenvalues=INTERVAL)


@cache
def random_graph(n):
    """Add random edges until the eigenvalues are just within the interval."""
    laplacian = np.zeros((n, n))
    for edge in np.random.default_rng(n).permutation(list(combinations(range(n), 2))):
        laplacian[np.ix_(edge, edge)] += [[1, -1], [-1, 1]]
        eigenvalues = np.linalg.eigvalsh(laplacian)
        if eigenvalues[1] >= eigenvalues[-1] / 3:
            break
    return np.eye(n) - laplacian / eigenvalues[-1]


def slope(x, losses):
    """The mean loss has the curvature 1 right of 0, and the least of its class left of 0."""
    if losses == "nonconvex":
        return abs(np.maximum(x, -OPTIMUM / 2)) - OPTIMUM
    return np.maximum(x, 0.1 * x if losses == "strongly convex" else 0) - OPTIMUM


def share_of_bound(proof, bound, graph, lr, radius, sigma, zeta, rounds=400):
    """Return the largest ratio of a run to a bound. The data differ along the slowest mode."""
    n = len(graph)
    rng = np.random.default_rng(0)
    shifts = zeta * np.sqrt(n) * np.linalg.eigh(graph)[1][:, [-2]]
    worker = SimpleNamespace(
        mix=lambda v: graph @ v,
        grad=lambda x: slope(x, proof.losses) + shifts + sigma * rng.normal(size=x.shape),
    )
    x0 = np.full((n, 32 if sigma else 1), OPTIMUM + radius)
    state = SimpleNamespace(x=x0, correction=0, y=0, gradient=0)
    models = []
    for _ in range(rounds):
        models.append(state.x)
        getattr(survey, proof.rule)(worker, state, lr)

    t = np.arange(rounds)
    x = np.mean(models, axis=1)
    if proof.losses == "strongly convex":
        errors = ((np.array(models) - OPTIMUM) ** 2).mean(axis=(1, 2))
    else:
        gaps = (np.maximum(x, 0) ** 2 + OPTIMUM**2) / 2 - OPTIMUM * x
        measure = gaps if proof.losses == "convex" else slope(x, proof.losses) ** 2
        errors = measure.mean(axis=1).cumsum() / (t + 1)
    return (errors / as_function(bound)(t, t + 1, lr, n, radius, radius**2 / 2, sigma, zeta)).max()


@cache
def as_function(bound):
    return sp.lambdify("t, T, lr, n, R, Delta, sigma, zeta", bound)


@pytest.mark.parametrize(("name", "losses"), CASES)
def test_gossip_keeps_its_step_limit_and_names_only_the_interval(name, losses):
    proof = proof_of(name, losses)
    assert proof.max_step_size == LIMITS_ON_RING_OF_FOUR[name][LOSSES.index(losses)]
    assert proof.checked_workers == ()
    assert sp.Symbol("n") in proof.bound.free_symbols
    assert proof.linear_speedup or losses == "strongly convex"
    assert "[0, 2/3]" in proof.statement[0]
    assert "ring" not in proof.statement[0]
    assert "gap shrinks" in " ".join(proof.assumptions)


@pytest.mark.parametrize(("name", "losses"), CASES)
def test_runs_on_random_graphs_stay_below_the_theorem(name, losses):
    proof = proof_of(name, losses)
    bounds = {STEP_SIZE: proof.bound}
    if losses != "strongly convex":
        bounds = {STEP_SIZE: proof.bound_at_step, proof.max_step_size: proof.bound}
    shares = [
        share_of_bound(proof, bound, random_graph(n), lr, *constants)
        for n in (3, 7, 20, 64)
        for lr, bound in bounds.items()
        for constants in np.eye(3)
    ]
    assert 0.3 < max(shares) <= 1


@pytest.mark.parametrize("losses", LOSSES)
def test_a_run_on_a_large_ring_exceeds_the_theorem(losses):
    proof = proof_of("d_psgd", losses)
    shift = np.roll(np.eye(64), 1, axis=0)
    ring = (4 * np.eye(64) + shift + shift.T) / 6
    assert share_of_bound(proof, proof.bound, ring, STEP_SIZE, radius=0, sigma=0, zeta=1) > 2


def test_the_lower_end_counts_whatever_graph_and_workers_say():
    """D² is unstable below the eigenvalue -1/3."""
    proof = prove_rule(
        "d2", lr=0.01, workers=1, graph="complete", losses="nonconvex", eigenvalues=(-0.4, 0)
    )
    assert proof.bound is None
    assert proof.worst_case.diverges


def test_a_matrix_that_does_not_span_the_interval_proves_nothing(monkeypatch):
    monkeypatch.setattr(AnyGraph, "__call__", lambda _, graph, n: (np.eye(n) + 1 / n) / 2)
    assert "does not span" in prove_rule("d_psgd", losses="nonconvex", eigenvalues=INTERVAL).reason


@pytest.mark.parametrize("losses", ["strongly convex", "nonconvex"])
def test_a_rule_that_reads_n_keeps_its_number_of_workers(losses):
    def rule(worker, state, lr):
        survey.d_psgd(worker, state, lr * worker.n)

    proof = proof_of(rule, losses)
    assert proof.checked_workers == (4,)
    assert "4 workers" in proof.statement[0]
    assert sp.Symbol("n") not in proof.bound.free_symbols
    assert not proof.linear_speedup


def test_for_any_n_compression_errors_do_not_average_out():
    """On one worker, a relative variance of 0.5 limits the step to 2 / 1.5."""
    proof = proof_of("qsgd", "nonconvex")
    assert proof.checked_workers == ()
    assert 1.3 < proof.max_step_size < 2 / 1.5


def test_a_rule_that_names_its_graph_is_refused():
    def rule(worker, state, lr):
        state.x = worker.mix(state.x - lr * worker.grad(state.x), "ring")

    assert "call worker.mix without one" in repr(proof_of(rule, "nonconvex"))


@pytest.mark.parametrize(
    "interval",
    [(0.5, 0.2), (0, 1), (-1, 0), (nan, 0), (0, 10**400), (), 0.5, "01", ("0", 1), (0, 0.1, 0.2)],
)
def test_a_bad_interval_is_refused(interval):
    with pytest.raises(ConfigurationError, match="eigenvalues = "):
        prove_rule("d2", eigenvalues=interval)


def test_a_certificate_holds_only_for_its_interval(tmp_path, capsys):
    file = tmp_path / "proofs.json"
    prove = ["theory", "prove", "d_psgd", "--losses", "nonconvex"]
    assert main([*prove, "--eigenvalues", "-1/3", "0.5", "--lr", "0.1", "--save", str(file)]) == 0
    printed = capsys.readouterr().out
    assert "[-1/3, 0.5]" in printed
    assert "lr = 0.1 alone" in printed
    assert main([*prove, "--check", str(file)]) == 0
    assert capsys.readouterr().out.startswith(printed)
    assert main([*prove, "--check", str(file), "--eigenvalues", "-1/3,0.6"]) == 1

    (certificate,) = json.loads(file.read_text())
    certificate["options"]["eigenvalues"][1] = 0.6
    file.write_text(json.dumps([certificate]))
    assert main([*prove, "--check", str(file)]) == 1
