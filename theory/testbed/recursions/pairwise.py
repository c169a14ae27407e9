"""Randomized pairwise gossip, in the form of its proof and in that of the library."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from theory.communication.mixing import average_pairs, edges
from theory.testbed import Problem
from theory.testbed.measured import Trajectory
from theory.testbed.recursions.events import Ints, activation_order, activation_probabilities
from theory.testbed.trial import Trial

EDGE_STREAM = 3  # keeps the choice of workers and edges independent of a seed's other draws


def run(trial: Trial, oracle: Problem, draws: NDArray[Any]) -> Trajectory:
    """Run pairwise gossip SGD: each step samples one active worker i and one edge (j, k).

        x_i <- x_i - gam g_i(x_i);  x_j, x_k <- (x_j + x_k)/2

    This records g = n g_i for worker i and 0 for the others, so the mean model moves by -gam/n
    mean g. With `as_implemented`, j = i, k is a random neighbour, and g_i is taken at the x_i that
    worker i had after its previous step.
    """
    n = trial.n
    seeds = np.arange(trial.seeds)
    choose = _workers_and_partners if trial.as_implemented else _workers_and_edges
    by_seed = [choose(trial, seed) for seed in trial.seed_range]
    active_workers = np.stack([workers for workers, _ in by_seed])  # (S, T)
    pairs = np.stack([pair for _, pair in by_seed])  # (S, T, 2)

    y = np.zeros((trial.seeds, trial.T, n, oracle.d))
    g = np.zeros_like(y)
    x = np.tile(oracle.x0, (trial.seeds, n, 1))
    v = np.tile(oracle.x0, (trial.seeds, trial.T + 1, 1))
    last_read = x.copy()

    for t in range(trial.T):
        y[:, t] = last_read if trial.as_implemented else x
        active = active_workers[:, t]
        g[seeds, t, active] = n * oracle.stochastic_grads(y[:, t], draws[:, t])[seeds, active]
        x = x - trial.lr / n * g[:, t]
        average_pairs(x, pairs[:, t])
        last_read[seeds, active] = x[seeds, active]
        v[:, t + 1] = x.mean(axis=1)
    return Trajectory(y, g, v)


def _workers_and_edges(trial: Trial, seed: int) -> tuple[Ints, Ints]:
    """Return the active workers (T,) and independent edges (T, 2); loops if there is no edge."""
    stream = np.random.default_rng([seed, EDGE_STREAM])
    active = stream.choice(trial.n, trial.T, p=activation_probabilities(trial.n, trial.speeds))
    pairs = edges(trial.topology, trial.n)
    if not len(pairs):
        return active, np.column_stack((active, active))
    return active, pairs[stream.integers(len(pairs), size=trial.T)]


def _workers_and_partners(trial: Trial, seed: int) -> tuple[Ints, Ints]:
    """Return the active workers (T,), and each with a neighbour, or else with itself, (T, 2)."""
    active = activation_order(trial.n, trial.T, trial.speeds, seed)
    pairs = edges(trial.topology, trial.n)
    partner = active.copy()
    for worker in np.unique(pairs).tolist():
        own_edges = pairs[(pairs == worker).any(axis=1)]
        neighbours = np.setdiff1d(own_edges, worker)
        own_steps = np.flatnonzero(active == worker)
        chosen = trial.draws.partners(seed, worker, neighbours.size, own_steps.size)
        partner[own_steps] = neighbours[chosen]
    return active, np.column_stack((active, partner))
