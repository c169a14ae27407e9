"""Every variant sends exactly the predicted number of bytes, and all of them arrive.

Theorem     the closed forms of `theory.communication.cost` (message counts) and
            `theory.communication.wire` (payload sizes), exact for any number of ranks and any
            vector
Measured    bytes and messages sent, at every snapshot of every benchmark run, in the simulator and
            under MPI; and bytes counted by the receivers
Broken if   either count is off by one byte
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from bench.harness.jobs import Outcomes
from bench.harness.judge import Decision, Verdict
from mpiddl_extras.experiments import Claim, ClaimBudget, register
from mpiddl_extras.experiments.judge import Subject, undecided
lazy from bench.harness.predict import cost_per_round
lazy from bench.predictions.traffic import mean_rounds, traffic_matches

if TYPE_CHECKING:
    from bench.harness.predict import Formula


@register("bytes_on_the_wire")
@dataclass(frozen=True)
class BytesOnTheWire(Claim):
    """All runs match `formula`, by default `bench.harness.predict.cost_per_round`."""

    formula: Formula | None = None

    subject = Subject(
        "bytes sent = bytes received = the formula",
        "theory.communication.cost, theory.communication.wire",
    )

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Compare all snapshots of all runs."""
        formula = self.formula or cost_per_round
        wrong = []
        predicted = sent = runs = 0
        for outcome in outcomes.values():
            cost = formula(outcome.job.run)  # messages and bytes per round
            if cost is None:
                continue
            runs += 1
            predicted += int(cost.bytes * mean_rounds(outcome.job.run))
            sent += outcome.sent
            if not traffic_matches(outcome, cost.messages, cost.bytes):
                wrong.append(str(outcome.job.run.variant))

        if not (runs and (predicted or sent)):
            return undecided(self.subject, f"no traffic in the {runs} runs that have a formula")
        reason = f"bytes and messages at every snapshot of {runs} runs"
        if wrong:
            reason = f"{len(wrong)} of {runs} runs differ, the first is {wrong[0]}"
        decision = Decision.FAILS if wrong else Decision.HOLDS
        return Verdict(
            self.subject.claim,
            self.subject.theorem,
            predicted=predicted,
            measured=sent,
            low=sent,
            high=sent,
            decision=decision,
            reason=reason,
        )
