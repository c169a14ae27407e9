"""Less communication costs more steps; theory predicts the fastest H, delta and s.

Theorem     exact errors per round (exact/curvature.py for H local steps,
            exact/masks.py for density delta, theory.testbed.exact.delays for
            staleness s), combined with the round times of theory.communication.cost; and
            theory.rates.tradeoffs, which derives a closed-form choice from the bounds
Problem     f = |x|^2 / 2 with noise, started far from the minimum. For H, heterogeneous curvature
            biases the local steps. A gradient takes an eighth of the time of an exchange; for s it
            takes as long as one, since pipelining hides no more than that
Measured    simulated time until |x|^2 <= `EPS` at the predicted best value, relative to the
            measured best: at most `EXACT_LIMIT`, or `BOUNDS_LIMIT` for the choice from bounds,
            which ignore heterogeneous curvature and overestimate the cost of staleness
Broken if   the prediction assumes that communication is free
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import ceil, inf, isfinite

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line
from mpiddl.arrays import Array
from mpiddl.comm.simulated import Network
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl.train import Run
from mpiddl_extras.experiments import (
    Claim,
    ClaimBudget,
    check_ratio,
    delayed_errors,
    make_run,
    register,
)
from mpiddl_extras.experiments.judge import Subject, worst
from mpiddl_extras.experiments.wrappers import UnequalCurvature
lazy from mpiddl_extras.experiments.exact.curvature import HeterogeneousCurvature as Exact
lazy from mpiddl_extras.experiments.exact.masks import random_mask_distances
lazy from theory.communication.cost import ALLGATHER, ALLREDUCE
lazy from theory.rates.tradeoffs import best_value
lazy from theory.symbols import exchange_time

N = 4
DIM = 200
STEP_SIZE = 0.2
SIGMA2 = 1.0
CURVATURE_SPREAD = 1 / 3
RADIUS = 4.0  # |x_0|
EPS = 0.1  # the target for |x|^2
NETWORK = Network(2e-5, 5e-8)  # slow enough that bandwidth matters for 200 entries
STEPS = 32
EXACT_LIMIT = 1.25
BOUNDS_LIMIT = 2.0
VARIANTS = {
    "H": "local:{} / allreduce / identity / whole / sgd:{}",
    "1/delta": "bsp / allreduce / ef+randk:{} / whole / sgd:{}>sgd:1",
    "s": "ssp:{} / allreduce / identity / whole / sgd:{}",
}
VALUES = {"H": (1, 2, 4, 8, 16), "1/delta": (1, 2, 3, 4, 8), "s": (0, 1, 2, 4, 8)}
GRADIENT_SECONDS = {"H": 2.5e-5, "1/delta": 3.5e-5, "s": 2e-4}


@register("wall_clock")
@dataclass(frozen=True)
class WallClock(Claim):
    """The claim; the prediction scales communication times by `scale`."""

    scale: float = 1.0

    subject = Subject(
        "theory predicts the fastest H, delta and s",
        "theory.rates.tradeoffs, theory.communication.cost",
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one simulated run per value of each parameter."""
        return [
            Job(("wall_clock", name, value), run(name, value, budget.seed), network=NETWORK)
            for name, values in VALUES.items()
            for value in values
        ]

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check the predicted best value of each parameter."""
        verdicts = []
        summaries = []
        plots = []
        for name, values in VALUES.items():
            curves = [outcomes["wall_clock", name, value].curve for value in values]
            timings = [_seconds_to_target(curve["distance2"], curve["seconds"]) for curve in curves]
            expected = [_predicted_seconds(name, value, self.scale) for value in values]

            # Theory chooses twice: from the exact errors, and from the bounds. Both are indices.
            best = min(timings)
            exact = int(np.argmin(expected))
            by_bounds = _choice_from_bounds(name, self.scale)
            for index, limit in ((exact, EXACT_LIMIT), (by_bounds, BOUNDS_LIMIT)):
                verdict = check_ratio(self.subject, [timings[index]], [best], limit, exact=True)
                verdicts.append(verdict)

            summaries.append(
                f"{name} = {values[exact]} takes {timings[exact] / best:.2f} times the best time, "
                f"{values[by_bounds]} (from bounds) {timings[by_bounds] / best:.2f}"
            )
            plots.append(_plot(name, timings, expected))

        reason = (
            f"{'; '.join(summaries)}; limits {EXACT_LIMIT:g}, and {BOUNDS_LIMIT:g} from bounds; "
            f"n = {N}, simulated"
        )
        return replace(worst(verdicts), reason=reason).with_plots(*plots)


def run(parameter: str, value: int, seed: int) -> Run:
    """Return the run with the parameter of that name set to `value`."""
    argument = 1 / value if parameter == "1/delta" else value
    heterogeneous = parameter == "H"
    zeta2 = 1.0 if heterogeneous else 0.0
    quadratic = isotropic_quadratic(N, seed, d=DIM, sigma2=SIGMA2, radius=RADIUS, zeta2=zeta2)
    return make_run(
        VARIANTS[parameter].format(argument, STEP_SIZE),
        UnequalCurvature(quadratic, CURVATURE_SPREAD) if heterogeneous else quadratic,
        STEPS // _steps_per_round(parameter, value),
        compute_seconds=GRADIENT_SECONDS[parameter],
    )


def _steps_per_round(parameter: str, value: int) -> int:
    return value if parameter == "H" else 1


def _seconds_to_target(errors: Array, seconds: Array) -> float:
    """Return the first time at which `errors` (m,) is at most `EPS`, or inf."""
    hits = np.flatnonzero(errors <= EPS)
    return float(seconds[hits[0]]) if hits.size else inf


def _predicted_seconds(parameter: str, value: int, scale: float) -> float:
    gradient = GRADIENT_SECONDS[parameter]
    exchange = scale * _exchange_seconds(parameter, value)
    errors = exact_errors(parameter, value)
    if parameter != "s":
        per_round = _steps_per_round(parameter, value) * gradient + exchange
        return _seconds_to_target(errors, per_round * np.arange(len(errors)))

    # A pipeline: `starts` has the times at which gradients begin, and `ends` those at which
    # all-reduces end. A gradient waits for the previous one, and for the all-reduce s rounds back.
    starts = [0.0]
    ends = [0.0]
    for index in range(len(errors) - 1):  # one all-reduce is in flight at a time
        ends.append(max(starts[-1] + gradient, ends[-1]) + exchange)
        starts.append(max(starts[-1] + gradient, ends[max(index + 1 - value, 0)]))
    return _seconds_to_target(errors, np.array(starts))


def _exchange_seconds(parameter: str, value: int) -> float:
    network = {"latency": NETWORK.alpha, "byte_time": NETWORK.beta}
    if parameter == "1/delta":
        return ALLGATHER["bruck"].at(n=N, b=ceil(DIM / value), w=8, **network).time
    return ALLREDUCE["halving_doubling"].at(n=N, b=DIM, w=8, **network).time


def exact_errors(parameter: str, value: int) -> Array:
    """Return E|x|^2 after every round."""
    if parameter == "H":
        analysis = Exact(N, CURVATURE_SPREAD, 1.0, SIGMA2)
        mean, variance = analysis.moments(value, STEPS, STEP_SIZE, RADIUS)
        return (mean**2 + variance)[::value]
    if parameter == "1/delta":
        return random_mask_distances(N, 1 / value, STEP_SIZE, SIGMA2, STEPS, RADIUS**2)
    read_at = np.maximum(np.arange(STEPS + 1) - value, 0)
    return delayed_errors(read_at[:-1], STEP_SIZE, DIM, SIGMA2 / N, RADIUS)[read_at]


def _choice_from_bounds(parameter: str, scale: float) -> int:
    """Return the index of the value closest to the choice from the bounds."""
    symbols = dict(L=1.0, n=N, sigma2=SIGMA2, gam=STEP_SIZE, gs=GRADIENT_SECONDS[parameter])
    symbols[exchange_time.name] = scale * _exchange_seconds(parameter, 1)
    name = parameter.rpartition("/")[2]
    eps = EPS if name == "s" else EPS / 2  # |grad f|^2, or f - f*
    optimum = best_value(name, eps=eps, **symbols)
    values = np.array(VALUES[parameter], float)
    return int(np.argmin(abs(values - (1 / optimum if parameter == "1/delta" else optimum))))


def _plot(parameter: str, timings: Sequence[float], expected: Sequence[float]) -> Plot:
    """Return a plot of time against the parameter, for the values that reach the target."""
    lines = []
    for name, seconds, kind in (("measured", timings, "measured"), ("exact", expected, "theory")):
        hits = [index for index, time in enumerate(seconds) if isfinite(time)]
        x, y = ([column[index] for index in hits] for column in (VALUES[parameter], seconds))
        lines.append(line(name, x, y, kind))
    return Plot(f"Time to target, by {parameter}", parameter, "simulated seconds", tuple(lines))
