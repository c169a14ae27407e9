"""The confidence level and the number of seeds of the trials, derived from one error rate.

On a correct installation, a verdict is wrong if an inequality that holds is rejected (a false
alarm), or if a negative control is not (a miss). Half of `ERROR_RATE` goes to each kind, and is
divided equally among its tests. By the union bound, the tests need not be independent. The false
alarms include those about the lines of proofs, which take their share first.

Both probabilities are those of Student's t test, which takes the mean over seeds to be normal.
"""

from dataclasses import replace
from functools import cache
from itertools import count
from math import sqrt

lazy from scipy.special import nctdtr, stdtrit

from theory.catalogue import THEOREMS
from theory.common import choices
from theory.testbed.recursions.compressed import RANDOM_COMPRESSORS
from theory.testbed.trial import Trial
from theory.verify.lines.verdict import FALSE_ALARM
from theory.verify.suite import STEP_INEQUALITIES, TRIALS

ERROR_RATE = 0.005  # of one `make verify-theory`
JUDGEMENTS = 2  # of each trial: one by `theory verify`, and one by `bench verify`
# Every negative control exceeds its bound by at least this many standard deviations of one seed.
MIN_EFFECT = 2.0
SEEDS_WITHOUT_RANDOMNESS = 2  # equal runs, whose confidence intervals have no width


def false_line_probability() -> float:
    """Return a bound on the probability that a true line of the catalogue is called false."""
    return FALSE_ALARM * len(THEOREMS)


def false_alarm_level() -> float:
    """Return the probability with which one test rejects an inequality that is attained."""
    regular = [trial for trial in TRIALS if trial.control is None]
    steps_of_proofs = sum(len(STEP_INEQUALITIES[trial.theorem].by_name) for trial in regular)
    bounds = len(regular)
    left_for_trials = ERROR_RATE / 2 - false_line_probability()
    return left_for_trials / (JUDGEMENTS * (steps_of_proofs + bounds))


def coverage() -> float:
    """Return the two-sided coverage of intervals whose lower limits have `false_alarm_level`."""
    return 1 - 2 * false_alarm_level()


def miss_probability(seeds: int, effect: float = MIN_EFFECT) -> float:
    """Return the probability of missing an excess of `effect` standard deviations."""
    critical_value = stdtrit(seeds - 1, 1 - false_alarm_level())
    return float(nctdtr(seeds - 1, effect * sqrt(seeds), critical_value))


@cache
def required_seeds() -> int:
    """Return the fewest seeds with which negative controls are missed rarely enough."""
    controls = sum(trial.control is not None for trial in TRIALS)
    allowed = ERROR_RATE / 2 / (JUDGEMENTS * controls)
    return next(seeds for seeds in count(2) if miss_probability(seeds) <= allowed)


def is_random(trial: Trial) -> bool:
    """Whether the run that `trial` executes depends on the seed."""
    executed = trial.with_fault()
    has_server = executed.staleness is not None or executed.ssp_staleness is not None
    return (
        executed.options.get("sigma2") != 0
        or executed.compressor in RANDOM_COMPRESSORS
        or executed.initialization == choices.DISTINCT_STARTS
        or executed.gossip == choices.PAIRWISE
        or has_server
    )


def with_required_seeds(trial: Trial) -> Trial:
    """Return the trial with the number of seeds on which the commands judge it."""
    return replace(trial, seeds=required_seeds() if is_random(trial) else SEEDS_WITHOUT_RANDOMNESS)
