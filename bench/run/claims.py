"""The experiments that --claims adds to a run. Only a run that has some loads the extras."""

from bench.harness.jobs import Job, Outcomes, validate_jobs
from bench.harness.judge import Verdict
from bench.run.options import RunOptions
from mpiddl.comm.simulated import Network
from mpiddl.system import extras


class RequestedClaims:
    """The validated jobs of a run's claims. Planning takes seconds, so check other input first."""

    def __init__(self, options: RunOptions, ranks: int, network: Network) -> None:
        self.names = options.claim_names
        self.jobs: list[Job] = []
        if not self.names:
            return
        self._experiments = extras.load("bench --claims")
        self._budget = self._experiments.ClaimBudget(
            ranks, options.seeds, options.seed, network, options.quick
        )
        for name in self.names:
            self.jobs += self._experiments.claims[name].jobs(self._budget)
        validate_jobs(self.jobs)

    def verdicts(self, outcomes: Outcomes) -> list[Verdict]:
        """Judge the claims, given the outcomes of all jobs of the run; rank 0.

        If one of their MPI runs differs from its simulation, the claim on that is judged as well.
        """
        if not self.names:
            return []
        names = self.names
        if any(outcomes[job.key].identical is False for job in self.jobs):
            names = tuple(dict.fromkeys([*names, "bitwise_identical"]))
        return [*self._experiments.verdicts(names, outcomes, self._budget)]
