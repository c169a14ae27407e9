"""With one backup worker, round time and error are those of a run without the straggler.

Formula     a round ends after n - b pushes, and the server replies to them in sequence. The next
            round ends when the last worker to get a reply has computed and pushed its gradient:
                time per round = t + c' (n - b) + c,
            where t, c and c' are the times of a gradient, a push and a reply. The error is that of
            n - b workers without delay, which theory.testbed.exact.delays gives exactly
Problem     f = |x|^2 / 2 with additive noise, started at the minimum. The last worker is `SLOWDOWN`
            times slower, so its pushes arrive after their rounds have ended
Measured    simulated time per round relative to the formula; the mean of |x_t|^2 after a burn-in,
            which must match the exact value for n - b workers and not that for n
Broken if   the server waits for all workers
Source      Chen, Pan, Monga, Bengio & Jozefowicz, 2016.  arXiv:1604.00981
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from bench.harness.jobs import Job, Outcomes
from bench.harness.judge import Verdict
from bench.output.series import Plot, line, mean_line
from mpiddl.arrays import Array
from mpiddl.comm.simulated import Network
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl.runtime.record import Curve
from mpiddl.stragglers import parse
from mpiddl_extras.experiments import Claim, ClaimBudget, delayed_errors, make_run, register
from mpiddl_extras.experiments.judge import (
    Subject,
    check_attained,
    check_equal,
    require_control_fails,
    worst,
)
lazy from theory.communication.cost.exchanges import REPLY_HEADER

WORKERS = 5
BACKUPS = 1
SLOWDOWN = 10.0
DIM = 400
ITEMSIZE = 8
STEP_SIZE = 0.2
ROUNDS = 60
BURN_IN = 15
TOLERANCE = 1e-3  # relative, on time: a straggler's push delays the others by one message


@register("backup_workers")
@dataclass(frozen=True)
class BackupWorkers(Claim):
    """Runs with `backups` backup workers behave like runs with n - `BACKUPS` workers."""

    backups: int = BACKUPS

    subject = Subject(
        "a backup worker hides a straggler, at the variance of n - 1 workers",
        "critical path; theory.testbed.exact.delays",
    )

    def jobs(self, budget: ClaimBudget) -> list[Job]:
        """Return one run per seed, simulated on the benchmark's network."""
        text = f"bsp / ps:servers=1,backup={self.backups} / identity / whole / sgd:{STEP_SIZE}"
        seconds = _gradient_seconds(budget.network)
        jobs = []
        for seed in budget.all_seeds:
            stragglers = parse(f"slow:{seconds!r},worker={WORKERS - 1},factor={SLOWDOWN}", seed)
            problem = isotropic_quadratic(WORKERS, seed, d=DIM, radius=0.0)
            run = make_run(text, problem, ROUNDS, compute_seconds=stragglers)
            jobs.append(Job(("backup_workers", self.backups, seed), run, network=budget.network))
        return jobs

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Check time and error, and return the worse verdict."""
        runs = [outcomes["backup_workers", self.backups, seed].curve for seed in budget.all_seeds]
        round_times = [float(np.diff(run["seconds"])[1:].mean()) for run in runs]
        ratios = [seconds / _round_seconds(budget.network) for seconds in round_times]
        time_verdict = check_equal(self.subject, 1.0, ratios, "", TOLERANCE)

        # The error must be that of n - b workers and, as the control, not that of all n.
        noise = [run["distance2"][BURN_IN:].mean() for run in runs]
        vs_fewer, vs_all = (
            check_attained(self.subject, noise, exact_errors(n)[BURN_IN:].mean())
            for n in (WORKERS - BACKUPS, WORKERS)
        )

        reason = (
            f"round time / formula {time_verdict.measured:.4f}, tolerance {TOLERANCE:g}; "
            f"|x|^2 / exact value for n - 1 workers {vs_fewer.measured:.3f}, "
            f"for n {vs_all.measured:.2f}; n = {WORKERS}, {budget.seeds} seeds, simulated"
        )
        verdict = worst([time_verdict, require_control_fails(vs_fewer, vs_all)])
        return replace(verdict, reason=reason).with_plots(*_plots(runs, budget.network))


def _plots(runs: Sequence[Curve], network: Network) -> tuple[Plot, Plot]:
    rounds = np.arange(ROUNDS + 1)
    predicted = _round_seconds(network)
    without_backup = predicted + (SLOWDOWN - 1) * _gradient_seconds(network)

    time_lines = (
        mean_line("measured", rounds, [run["seconds"] for run in runs]),
        line("formula", rounds, predicted * rounds, "theory"),
        line("no backup (approx.)", rounds, without_backup * rounds, "theory"),
    )
    error_lines = (
        mean_line("measured", rounds, [run["distance2"] for run in runs]),
        line("n - 1 workers", rounds, exact_errors(WORKERS - BACKUPS), "theory"),
        line("n workers", rounds, exact_errors(WORKERS), "theory"),
    )

    return (
        Plot("Time with one slow worker", "round", "simulated seconds", time_lines),
        Plot("Error without the slow worker", "round", "|x|^2", error_lines),
    )


def _message_seconds(network: Network, header_bytes: int = 0) -> float:
    return network.alpha + network.beta * (DIM * ITEMSIZE + header_bytes)


def _gradient_seconds(network: Network) -> float:
    """Return the seconds per gradient, long enough that no transfer makes a worker miss a round."""
    return max(1e-3, 50 * _message_seconds(network))


def _round_seconds(network: Network) -> float:
    """Return t + c' (n - b) + c, the formula in the module's docstring."""
    push = _message_seconds(network)
    reply = _message_seconds(network, REPLY_HEADER)
    return _gradient_seconds(network) + (WORKERS - BACKUPS) * reply + push


def exact_errors(workers: int) -> Array:
    """Return E|x_t|^2 after t rounds with this number of workers, (T + 1,)."""
    return delayed_errors(np.arange(ROUNDS), STEP_SIZE, DIM, 1.0 / workers)
