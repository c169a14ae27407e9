"""Runs under MPI and in the simulator are bitwise identical.

Theorem     none; each rank executes the same tasks in both, and reductions use rank order
Measured    every MPI run against its simulation: rounds, bytes, messages, loss, gradient norm and
            distances at all snapshots, and the final model of every rank. For timing-dependent runs
            the simulator replays the logged arrival order
Broken if   one bit differs. If the ranks round differently, as on mixed CPUs, only unequal counts
            fail; other differences leave the claim undecided
"""

from dataclasses import dataclass

from bench.harness.arithmetic import ROUNDING_NOTE, TOLERANCE
from bench.harness.jobs import Outcomes
from bench.harness.judge import Verdict
from mpiddl_extras.experiments import Claim, ClaimBudget, register
from mpiddl_extras.experiments.judge import Subject, check_equal, undecided


@register("bitwise_identical")
@dataclass(frozen=True)
class BitwiseIdentical(Claim):
    """MPI runs equal their simulations."""

    subject = Subject("MPI and simulated runs are bitwise identical", "mpiddl.train")

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Count the bitwise identical runs."""
        compared = [outcome for outcome in outcomes.values() if outcome.identical is not None]
        wrong = [outcome for outcome in compared if not outcome.identical]
        # Runs that differ only in their floating-point results, on ranks that round differently.
        rounded = [outcome for outcome in outcomes.values() if outcome.rounding_only]
        if rounded and not wrong:
            far = sum(bool(outcome.difference) for outcome in rounded)
            return undecided(
                self.subject,
                f"{len(rounded)} of {len(rounded) + len(compared)} runs differ, {far} by more than "
                f"{TOLERANCE:g}; {ROUNDING_NOTE}",
            )
        reason = f"runs (of {len(compared)}) identical under MPI and in the simulator"
        if wrong:
            first = wrong[0]
            reason += f"; the first that differs is {first.job.run.variant}: {first.difference}"
        same = len(compared) - len(wrong)
        return check_equal(self.subject, len(compared), [same] if compared else [], reason)
