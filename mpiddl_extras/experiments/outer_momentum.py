"""Outer momentum accelerates local SGD at the rate given by its 2x2 recursion.

Formula     H local steps map x - x* to M (x - x*), M = (I - gam A)^H. The outer optimizer applies
            m <- beta m + (I - M)(x - x*), x <- x - out m. For each eigenvalue a of A the state is
            two scalars, so a round contracts by the spectral radius of
                ((1 - out q, -out beta), (q, beta)),   q = 1 - (1 - gam a)^H
Problem     het, ill-conditioned and noiseless; the workers' gradient shifts cancel in the mean
Measured    the final ratio |x_{t+1} - x*| / |x_t - x*|, which equals that radius; and the rounds
            until |x - x*| falls to `TARGET` times its initial value, which must be fewer with
            momentum than without, each at its best (gam, out) on a grid
Broken if   the run or the prediction omits the momentum
Notation    out: outer step size | A: Hessian
Source      Wang, Tantia, Ballas & Rabbat, "SlowMo", ICLR 2020.  arXiv:1910.00643
"""

from dataclasses import dataclass, replace

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Decision, Verdict
from bench.output.series import Plot, line
from mpiddl.arrays import Array
from mpiddl.problems.quadratic import shifted_quadratics
from mpiddl_extras.experiments import Claim, ClaimBudget, make_run, register
from mpiddl_extras.experiments.judge import Subject, check_equal

WORKERS = 4
PERIOD = 4
ROUNDS = 320
SPECTRUM = np.geomspace(0.003, 1.0, 10)
INNER_STEP_SIZES = np.linspace(0.02, 1.98, 99)
OUTER_STEP_SIZES = np.linspace(0.1, 4.0, 40)
TARGET = 1e-6  # of the distance to the optimum, relative to the initial one
RATE_WINDOW_START = 1e-4  # the rate is measured from this relative distance down to TARGET
TOLERANCE = 1e-3


@register("outer_momentum")
@dataclass(frozen=True)
class OuterMomentum(Claim):
    """The claim; the run uses momentum `beta`, the prediction uses `claimed`."""

    beta: float = 0.5
    claimed: float = 0.5

    subject = Subject(
        "outer momentum contracts by its spectral radius and saves rounds", "heavy-ball recursion"
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one noiseless run with momentum and one without."""
        jobs = []
        for beta in dict.fromkeys((self.beta, 0.0)):
            inner, outer = _best_step_sizes(beta)
            optimizers = f"sgd:{inner!r}>momentum:{outer!r},beta={beta}"
            text = f"local:{PERIOD} / allreduce / identity / whole / {optimizers}"
            problem = shifted_quadratics(WORKERS, budget.seed, spectrum=SPECTRUM, sigma2=0.0)
            jobs.append(Job(("outer_momentum", beta), make_run(text, problem, ROUNDS)))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check the contraction rate near the target, and that momentum reaches it first."""
        errors = np.sqrt(outcomes["outer_momentum", self.beta].curve["distance2"])
        baseline = np.sqrt(outcomes["outer_momentum", 0.0].curve["distance2"])
        with_momentum = _first_round_below(errors, TARGET)
        without = _first_round_below(baseline, TARGET)

        # Near the target only the slowest mode is left, so each round contracts by the radius.
        predicted = float(spectral_radius(self.claimed, *_best_step_sizes(self.beta)))
        tail = errors[_first_round_below(errors, RATE_WINDOW_START) : with_momentum + 1]
        reason = (
            f"contraction per round, tolerance {TOLERANCE:g}; "
            f"{with_momentum} rounds to {TARGET:g} of the initial distance, "
            f"{without} without momentum; H = {PERIOD}, n = {WORKERS}, simulated"
        )
        rates = [float(rate) for rate in tail[1:] / tail[:-1]]
        verdict = check_equal(self.subject, predicted, rates, reason, TOLERANCE)
        if not with_momentum < without:
            verdict = replace(verdict, decision=Decision.FAILS)

        rounds = np.arange(with_momentum + 1)
        predicted_curve = tail[-1] * predicted ** (rounds - with_momentum)
        lines = (
            line(f"beta = {self.beta:g}", rounds, errors[: with_momentum + 1]),
            line("without", np.arange(without + 1), baseline[: without + 1]),
            line("radius", rounds, predicted_curve, "theory"),
            line("target", np.arange(without + 1), TARGET * baseline[0], "theory"),
        )
        return verdict.with_plots(Plot("Outer momentum", "round", "|x - x*|", lines, log_y=True))


def spectral_radius(beta: float, inner: float | Array, outer: float | Array) -> Array:
    """Return the spectral radius of one round; `inner` and `outer` broadcast."""
    q = 1 - (1 - np.asarray(inner)[..., None] * SPECTRUM) ** PERIOD
    trace = 1 + beta - np.asarray(outer)[..., None] * q  # of matrices with determinant beta
    # The eigenvalues of a 2 x 2 matrix are (trace +- sqrt(trace^2 - 4 determinant)) / 2.
    root = np.sqrt(trace**2 - 4 * beta + 0j)
    return np.maximum(abs(trace + root), abs(trace - root)).max(axis=-1) / 2


def _best_step_sizes(beta: float) -> tuple[float, float]:
    radii = spectral_radius(beta, INNER_STEP_SIZES[:, None], OUTER_STEP_SIZES)
    row, column = np.unravel_index(np.argmin(radii), radii.shape)
    return float(INNER_STEP_SIZES[row]), float(OUTER_STEP_SIZES[column])


def _first_round_below(distances: Array, fraction: float) -> int:
    """Return the first round within `fraction` of the initial distance, or else the last round."""
    hits = np.flatnonzero(distances <= fraction * distances[0])
    return int(hits[0]) if len(hits) else len(distances) - 1
