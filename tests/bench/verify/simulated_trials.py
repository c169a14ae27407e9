"""Choose one of the theory's trials, run it in the simulator and judge the run."""

from dataclasses import replace
from itertools import count

from bench.harness.jobs import Job
from bench.verify import execution
from bench.verify.judging import judge_run
from bench.verify.runs import build
from bench.verify.selection import library_trials, shortened
from theory.verify.suite import TRIALS

SPECS = library_trials()
UNUSED_SEEDS = count(1000)  # the command caches random numbers by seed, also those of a seeded bug


def first(**values):
    """Return the index of the first trial, not a control, whose spec has these values."""
    regular = (index for index in SPECS if TRIALS[index].control is None)
    return next(index for index in regular if values.items() <= vars(SPECS[index]).items())


def library_result(index, spec=None, **changes):
    """Return the checks of a trial's simulated run alone; `changes` alter its outcome."""
    spec = spec or shortened(SPECS[index])
    job = Job(index, build(spec, next(UNUSED_SEEDS)), traced=True)
    outcome = execution.outcome_of(job, execution.simulate_or_explain(job), None)
    return judge_run(TRIALS[index], spec, replace(outcome, **changes))


def failed(result):
    return [check.name for check in result.checks if not check.ok]
