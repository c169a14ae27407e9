"""Biased compressors meet the convergence bound with error feedback and violate it without.

Theorem     ef-sgd-nonconvex with delta = 1/3 (top-1 of three entries) or 1/2 (signs of two)
Problems    top-k: three workers, f_i = (a_i.x)^2 + |x|^2 / 4, a_1 = (-3, 2, 2) and its rotations,
            x0 = (1, 1, 1). Each worker sends the entry that increases the other two losses, so
            without error feedback x grows by a factor 1 + 11 gam / 6 per step, although f is
            strongly convex.
            sign: f_i = (a_i.x)^2, a_1 = (3, -1) / 2, a_2 = (-1, 3) / 2, x0 = (1, 1). Both gradients
            have signs (1, -1) or (-1, 1), so without error feedback x_1 + x_2 is constant for any
            step size, and x0 is the best point with that sum
Sources     Beznosikov, Horvath, Richtarik & Safaryan, "On biased compression for distributed
            learning", 2020.  arXiv:2002.12410;  Karimireddy, Rebjock, Stich & Jaggi, "Error
            feedback fixes SignSGD and other gradient compression schemes", ICML 2019, where one
            worker samples a_1 or a_2.  arXiv:1901.09847
Measured    the mean of |grad f(x_t)|^2 relative to the bound, with and without error feedback,
            under the same noise
Broken if   the residual is lost: both runs then violate the bound
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line, mean_line
from mpiddl.problems.heta import HeterogeneousQuadratics, top1_counterexample
from mpiddl_extras.experiments import Claim, ClaimBudget, claims, find_theorem, register
from mpiddl_extras.experiments.judge import Subject, check_bound, require_control_fails

ROUNDS = 200
SIGMA2 = 0.1
THEOREM = "ef-sgd-nonconvex"
VARIANT = "bsp / allreduce / {} / whole / sgd:{}>sgd:1"


def _topk_counterexample(seed: int) -> HeterogeneousQuadratics:
    return top1_counterexample(3, seed, sigma2=SIGMA2)


def _sign_counterexample(seed: int) -> HeterogeneousQuadratics:
    a = np.array([(1.5, -0.5), (-0.5, 1.5)])
    matrices = 2 * a[:, :, np.newaxis] * a[:, np.newaxis, :]
    return HeterogeneousQuadratics(
        "opposed", 2, seed, matrices, np.zeros((2, 2)), sigma2=SIGMA2, radius=2**0.5
    )


@register("error_feedback")
@dataclass(frozen=True)
class ErrorFeedback(Claim):
    """The claim, for a compressor with contraction constant `delta`; `problem` takes a seed."""

    with_feedback: str = "ef+topk:0.3"
    without_feedback: str = "topk:0.3"
    problem: Callable[[int], HeterogeneousQuadratics] = _topk_counterexample
    step_size: float = 0.006
    delta: float = 1 / 3
    subject: Subject = Subject("top-k meets its bound only with error feedback", THEOREM)

    @property
    def channels(self) -> tuple[str, str]:
        """The compressor strings with and without error feedback."""
        return self.with_feedback, self.without_feedback

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return two runs per seed."""
        jobs = []
        for channel in dict.fromkeys(self.channels):
            key = ("error_feedback", channel)
            text = VARIANT.format(channel, self.step_size)
            jobs += budget.seed_jobs(key, text, self.problem, ROUNDS, traced=True)
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check that the bound holds with error feedback and is violated without."""
        runs, without_feedback = (
            budget.seed_outcomes(outcomes, "error_feedback", channel) for channel in self.channels
        )
        bounds = [self.bound(run) for run in runs]
        workers = runs[0].job.run.problem.workers

        # The theorem bounds the mean of |grad f(x_t)|^2 over t < T, so the last point is left out.
        main, control = (
            check_bound(self.subject, [r.curve["grad_norm2"][:-1].mean() for r in group], bounds)
            for group in (runs, without_feedback)
        )
        reason = (
            f"|grad f|^2 / bound; {control.measured:.2g} without error feedback; n = {workers}, "
            f"{budget.describe(workers)}"
        )

        rounds = runs[0].curve["clock"]
        lines = (
            mean_line("with error feedback", rounds, [run.curve["grad_norm2"] for run in runs]),
            mean_line("without", rounds, [run.curve["grad_norm2"] for run in without_feedback]),
            line("bound on the mean", rounds, sum(bounds) / len(bounds), "bound"),
        )
        title = f"{self.without_feedback} with and without error feedback"
        plot = Plot(title, "round", "|grad f|^2", lines, log_y=True)
        return replace(require_control_fails(main, control), reason=reason).with_plots(plot)

    def bound(self, run: Outcome) -> float:
        """Return the error-feedback bound, using the largest zeta2 along the trajectory."""
        problem = self.problem(0)
        curvatures = np.linalg.eigvalsh(problem.matrices.mean(axis=0))  # of f; smaller than of f_i
        return find_theorem(THEOREM).at(
            n=problem.workers,
            T=ROUNDS,
            gam=self.step_size,
            L=float(curvatures[-1]),
            sigma2=SIGMA2,
            zeta2=max(problem.heterogeneity2(x) for x in run.traces[0].query_points),
            delta=self.delta,
            Delta=problem.loss(problem.start()),
        )


SIGNS = ErrorFeedback(
    with_feedback="ef+sign",
    without_feedback="sign",
    problem=_sign_counterexample,
    step_size=0.02,
    delta=1 / 2,
    subject=Subject("sign meets its bound only with error feedback", THEOREM),
)
claims.register("error_feedback_signs")(SIGNS)
