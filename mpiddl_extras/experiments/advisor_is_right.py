"""The method that `advise` recommends is the fastest.

Theorem     the closed-form step times of `bench.perfmodel`
Problem     digits_mlp, with a compute time above or below the all-reduce time, on the benchmark's
            network and on one with 100 times less bandwidth
Measured    simulated step time of the recommended method, relative to the best of the top-ranked
            method families: 1 within 5%. Encoding takes no simulated time
Broken if   a step time is mispredicted by enough to change the recommendation
"""

from dataclasses import dataclass, replace
from functools import cache

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import prediction_plot
from bench.perfmodel.cluster import Cluster
from bench.perfmodel.workload import Layer, Workload
from mpiddl.comm.simulated import Network
from mpiddl.problems import problem
from mpiddl.stragglers import Constant
from mpiddl_extras.experiments import DEFAULT_WORKERS, Claim, ClaimBudget, make_run, register
from mpiddl_extras.experiments.judge import Subject, check_equal
from mpiddl_extras.planning.model.collectives import allreduce_costs
from mpiddl_extras.planning.model.methods import Method, Scenario, candidate_compressors
from mpiddl_extras.planning.model.ranking import (
    MODEL_ERROR,
    best_per_family,
    rank_methods,
    recommend,
)

REGIMES = (1, 5.0), (100, 2.0), (100, 0.2)  # link slowdown, compute / all-reduce time
FAMILIES = 6  # method families run per regime
STEPS = 8


@register("advisor_is_right")
@dataclass(frozen=True)
class AdvisorIsRight(Claim):
    """The claim; the advisor assumes links `scale` times as fast as the actual ones."""

    scale: float = 1.0

    subject = Subject("the recommended method is the fastest", "bench.perfmodel")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return runs of the recommended method and the best of each family, per regime."""
        jobs = []
        for regime in REGIMES:
            setting = _setting(regime, budget.network, budget.seed)
            for method in [*fastest_methods(setting), self.recommended(setting)]:
                jobs.append(job(regime, method, setting))
        return jobs

    def recommended(self, setting: Scenario) -> Method:
        """Return the recommended method."""
        link = setting.cluster.link
        assumed = replace(link, beta=link.beta / self.scale, alpha=link.alpha / self.scale)
        cluster = replace(setting.cluster, link=assumed)
        return recommend(rank_methods(replace(setting, cluster=cluster))).method

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Count the regimes in which no method beats the recommendation by more than 5%."""
        ratios = []
        misses = []
        points = list[tuple[float, float]]()
        for regime in REGIMES:
            setting = _setting(regime, budget.network, budget.seed)
            recommended = self.recommended(setting)
            rivals = fastest_methods(setting)
            times = [_step_seconds(outcomes, regime, rival) for rival in rivals]
            ratios.append(_step_seconds(outcomes, regime, recommended) / min(times))
            points += zip((rival.seconds for rival in rivals), times, strict=True)
            if ratios[-1] > 1 + MODEL_ERROR:
                winner = rivals[times.index(min(times))]
                misses.append(f"{recommended.short_name}, not {winner.short_name}")

        correct = len(REGIMES) - len(misses)
        missed = f"; missed: {'; '.join(misses)}" if misses else ""
        reason = (
            f"scenarios (of {len(REGIMES)}) within {MODEL_ERROR:.0%} of the fastest method; time "
            f"/ best time: {', '.join(f'{ratio:.3f}' for ratio in ratios)}; {len(points)} "
            f"methods, n = {DEFAULT_WORKERS}, simulated{missed}"
        )
        plot = prediction_plot("Time per step (s)", "predicted", "methods", points)
        return check_equal(self.subject, len(REGIMES), [correct], reason).with_plots(plot)


@cache
def _setting(regime: tuple[int, float], network: Network, seed: int) -> Scenario:
    """Return the model and the cluster of one of `REGIMES`, as the advisor takes them."""
    slowdown, compute_ratio = regime
    link = replace(network, beta=slowdown * network.beta)
    cluster = Cluster("", link, nodes=DEFAULT_WORKERS)

    layout = problem("digits_mlp", DEFAULT_WORKERS, seed).layout
    layers = map(Layer, layout.names, layout.shapes, layout.sizes)
    allreduce = allreduce_costs(cluster)["halving_doubling"]
    allreduce_seconds = float(allreduce(np.array(4.0 * layout.size)))
    workload = Workload("digits_mlp", 16, compute_ratio * allreduce_seconds, tuple(layers))

    costless = tuple(
        replace(compressor, encode=0.0, decode=0.0) for compressor in candidate_compressors(layout)
    )
    return Scenario(workload, cluster, costless, Constant(workload.seconds))


@cache
def fastest_methods(setting: Scenario) -> tuple[Method, ...]:
    """Return the best method of each of the `FAMILIES` families predicted to be fastest."""
    return tuple(row.method for row in best_per_family(rank_methods(setting))[:FAMILIES])


def job(regime: tuple[int, float], method: Method, setting: Scenario) -> Job:
    """Return the job for `method`, with the per-layer compute times that the advisor assumes."""
    text = f"{method.text} / sgd:0.01"
    instance = problem("digits_mlp", DEFAULT_WORKERS, 0, dtype="float32")
    rounds = _rounds(method)
    workload = setting.workload
    seconds = setting.workload.seconds
    costs = tuple(layer.work for layer in workload.layers)
    run = make_run(text, instance, rounds, rounds, compute_seconds=seconds, layer_costs=costs)
    return Job(("advisor_is_right", regime, method.text), run, network=setting.cluster.link)


def _rounds(method: Method) -> int:
    return max(2, STEPS // method.period)


def _step_seconds(outcomes: Outcomes, regime: tuple[int, float], method: Method) -> float:
    seconds = outcomes["advisor_is_right", regime, method.text].curve["seconds"]
    return float(seconds[-1]) / (_rounds(method) * method.period)
