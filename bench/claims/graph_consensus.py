"""The consensus distance of D-PSGD stays within its spectral bound, in both update orders.

Theorem     the consensus lemmas of dpsgd-nonconvex-atc (adapt then combine) and -cta
            (combine then adapt): (1/n) sum |x_i - xbar|^2 is at most
            c^2 gam^2 (zeta / (1 - r) + sigma sqrt((1 - 1/n) / (1 - r^2)))^2,
            with c = lam and r = lam (1 + gam L) for atc, and c = 1 and r = lam + gam L for cta
Problem     f_i = |x|^2 / 2 + <s_i, x>, with the s_i along the graph's slowest-mixing mode: on a
            ring with noise, in both orders; and on every static graph without noise, started at the
            minimum
Measured    the mean of that distance where gradients are evaluated, relative to the bound; the
            largest ratio is reported
Broken if   the graph mixes more slowly than the claimed one
Notation    lam = 1 - spectral gap | L: smoothness | xbar: the mean of the n workers' models x_i |
            gam: step size | sigma2: gradient variance | zeta2: heterogeneity | Delta = f(x0) - f*
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import ClassVar

import numpy as np

from bench.claims import Budget, claims
from bench.claims.spectral_gap import GRAPHS, SpectralGap, gap_of, turn
from bench.harness.jobs import Found, Job
from bench.harness.judge import Subject, Verdict, bound, worst
from bench.harness.wrappers import Wrapped
from bench.output.series import Line, Series, line, measured
from mpiddl.arrays import Array
from mpiddl.problems.quadratic import iso
from mpiddl.train import Run
from mpiddl.variant import Variant

WORKERS, ROUNDS, STEP_SIZE, SIGMA2, ZETA2 = 8, 60, 0.02, 0.01, 1.0
ORDERS = ("atc", "cta")


VARIANT = "bsp / gossip:{} / identity / whole / sgd:{}"


class _ShiftedAlongMode(Wrapped):
    """Noiseless gradients shifted by s_i = sqrt(n zeta2) mode_i; `mode` (n,) has unit norm."""

    def __init__(self, workers: int, seed: int, mode: Array) -> None:
        # iso: the quadratic |x|^2 / 2
        super().__init__(iso(workers, seed, d=1, radius=0.0))
        self.shifts = np.sqrt(workers * ZETA2) * mode

    def batch(self, worker: int, step: int) -> Array:
        """Return s_i, (1,)."""
        return self.shifts[worker : worker + 1].copy()


@dataclass(frozen=True)
class GraphConsensus:
    """Gossip on each graph meets the consensus bound of its claimed graph.

    The noisy runs use `graph` and the bound of `claimed`. For the noiseless runs, `graphs` maps
    each graph to the one whose bound is used.
    """

    graph: str = "ring"
    claimed: str = "ring"
    graphs: Mapping[str, str] = field(default_factory=lambda: {graph: graph for graph in GRAPHS})

    subject: ClassVar[Subject] = Subject(
        "D-PSGD meets its consensus bound on each graph", "dpsgd-nonconvex"
    )

    @property
    def steady(self) -> dict[str, Array]:
        """The slowest mode (n,) of each static graph except the complete one."""
        modes = SpectralGap(self.graphs).modes(WORKERS)
        # turn: one cycle of mixing matrices
        static = {graph: mode for graph, mode in modes.items() if len(turn(graph, WORKERS)) == 1}
        return {graph: mode for graph, mode in static.items() if graph != "complete"}

    def jobs(self, budget: Budget) -> Sequence[Job]:
        """Return one run per order and seed, and one per graph, simulated."""
        noisy = [
            budget.job(
                ("graph_consensus", self.graph, order, seed),
                Run(
                    Variant.parse(VARIANT.format(f"{self.graph},order={order}", STEP_SIZE)),
                    iso(WORKERS, seed, sigma2=SIGMA2, zeta2=ZETA2),
                    ROUNDS,
                    every=1,
                ),
            )
            for order in ORDERS
            for seed in budget.all_seeds
        ]
        variants = {graph: Variant.parse(VARIANT.format(graph, STEP_SIZE)) for graph in self.steady}
        return noisy + [
            Job(
                ("graph_consensus", graph),
                Run(
                    variants[graph], _ShiftedAlongMode(WORKERS, budget.seed, mode), ROUNDS, every=1
                ),
            )
            for graph, mode in self.steady.items()
        ]

    def judge(self, found: Found, budget: Budget) -> Verdict:
        """Compare the mean squared distances from the average model with their bounds."""
        both, lines = [], list[Line]()
        for order in ORDERS:
            # found: the outcomes of all jobs, by key
            # consensus2: the workers' mean squared distance from their average
            distances = [
                found["graph_consensus", self.graph, order, seed].curve["consensus2"]
                for seed in budget.all_seeds
            ]
            # gap_of: lam, which is 1 minus the spectral gap
            limit = _consensus_bound(order, gap_of(self.claimed, WORKERS))
            limits = [limit] * len(distances)
            both.append(bound(self.subject, [one[:-1].mean() for one in distances], limits, ""))
            rounds = range(ROUNDS + 1)
            lines += [
                measured(order, rounds, distances),
                line(f"{order}, lemma", rounds, limit, "bound"),
            ]
        by_graph, plot = self.all_graphs(found)
        nearest = worst(list(by_graph.values()))
        name = next(graph for graph, verdict in by_graph.items() if verdict is nearest)
        # told: the number of seeds and where they ran, as text
        reason = (
            f"|x_i - xbar|^2 / bound: on a {self.claimed} {both[0].measured:.2f} (atc) and "
            f"{both[1].measured:.2f} (cta), {budget.told(WORKERS)}; of {len(by_graph)} graphs, one "
            f"run each, tightest on {name}, {nearest.measured:.2f}; n = {WORKERS}"
        )
        noisy = Series("Consensus distance", "round", "|x_i - xbar|^2", tuple(lines))
        # drawn: with plots attached
        return replace(worst([*both, nearest]), reason=reason).drawn(noisy, plot)

    def all_graphs(self, found: Found) -> tuple[dict[str, Verdict], Series]:
        """Return a verdict per graph, and a plot of consensus distance against spectral gap."""
        lams = {graph: gap_of(self.graphs[graph], WORKERS) for graph in self.steady}
        order = sorted(lams, key=lambda graph: -lams[graph])
        distances = [found["graph_consensus", one].curve["consensus2"][:-1].mean() for one in order]
        limits = [_consensus_bound("atc", lams[graph], 0.0) for graph in order]
        verdicts = {
            graph: bound(self.subject, [distance], [limit], "", exact=True)
            for graph, distance, limit in zip(order, distances, limits, strict=True)
        }
        x = [1 - lams[graph] for graph in order]
        names = " < ".join(graph.replace("weights=", "").replace(",", " ") for graph in order)
        lines = line(f"measured: {names}", x, distances), line("lemma", x, limits, "bound")
        labels = "spectral gap 1 - lam", "|x_i - xbar|^2"
        return verdicts, Series("All graphs", *labels, lines, log_x=True, log_y=True)


def _consensus_bound(order: str, lam: float, sigma2: float = SIGMA2) -> float:
    """Return the bound on the mean squared distance."""
    from theory.catalogue import THEOREMS

    # perturbation_at: evaluates the theorem's consensus lemma
    return THEOREMS[f"dpsgd-nonconvex-{order}"].perturbation_at(
        n=WORKERS,
        T=ROUNDS,
        gam=STEP_SIZE,
        L=1.0,
        lam=lam,
        sigma2=sigma2,
        zeta2=ZETA2,
        Delta=0.5,
    )


claims.register("graph_consensus")(GraphConsensus())
