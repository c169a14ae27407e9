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
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.harness.wrappers import ProblemWrapper
from bench.output.series import LineData, Plot, line, mean_line
from mpiddl.arrays import Array
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, make_run, register
from mpiddl_extras.experiments.judge import Subject, check_bound, worst
from mpiddl_extras.experiments.spectral_gap import GRAPHS, SpectralGap, cycle, cycle_lam

WORKERS = 8
ROUNDS = 60
STEP_SIZE = 0.02
SIGMA2 = 0.01
ZETA2 = 1.0
ORDERS = ("atc", "cta")
VARIANT = "bsp / gossip:{} / identity / whole / sgd:{}"


class _ShiftedAlongMode(ProblemWrapper):
    """Noiseless gradients shifted by s_i = sqrt(n zeta2) mode_i; `mode` (n,) has unit norm."""

    def __init__(self, workers: int, seed: int, mode: Array) -> None:
        super().__init__(isotropic_quadratic(workers, seed, d=1, radius=0.0))
        self.shifts = np.sqrt(workers * ZETA2) * mode

    def batch(self, worker: int, step: int) -> Array:
        """Return s_i, (1,)."""
        return self.shifts[worker : worker + 1].copy()


@register("graph_consensus")
@dataclass(frozen=True)
class GraphConsensus(Claim):
    """Gossip on each graph meets the consensus bound of its claimed graph.

    The noisy runs use `graph` and the bound of `claimed`. For the noiseless runs, `graphs` maps
    each graph to the one whose bound is used.
    """

    graph: str = "ring"
    claimed: str = "ring"
    graphs: Mapping[str, str] = field(default_factory=lambda: {graph: graph for graph in GRAPHS})

    subject = Subject("D-PSGD meets its consensus bound on each graph", "dpsgd-nonconvex")

    @property
    def static_modes(self) -> dict[str, Array]:
        """The slowest mode (n,) of each static graph except the complete one."""
        modes = SpectralGap(self.graphs).modes(WORKERS)
        static = {graph: mode for graph, mode in modes.items() if len(cycle(graph, WORKERS)) == 1}
        return {graph: mode for graph, mode in static.items() if graph != "complete"}

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per order and seed, and one per graph, simulated."""
        noisy = partial(isotropic_quadratic, WORKERS, sigma2=SIGMA2, zeta2=ZETA2)
        jobs = []
        for order in ORDERS:
            text = VARIANT.format(f"{self.graph},order={order}", STEP_SIZE)
            jobs += budget.seed_jobs(("graph_consensus", self.graph, order), text, noisy, ROUNDS)
        for graph, mode in self.static_modes.items():
            problem = _ShiftedAlongMode(WORKERS, budget.seed, mode)
            run = make_run(VARIANT.format(graph, STEP_SIZE), problem, ROUNDS)
            jobs.append(Job(("graph_consensus", graph), run))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the mean squared distances from the average model with their bounds."""
        # With noise: one graph, in both update orders.
        by_order = []
        lines = list[LineData]()
        for order in ORDERS:
            runs = budget.seed_outcomes(outcomes, "graph_consensus", self.graph, order)
            distances = [run.curve["consensus2"] for run in runs]
            bound = _consensus_bound(order, cycle_lam(self.claimed, WORKERS))
            bounds = [bound] * len(distances)
            by_order.append(
                check_bound(self.subject, [series[:-1].mean() for series in distances], bounds)
            )
            rounds = range(ROUNDS + 1)
            lines.append(mean_line(order, rounds, distances))
            lines.append(line(f"{order}, lemma", rounds, bound, "bound"))

        # Without noise: every static graph.
        by_graph, plot = self.all_graphs(outcomes)
        tightest = worst(list(by_graph.values()))
        name = next(graph for graph, verdict in by_graph.items() if verdict is tightest)

        atc, cta = by_order
        reason = (
            f"|x_i - xbar|^2 / bound: on a {self.claimed} {atc.measured:.2f} (atc) and "
            f"{cta.measured:.2f} (cta), {budget.describe(WORKERS)}; of {len(by_graph)} graphs, "
            f"one run each, tightest on {name}, {tightest.measured:.2f}; n = {WORKERS}"
        )
        noisy = Plot("Consensus distance", "round", "|x_i - xbar|^2", tuple(lines))
        return replace(worst([*by_order, tightest]), reason=reason).with_plots(noisy, plot)

    def all_graphs(self, outcomes: Outcomes) -> tuple[dict[str, Verdict], Plot]:
        """Return a verdict per graph, and a plot of consensus distance against spectral gap."""
        lams = {graph: cycle_lam(self.graphs[graph], WORKERS) for graph in self.static_modes}
        order = sorted(lams, key=lambda graph: -lams[graph])
        curves = [outcomes["graph_consensus", graph].curve for graph in order]
        distances = [curve["consensus2"][:-1].mean() for curve in curves]
        bounds = [_consensus_bound("atc", lams[graph], 0.0) for graph in order]
        verdicts = {
            graph: check_bound(self.subject, [distance], [bound], exact=True)
            for graph, distance, bound in zip(order, distances, bounds, strict=True)
        }

        spectral_gaps = [1 - lams[graph] for graph in order]
        names = " < ".join(graph.replace("weights=", "").replace(",", " ") for graph in order)
        lines = (
            line(f"measured: {names}", spectral_gaps, distances),
            line("lemma", spectral_gaps, bounds, "bound"),
        )
        x_label = "spectral gap 1 - lam"
        y_label = "|x_i - xbar|^2"
        return verdicts, Plot("All graphs", x_label, y_label, lines, log_x=True, log_y=True)


def _consensus_bound(order: str, lam: float, sigma2: float = SIGMA2) -> float:
    return find_theorem(f"dpsgd-nonconvex-{order}").perturbation_at(
        n=WORKERS, T=ROUNDS, gam=STEP_SIZE, L=1.0, lam=lam, sigma2=sigma2, zeta2=ZETA2, Delta=0.5
    )
