"""The NumPy recursions of the rows: their errors, and whether the library equals them.

Exponents and bounds miss a small constant factor, such as a doubled period, but these checks do
not. This module builds no theorem, so that any rank can run it cheaply.
"""

from collections.abc import Mapping

from bench.harness.jobs import Job, Outcome
from bench.harness.runner import simulate_job
from bench.predictions.checks import Check, Status
from bench.predictions.reference import check_run
from bench.rates.methods import LIBRARY_STEPS, Method, Setting
from mpiddl.event_log import replay_order_of


def check_library(
    method: Method, short_runs: Mapping[Setting, Outcome], seed: int
) -> dict[str, Check]:
    """Compare the library with the recursion, in its `short_runs` and a longer, simulated one."""
    long_setting = method.long_library_setting
    job = Job(long_setting, long_setting.library_run(seed, LIBRARY_STEPS))
    long_run = Outcome.of(job, simulate_job(job), under_mpi=None, replay=None)

    found = dict[str, Check]()
    for setting, outcome in [*short_runs.items(), (long_setting, long_run)]:
        run = outcome.job.run
        run_checks = check_run(outcome, setting.function, with_stall=outcome is long_run)
        log = outcome.event_log
        if run.replay_order is not None and (
            log is None or replay_order_of(log) != run.replay_order
        ):
            run_checks["replay"] = Check(Status.FAILED, "the log is not the designed arrival order")
        label = f"{setting.variant} ({setting.workers} workers, {run.rounds} rounds)"
        found |= {f"{name} of {label}": check for name, check in run_checks.items()}
    return found
