"""With one backup worker, round time and error are those of a run without the straggler.

Formula     a round ends after n - b pushes, and the server replies to them in sequence. The next
            round ends when the last worker to get a reply has computed and pushed its gradient:
                time per round = t + c' (n - b) + c,
            where t, c and c' are the times of a gradient, a push and a reply. The error is that of
            n - b workers without delay, which theory.dynamics.delayed gives exactly
Problem     f = |x|^2 / 2 with additive noise, started at the minimum. The last worker is `FACTOR`
            times slower, so its pushes arrive after their rounds have ended
Measured    simulated time per round relative to the formula; the mean of |x_t|^2 after a burn-in,
            which must match the exact value for n - b workers and not that for n
Broken if   the server waits for all workers
Source      Chen, Pan, Monga, Bengio & Jozefowicz, 2016.  arXiv:1604.00981
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import ClassVar

import numpy as np

from bench.claims import Budget, claims
from bench.harness.jobs import Found, Job
from bench.harness.judge import Subject, Verdict, attained, equal, told_apart, worst
from bench.output.series import Series, line, measured
from mpiddl.arrays import Array
from mpiddl.comm.simulated import Network
from mpiddl.problems.quadratic import iso
from mpiddl.record import Curve
from mpiddl.stragglers import parse
from mpiddl.train import Run
from mpiddl.variant import Variant

__all__ = ["BackupWorkers"]

WORKERS, SPARE, FACTOR = 5, 1, 10.0
D, WIDTH, GAM = 400, 8, 0.2  # vector length, bytes per entry, step size
CLOCKS, FIRST = 60, 15  # total rounds, burn-in rounds
TOLERANCE = 1e-3  # relative, on time: a straggler's push delays the others by one message


@dataclass(frozen=True)
class BackupWorkers:
    """Runs with `spare` backup workers behave like runs with n - `SPARE` workers."""

    spare: int = SPARE

    subject: ClassVar[Subject] = Subject(
        "a backup worker hides a straggler, at the variance of n - 1 workers",
        "critical path; theory.dynamics.delayed",
    )

    def jobs(self, budget: Budget) -> Sequence[Job]:
        """Return one run per seed, simulated on the benchmark's network."""
        text = f"bsp / ps:servers=1,backup={self.spare} / identity / whole / sgd:{GAM}"
        second = gradient(budget.network)
        jobs = []
        for seed in budget.all_seeds:
            pace = parse(f"slow:{second!r},worker={WORKERS - 1},factor={FACTOR}", seed)
            problem = iso(WORKERS, seed, d=D, radius=0.0)
            run = Run(Variant.parse(text), problem, CLOCKS, every=1, compute=pace)
            jobs.append(Job(("backup_workers", self.spare, seed), run, network=budget.network))
        return jobs

    def judge(self, found: Found, budget: Budget) -> Verdict:
        """Check time and error, and return the worse verdict."""
        runs = [found["backup_workers", self.spare, seed].curve for seed in budget.all_seeds]
        taken = [float(np.diff(run["seconds"])[1:].mean()) for run in runs]
        timely = equal(
            self.subject, 1.0, [one / clock(budget.network) for one in taken], "", TOLERANCE
        )
        noise = [run["distance2"][FIRST:].mean() for run in runs]
        few, all_ = (
            attained(self.subject, noise, [exact(n)[FIRST:].mean()] * len(noise), "")
            for n in (WORKERS - SPARE, WORKERS)
        )
        reason = (
            f"round time / formula {timely.measured:.4f}, tolerance {TOLERANCE:g}; "
            f"|x|^2 / exact value for n - 1 "
            f"workers {few.measured:.3f}, for n {all_.measured:.2f}; n = {WORKERS}, {budget.seeds} "
            "seeds, simulated"
        )
        # told_apart: the second verdict is a negative control and must fail
        verdict = worst([timely, told_apart(few, all_)])
        return replace(verdict, reason=reason).drawn(*pictures(runs, budget.network))


def pictures(runs: Sequence[Curve], network: Network) -> tuple[Series, Series]:
    """Return plots of time and error against the round."""
    clocks, predicted = np.arange(CLOCKS + 1), clock(network)
    waits = predicted + (FACTOR - 1) * gradient(network)
    time = (
        measured("measured", clocks, [run["seconds"] for run in runs]),
        line("formula", clocks, predicted * clocks, "theory"),
        line("no backup (approx.)", clocks, waits * clocks, "theory"),
    )
    noise = (
        measured("measured", clocks, [run["distance2"] for run in runs]),
        line("n - 1 workers", clocks, exact(WORKERS - SPARE), "theory"),
        line("n workers", clocks, exact(WORKERS), "theory"),
    )
    return (
        Series("Time with one slow worker", "round", "simulated seconds", time),
        Series("Error without the slow worker", "round", "|x|^2", noise),
    )


def message(network: Network, more: int = 0) -> float:
    """Return the seconds to send one vector plus `more` bytes."""
    return network.alpha + network.beta * (D * WIDTH + more)


def gradient(network: Network) -> float:
    """Return the seconds per gradient, long enough that no transfer makes a worker miss a round."""
    return max(1e-3, 50 * message(network))


def clock(network: Network) -> float:
    """Return the predicted seconds per round."""
    from theory.cost.exchanges import VERDICT

    push, reply = message(network), message(network, VERDICT)
    return gradient(network) + (WORKERS - SPARE) * reply + push


def exact(workers: int) -> Array:
    """Return E|x_t|^2 after t rounds with this number of workers, (T + 1,)."""
    from theory.dynamics.delayed import second_moments
    from theory.testbed import Quadratic

    oracle = Quadratic(1, D, 1.0, 1.0 / workers, 0.0, 0.0, np.ones(D))
    moments = second_moments(np.arange(CLOCKS), np.full(CLOCKS, GAM), oracle)
    total: Array = moments.squares.sum(axis=1)
    return total


claims.register("backup_workers")(BackupWorkers())
