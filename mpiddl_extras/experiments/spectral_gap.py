"""One gossip step contracts the consensus distance by the factor lam of the graph.

Theorem     gossip-consensus: |X_T - J X_0| <= lam^T |X_0 - J X_0|, attained by the slowest mode.
            lam = |W - J|_2 is in closed form where theory.communication.mixing has one, and is
            computed from the sampled matrix for random graphs. For a time-varying graph, W is the
            product over one cycle
Measured    workers start along the slowest mode of W and only average. Every round (or cycle) must
            contract their distance by lam, up to rounding; the complete graph has lam = 0
Broken if   a graph or its weights differ from the claimed ones
Notation    X: the workers' models, one per row | W: mixing matrix | J: the matrix that averages all
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import reduce
from typing import Any

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.harness.wrappers import PureAveraging
from bench.output.series import Plot, line
from mpiddl.architecture import architectures
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, make_run, register
from mpiddl_extras.experiments.judge import Subject, check_equal
lazy from theory.communication.mixing import lam, measured_lam

GRAPHS = (
    "complete",
    "exponential",
    "hypercube",
    "path",
    "ring",
    "star",
    "torus",
    "two_level:4",
    "random_regular:4",
    "erdos_renyi:0.5",
    "directed_random:0.3,weights=metropolis",  # directed gossip would not preserve the mean
    "one_peer_exponential",
    "exponential,weights=metropolis",
    "hypercube,weights=fastest",
    "ring,weights=fastest",
    "star,weights=fastest",
    "ring,gamma=0.5",
)
MIN_WORKERS = 4  # a ring of three is complete
ROUNDS = 8
TOLERANCE = 1e-9


def cycle(text: str, n: int) -> list[Array]:
    """Return one cycle of mixing matrices W (n, n); empty if the graph cannot have n nodes."""
    gossip: Any = architectures.parse(f"gossip:{text}")
    try:
        return [(1 - gossip.gamma) * np.eye(n) + gossip.gamma * w for w in gossip.matrices(n)]
    except ConfigurationError:  # for example, a hypercube needs a power of two
        return []


def cycle_product(text: str, n: int) -> Array:
    """Return the product of the mixing matrices of one cycle, (n, n)."""
    return reduce(np.matmul, reversed(cycle(text, n)))


def cycle_lam(text: str, n: int) -> float:
    """Return lam for one cycle of a graph, in closed form if there is one."""
    try:
        return lam(text, n)
    except ValueError:
        return measured_lam(cycle_product(text, n))


class SlowestMode(PureAveraging):
    """Pure averaging along `mode` (n,): worker i starts at x0 - mode_i."""

    def __init__(self, workers: int, seed: int, mode: Array) -> None:
        super().__init__(isotropic_quadratic(workers, seed, d=1))
        self.mode = mode

    def batch(self, worker: int, step: int) -> Array:
        """Return mode_i at step 0, then zero; (1,)."""
        return np.array([self.mode[worker] if step == 0 else 0.0])


@register("spectral_gap")
@dataclass(frozen=True)
class SpectralGap(Claim):
    """The claim; `graphs` maps each graph that is run to the one whose lam is predicted."""

    graphs: Mapping[str, str] = field(default_factory=lambda: {graph: graph for graph in GRAPHS})

    subject = Subject("gossip contracts by the graph's lam", "gossip-consensus")

    def modes(self, n: int) -> dict[str, Array]:
        """Return the unit-norm slowest mode of W for each graph that `n` workers can form."""
        feasible = [graph for graph in self.graphs if cycle(graph, n)]
        # It is the first right singular vector of W - J.
        return {graph: np.linalg.svd(cycle_product(graph, n) - 1 / n).Vh[0] for graph in feasible}

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run of pure averaging per graph."""
        n = budget.workers(MIN_WORKERS)
        jobs = []
        for graph, mode in self.modes(n).items():
            text = f"bsp / gossip:{graph} / identity / whole / sgd:1"
            run = make_run(text, SlowestMode(n, budget.seed, mode), ROUNDS)
            jobs.append(budget.job(("spectral_gap", graph), run))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Count the graphs on which every contraction is the predicted one."""
        theorem = find_theorem(self.subject.theorem)
        n = budget.workers(MIN_WORKERS)
        lines = []
        matches = 0
        for graph, mode in self.modes(n).items():
            predicted = cycle_lam(self.graphs[graph], n)
            cycle_length = len(cycle(graph, n))
            distance = np.sqrt(n * outcomes["spectral_gap", graph].curve["consensus2"])
            distance[0] = np.linalg.norm(mode - mode.mean())  # snapshot 0 precedes the scattering
            rounds = range(0, ROUNDS + 1, cycle_length)
            distance = distance[::cycle_length]

            # Each cycle must multiply |X - J X| by lam.
            factor = theorem.at(lam=predicted, T=1, C0=1.0)
            matches += bool((abs(distance[1:] - factor * distance[:-1]) < TOLERANCE).all())

            expected = distance[0] * predicted ** np.arange(len(rounds))
            if predicted > TOLERANCE:
                lines += [line(graph, rounds, distance), line("lam^t", rounds, expected, "theory")]

        count = len(self.modes(n))
        reason = f"graphs (of {count}) where every step matches lam within {TOLERANCE:g}; n = {n}"
        plot = Plot("Consensus distance", "round", "|X - J X|", tuple(lines), log_y=True)
        return check_equal(self.subject, count, [matches], reason).with_plots(plot)
