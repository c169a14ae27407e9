"""Stale gradients add exactly the predicted error: more than BSP, and within the ASGD bound.

Theorem     for a server that applies one gradient per step, theory.testbed.exact.delays gives
            the exact second moments on quadratics for any order of pulls and pushes; asgd-nonconvex
            bounds the mean of |grad f(x_t)|^2 by the maximum delay, the mean delay and the
            concurrency
Problem     f = |x|^2 / 2 with additive noise; x_t is the server's model after t pushes
Measured    the mean of |x_t|^2 relative to its exact value for the logged arrival order, in the
            simulator and under MPI. With equally fast workers, where every delay is n - 1, also
            relative to the bound, and to the delay-free bound bsp-nonconvex, which it violates
Broken if   the actual delays differ from the logged ones, or there are no delays
"""

from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from bench.harness.jobs import Job, Outcome, Outcomes, event_column
from bench.harness.judge import Verdict
from bench.output.series import Plot, line, mean_line
from mpiddl.arrays import Array
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl_extras.experiments import (
    Claim,
    ClaimBudget,
    delayed_errors,
    find_theorem,
    make_run,
    register,
)
from mpiddl_extras.experiments.judge import (
    Subject,
    check_attained,
    check_bound,
    require_control_fails,
)
from mpiddl_extras.experiments.staleness import gradient_seconds
from theory.common.choices import EQUAL_SPEEDS
from theory.testbed.recursions.events import SPEED_MODELS, Delays, Ints

ROUNDS = 80
DIM = 40
RADIUS = 0.5  # |x0|
STEP_SIZE = 0.2  # the server's


def job(budget: ClaimBudget, speeds: str, n: int, seed: int, step_size: float = STEP_SIZE) -> Job:
    """Return a job with n workers of the named speed profile, and one asynchronous server."""
    # The server gives each push the weight 1 / n, so its step size is multiplied by n.
    text = f"asp / ps:servers=1 / identity / whole / sgd:{n * step_size!r}"
    compute = partial(gradient_seconds, SPEED_MODELS[speeds](n, seed))
    problem = isotropic_quadratic(n, seed, d=DIM, radius=RADIUS)
    run = make_run(text, problem, ROUNDS, eval_every=ROUNDS, compute_seconds=compute)
    return budget.job(("asynchronous", speeds, n, seed), run, traced=True)


def squared_norms(run: Outcome) -> Array:
    """Return |x_t|^2 before every push, (T,)."""
    models = run.traces[-1].server_models  # the last rank is the server
    assert models is not None
    x = np.vstack((run.job.run.problem.start(), models[:-1]))
    return np.einsum("td,td->t", x, x)


@register("asynchronous_error")
@dataclass(frozen=True)
class DelayNoise(Claim):
    """The error matches the logged delays, which the prediction scales by `scale`."""

    workers: int = 3
    scale: float = 1.0

    subject = Subject("ASP error matches the exact delay analysis", "theory.testbed.exact.delays")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per seed, with random compute times."""
        return [job(budget, "random", self.workers, seed) for seed in budget.all_seeds]

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the mean of |x_t|^2 with its exact value for each seed."""
        n = self.workers
        runs = budget.seed_outcomes(outcomes, "asynchronous", "random", n)
        expected = [self.exact(event_column(run, "delay")) for run in runs]
        observed = [squared_norms(run) for run in runs]
        means = [curve.mean() for curve in observed]
        exact = [curve.mean() for curve in expected]

        longest = max(int(event_column(run, "delay").max()) for run in runs)
        reason = (
            f"mean |x_t|^2 / exact value; delays up to {longest}; n = {n}, {budget.describe(n + 1)}"
        )

        steps = np.arange(ROUNDS * n)
        lines = (
            mean_line("measured", steps, observed),
            line("exact", steps, np.mean(expected, 0), "theory"),
        )
        plot = Plot("Asynchronous steps", "pushes t", "|x_t|^2", lines, log_y=True)
        return check_attained(self.subject, means, exact, reason).with_plots(plot)

    def exact(self, recorded: Ints) -> Array:
        """Return E|x_t|^2 before every push, given its delay, (T,)."""
        steps = np.arange(recorded.size)
        read_at = steps - np.minimum(steps, (self.scale * recorded).astype(np.int64))
        return delayed_errors(read_at, STEP_SIZE, DIM, 1.0, RADIUS)[:-1]


@register("asynchronous_bound")
@dataclass(frozen=True)
class DelayBound(Claim):
    """The bound for round-robin workers; runs use `step_size`, the bound `STEP_SIZE`."""

    workers: int = 4
    step_size: float = STEP_SIZE

    subject = Subject("ASP meets its delay bound but not the BSP bound", "asgd-nonconvex")

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one simulated run per seed; under MPI, workers are never equally fast."""
        n = self.workers
        seeds = budget.all_seeds
        jobs = [job(budget, EQUAL_SPEEDS, n, seed, self.step_size) for seed in seeds]
        return [replace(job, mpi=False) for job in jobs]

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare the mean of |grad f(x_t)|^2 with both bounds."""
        n = self.workers
        runs = budget.seed_outcomes(outcomes, "asynchronous", EQUAL_SPEEDS, n)
        observed = [squared_norms(run) for run in runs]

        delays = Delays.of(event_column(runs[0], "delay"))
        symbols = dict(T=ROUNDS * n, gam=STEP_SIZE, L=1.0, sigma2=1.0, Delta=RADIUS**2 / 2)
        delay_terms = {
            "taumax": delays.max_delay,
            "tauC": delays.concurrency,
            "tauavg": delays.mean,
        }
        bound = find_theorem(self.subject.theorem).at(**symbols, **delay_terms)
        delay_free = find_theorem("bsp-nonconvex").at(n=1, **symbols)

        # The control: the same runs must violate the bound that ignores their delays.
        means = [values.mean() for values in observed]
        main = check_bound(self.subject, means, bound)
        control = check_bound(self.subject, means, delay_free)
        reason = (
            f"mean |grad f|^2 / bound; ratio to the delay-free bound {control.measured:.2f}; "
            f"n = {n}, delay {delays.max_delay}, {budget.seeds} seeds, simulated"
        )

        steps = np.arange(ROUNDS * n)
        lines = (
            mean_line("measured", steps, observed),
            line("bound on the mean", steps, bound, "bound"),
            line("delay-free bound on the mean", steps, delay_free, "bound"),
        )
        plot = Plot("Stale gradients", "pushes t", "|grad f(x_t)|^2", lines, log_y=True)
        return replace(require_control_fails(main, control), reason=reason).with_plots(plot)
