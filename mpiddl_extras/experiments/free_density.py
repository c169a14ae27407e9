"""Below a network-dependent density, the next gradient computation hides all communication.

Theorem     theory.rates.tradeoffs: the largest density whose all-gather takes no longer than a
            gradient
Problem     any; top-k with error feedback, applied one round late (Pipe-SGD:
            ssp:1 / allreduce / ef+topk:k/b), on the benchmark's network. A gradient takes as long
            as sending the fraction `HIDDEN_FRACTION` of the uncompressed bytes
Measured    simulated round time / gradient time: 1 up to the predicted density, above 1 beyond it
Broken if   communication is exposed where it is predicted to be hidden, or vice versa
"""

from dataclasses import dataclass
from functools import partial

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line
from mpiddl.arrays import Array
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl_extras.experiments import Claim, ClaimBudget, make_run, register
from mpiddl_extras.experiments.judge import Subject, check_equal
lazy from theory.rates.tradeoffs import hidden_density

MIN_WORKERS = 2
ENTRIES = 4000
ITEMSIZE = 8
HIDDEN_FRACTION = 0.2
DENSITIES = (0.01, 0.03, 0.1, 0.15, 0.25, 0.4, 1.0)
ROUNDS = 8
BURN_IN = 3  # the first steady-state round
TOLERANCE = 1e-9  # relative, for rounding errors accumulated in times


@register("hidden_communication")
@dataclass(frozen=True)
class FreeDensity(Claim):
    """The claim; the prediction scales the gradient time by `scale`."""

    scale: float = 1.0

    subject = Subject(
        "communication is hidden up to the predicted density", "theory.rates.tradeoffs"
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per density; simulated."""
        n = budget.workers(MIN_WORKERS)
        problem = isotropic_quadratic(n, budget.seed, d=ENTRIES)
        jobs = []
        for density in DENSITIES:
            text = f"ssp:1 / allreduce / ef+topk:{density} / whole / sgd:0.1"
            run = make_run(text, problem, ROUNDS, compute_seconds=_gradient_seconds(budget))
            jobs.append(Job(("free_density", density), run, network=budget.network))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Count the densities at which communication is hidden or exposed as predicted."""
        n = budget.workers(MIN_WORKERS)
        compute = _gradient_seconds(budget)
        hidden = partial(hidden_density, n=n, b=ENTRIES, w=ITEMSIZE, latency=budget.network.alpha)
        cutoff = float(hidden(self.scale * compute, byte_time=budget.network.beta))

        # Communication is hidden if a round takes no longer than its gradient.
        curves = [outcomes["free_density", density].curve for density in DENSITIES]
        times = [_steady_round_time(curve["seconds"]) for curve in curves]
        agrees = [
            (time <= compute * (1 + TOLERANCE)) == (density <= cutoff)
            for density, time in zip(DENSITIES, times, strict=True)
        ]
        reason = (
            f"densities (of {len(agrees)}) hidden or exposed as predicted; threshold {cutoff:.3g}; "
            f"tolerance {TOLERANCE:g}; n = {n}, simulated"
        )

        lines = (
            line("simulated", DENSITIES, [time / compute for time in times]),
            line("threshold", [cutoff, cutoff], [1, max(times) / compute], "theory"),
        )
        plot = Plot("Time per round", "density", "round time / gradient time", lines, log_x=True)
        return check_equal(self.subject, len(agrees), [sum(agrees)], reason).with_plots(plot)


def _gradient_seconds(budget: ClaimBudget) -> float:
    """Return the time of an all-gather of `HIDDEN_FRACTION` of the bytes, in log2(n) messages."""
    others = budget.workers(MIN_WORKERS) - 1
    network = budget.network
    sent = HIDDEN_FRACTION * ENTRIES * ITEMSIZE * others
    return others.bit_length() * network.alpha + sent * network.beta


def _steady_round_time(times: Array) -> float:
    return float(times[ROUNDS - 1] - times[BURN_IN]) / (ROUNDS - 1 - BURN_IN)
