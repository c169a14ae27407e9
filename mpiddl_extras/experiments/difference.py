"""Compressing gradient differences (EF21) converges to the exact minimum.

Theorem     ef21: with exact gradients, the mean of |grad f(x_t)|^2 over t < T falls as 1/T,
            regardless of the heterogeneity zeta2
Problem     heta: noiseless quadratics with a different curvature on each worker. No local gradient
            vanishes at the minimum of f, so uncorrected compression errors add up to a bias
Measured    that mean relative to the bound: diff+topk meets it and plain topk stalls above it.
            Error feedback, also plotted, stalls at a lower level that depends on gam
Broken if   sender and receiver do not keep the reference vector
"""

from dataclasses import dataclass, replace

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line
from mpiddl.problems.heta import HeterogeneousQuadratics, rotated_quadratics
from mpiddl_extras.experiments import Claim, ClaimBudget, find_theorem, make_run, register
from mpiddl_extras.experiments.judge import Subject, check_bound, require_control_fails
from theory.common.choices import INITIAL_GRAD_ERROR
lazy from theory.symbols import L_rms

WORKERS = 4
ROUNDS = 300
STEP_SIZE = 0.1
DENSITY = 0.2
VARIANT = "bsp / allreduce / {} / whole / sgd:{}"
SPECTRUM = tuple(float(a) for a in np.geomspace(0.1, 1.0, 10))
ERROR_FEEDBACK = f"ef+topk:{DENSITY}"


def _problem(seed: int) -> HeterogeneousQuadratics:
    """Return the problem; it has no noise, so the seed does not matter."""
    return rotated_quadratics(WORKERS, seed, spectrum=SPECTRUM, sigma2=0.0, radius=0.0)


@register("difference_compression")
@dataclass(frozen=True)
class Difference(Claim):
    """The claim, for channels that compress differences to a reference or the gradients."""

    with_reference: str = f"diff+topk:{DENSITY}"
    without_reference: str = f"topk:{DENSITY}"

    subject = Subject("top-k of differences converges exactly", "ef21")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per compressor."""
        problem = _problem(budget.seed)
        jobs = []
        for channel in dict.fromkeys((self.with_reference, self.without_reference, ERROR_FEEDBACK)):
            run = make_run(VARIANT.format(channel, STEP_SIZE), problem, ROUNDS)
            jobs.append(budget.job(("difference", channel), run))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check that EF21 meets the bound and plain top-k violates it."""
        problem = _problem(budget.seed)
        x = problem.start()
        constants = problem.constants
        initial_norms2 = [float(np.sum(problem.full_gradient(x, i) ** 2)) for i in range(WORKERS)]
        L = constants.L or 0.0
        symbols = {"gam": STEP_SIZE, "L": L, L_rms.name: L, "delta": DENSITY}
        # After the first message, starting from zero reference vectors.
        symbols[INITIAL_GRAD_ERROR] = (1 - DENSITY) * sum(initial_norms2) / WORKERS
        symbols["Delta"] = problem.loss(x) - (constants.f_star or 0.0)
        theorem = find_theorem(self.subject.theorem)
        bound = theorem.at(T=ROUNDS, **symbols)

        # The control: top-k of the gradients themselves must violate the bound.
        runs = {
            channel: outcomes["difference", channel].curve["grad_norm2"]
            for channel in (self.with_reference, self.without_reference, ERROR_FEEDBACK)
        }
        main, control = (
            check_bound(self.subject, [runs[channel][:-1].mean()], [bound], exact=True)
            for channel in (self.with_reference, self.without_reference)
        )
        reason = (
            f"|grad f|^2 / bound; plain topk {control.measured:.2g}; final values "
            f"{runs[self.with_reference][-1]:.0e} and {runs[self.without_reference][-1]:.0e}; "
            f"n = {WORKERS}"
        )

        rounds = np.arange(ROUNDS + 1)
        lines = [line(channel, rounds, np.maximum(run, 1e-16)) for channel, run in runs.items()]
        means = [theorem.at(T=T, **symbols) for T in rounds[5::5].tolist()]
        lines.append(line("bound on running mean", rounds[5::5], means, "bound"))
        plot = Plot("Bias of top-k", "round", "|grad f|^2", tuple(lines), log_y=True)
        return replace(require_control_fails(main, control), reason=reason).with_plots(plot)
