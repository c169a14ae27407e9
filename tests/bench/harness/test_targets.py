from math import isnan

import numpy as np
import pytest

from bench.harness.jobs import Job, Outcome
from bench.harness.targets import Target, cost_to_target
from bench.harness.variants import parse_spec
from mpiddl.problems import problem
from mpiddl.runtime.record import COLUMNS, Curve
from mpiddl.train import Run

BSP = parse_spec("bsp")


def outcome(losses, seconds=1.0, nbytes=10.0, name="iso") -> Outcome:
    """Return a synthetic outcome with one snapshot per round."""
    rows = []
    for clock, loss in enumerate(losses):
        row = dict.fromkeys(COLUMNS, 0.0)
        row |= {"clock": clock, "loss": loss, "seconds": clock * seconds, "bytes": clock * nbytes}
        rows.append(tuple(float(row[name]) for name in COLUMNS))
    run = Run(BSP.variant(0.1), problem(name, 2, 0), len(losses) - 1, 1)
    diverged = not np.isfinite(losses[-1])
    return Outcome(Job("x", run), Curve(tuple(rows)), diverged, 0, 0)


def test_without_a_target_there_is_no_cost():
    diverged = outcome([1.0, float("nan")])
    assert cost_to_target([diverged], None) is None


@pytest.mark.parametrize(("target", "clock"), [(9, 0), (8.75, 0.25), (7, 2), (5, 4), (4.9, None)])
def test_the_target_is_reached_between_two_snapshots(target, clock):
    took = cost_to_target([outcome([9, 8, 7, 6, 5])], Target(target, "given"))
    if clock is None:
        assert took is None
    else:
        assert (took.seconds, took.bytes) == (clock, 10.0 * clock)


@pytest.mark.parametrize("error", [-1e-5, 1e-5])
def test_a_curve_that_just_misses_a_snapshot_pays_no_whole_interval(error):
    took = cost_to_target([outcome([9, 8, 7 + error, 6])], Target(7.0, "given"))
    assert took.seconds == pytest.approx(2, abs=1e-4)


def test_seeds_are_judged_by_their_mean():
    both = [outcome([9, 8, 0], seconds=1.0), outcome([9, 8, 4], seconds=3.0)]
    assert cost_to_target(both, Target(2.0, "given")).seconds == 4.0
    assert cost_to_target(both, Target(1.9, "given")) is None


def test_a_run_can_reach_the_target_before_it_diverges():
    took = cost_to_target([outcome([9, 1, float("nan")])], Target(2.0, "given"))
    assert took.seconds == 7 / 8
    assert not isnan(took.bytes)


def test_f_star_is_subtracted():
    objective = problem("breast_cancer", 2, 0)
    f_star = objective.constants.f_star
    runs = [outcome([1.0, f_star + 0.5], name="breast_cancer")]
    seconds = cost_to_target(runs, Target(0.51, "given")).seconds
    assert seconds == pytest.approx(1 - 0.01 / (0.5 - f_star))
    assert cost_to_target(runs, Target(0.49, "given")) is None
