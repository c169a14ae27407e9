"""Runs jobs in the simulator in one process, as `JobRunner` does on all ranks."""

from collections.abc import Callable, Sequence

import pytest

from bench.harness.jobs import Execution, Job, Outcome, Outcomes, validate_jobs
from bench.harness.runner import simulate_job


def make(jobs: Sequence[Job], simulate: Callable[[Job], Execution] = simulate_job) -> Outcomes:
    validate_jobs(jobs)
    return {job.key: Outcome.of(job, simulate(job), None, None) for job in jobs}


@pytest.fixture(scope="session")
def simulated() -> Callable[..., Outcomes]:
    return make
