"""No schedule beats the lower bound on step time, and `planned` is no slower than `whole`.

Schedules   `whole` sends the gradient as one message; `planned` chooses buckets by predicted time
Theorem     theory.communication.least_step: for any l, sending the layers up to l cannot overlap
            with computing the layers from l on
Problem     the synthetic model of the timelines, on two workers under every schedule. The
            transfer time is 0.1 or 3 times the total latency of all layers; a gradient takes 0.3, 1
            or 3 times as long as a message. To keep vectors short, the bandwidth is `SLOWDOWN`
            times lower than on the benchmark's network
Measured    lower bound / simulated step time, at most 1; and step time of `planned` / `whole`, at
            most 1.05. Other schedules may be slower, such as `layerwise` when latency dominates
Broken if   the lower bound is overstated, or `planned` uses only layer sizes and not times
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import product

import numpy as np

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.judge import Verdict
from bench.harness.timelines.model import schedule_runs, two_worker_costs
from bench.output.series import Plot, line
from mpiddl.comm.simulated import Network
from mpiddl.schedule import schedules
from mpiddl_extras.experiments import Claim, ClaimBudget, check_ratio, register
from mpiddl_extras.experiments.judge import Subject, check_bound, worst
lazy from theory.communication.least_step import min_step_time

# Transfer time / total latency, and gradient time / message time.
TRANSFER_RATIOS = {"short": 0.1, "long": 3.0}
WORK_RATIOS = (0.3, 1.0, 3.0)
SLOWDOWN = 16
MAX_RATIO = 1.05
ROUNDS = 4
TOLERANCE = 1e-9  # relative, for rounding errors accumulated in times


@register("overlap")
@dataclass(frozen=True)
class Overlap(Claim):
    """The claim; `scale` multiplies the lower bound, and `planned` is compared with `whole`."""

    scale: float = 1.0
    planned: str = "planned"

    subject = Subject(
        "no schedule beats the step-time lower bound; planned is within 5% of whole",
        "theory.communication.least_step",
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per setting and schedule; simulated."""
        network = _slow_network(budget)
        jobs = []
        for (length, transfer), work in product(TRANSFER_RATIOS.items(), WORK_RATIOS):
            for name, run in schedule_runs(network, transfer, work).items():
                shorter = replace(run, rounds=ROUNDS, eval_every=ROUNDS)
                jobs.append(Job(("overlap", length, work, name), shorter, network=network))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare every run with the lower bound, and the planned runs with `whole`."""
        vs_bound = []
        vs_whole = []
        plots = []
        for length in TRANSFER_RATIOS:
            ratios: dict[str, list[float]] = {name: [] for name in schedules}  # for the plot
            for work in WORK_RATIOS:
                lower_bound = self.scale * _min_step_time(budget, length, work)
                seconds = {}
                for name in schedules:
                    seconds[name] = _step_seconds(outcomes["overlap", length, work, name])
                    vs_bound.append(self.bound(lower_bound * (1 - TOLERANCE), seconds[name]))
                    ratios[name].append(seconds[name] / lower_bound)

                planned = [seconds[self.planned]]
                whole = [seconds["whole"]]
                vs_whole.append(check_ratio(self.subject, planned, whole, MAX_RATIO, exact=True))
            plots.append(_plot(length, ratios))
        tightest = worst(vs_bound)
        slowest = worst(vs_whole)
        reason = (
            f"lower bound / step time, best of {len(vs_bound)} runs; {self.planned} / whole, "
            f"at most {MAX_RATIO}: {slowest.measured:.2f}; simulated"
        )
        return replace(worst([tightest, slowest]), reason=reason).with_plots(*plots)

    def bound(self, seconds: float, limit: float) -> Verdict:
        """Check that `seconds` is at most `limit`."""
        return check_bound(self.subject, [seconds], [limit], exact=True)


def _slow_network(budget: ClaimBudget) -> Network:
    network = budget.network
    return Network(network.alpha, SLOWDOWN * network.beta, SLOWDOWN * network.gamma)


def _step_seconds(run: Outcome) -> float:
    return float(run.curve["seconds"][-1]) / run.job.run.rounds


def _min_step_time(budget: ClaimBudget, length: str, work: float) -> float:
    network = _slow_network(budget)
    alpha, beta = two_worker_costs(network)
    run = schedule_runs(network, TRANSFER_RATIOS[length], work)["whole"]
    forward, backward = run.layer_seconds(0, 0)
    itemsize = np.dtype(run.problem.dtype).itemsize
    transfer_times = [beta * itemsize * size for size in run.problem.layout.sizes]
    return min_step_time(forward, backward, transfer_times, alpha)


def _plot(length: str, ratios: Mapping[str, Sequence[float]]) -> Plot:
    lines = [line(name, WORK_RATIOS, steps) for name, steps in ratios.items()]
    lines.append(line("theory.communication.least_step", WORK_RATIOS, 1.0, "bound"))
    x_label = "gradient time / message time"
    y_label = "step time / lower bound"
    return Plot(
        f"Step time, {length} vectors", x_label, y_label, tuple(lines), log_x=True, log_y=True
    )
