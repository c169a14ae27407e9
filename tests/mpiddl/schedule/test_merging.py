"""Layer merging minimizes the finish time, then the number of messages."""

from itertools import combinations, pairwise

import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.schedule import schedules
from mpiddl.schedule.merged import merge
from mpiddl_extras.planning.survey.methods import mg_wfbp_plan


def finish_time(case, groups):
    """Return when the last message completes; messages are sequential, last layer first."""
    nbytes, ready, alpha, beta = case
    time = 0.0
    for group in reversed(groups):
        time = max(time, ready[group[0]]) + alpha + beta * sum(nbytes[i] for i in group)
    return time


def plans(layers):
    """Yield all 2^(L-1) ways to merge, those of fewest messages first."""
    for messages in range(layers):
        for cuts in combinations(range(1, layers), messages):
            yield [range(*pair) for pair in pairwise([0, *cuts, layers])]


def cases(most):
    """Generate small integer sizes and times, so that ties are frequent and exact."""
    layers = st.lists(st.tuples(st.integers(1, 9), st.integers(0, 6)), min_size=1, max_size=most)
    return st.tuples(layers, st.integers(0, 9), st.sampled_from([0.0, 0.25, 1.0])).map(
        lambda drawn: (
            [size for size, _ in drawn[0]],
            [float(sum(time for _, time in drawn[0][i:])) for i in range(len(drawn[0]))],
            float(drawn[1]),
            drawn[2],
        )
    )


def check(case):
    found, best = (
        merge(*case),
        min(plans(len(case[0])), key=lambda groups: finish_time(case, groups)),
    )
    assert finish_time(case, found) == finish_time(case, best)
    assert len(found) == len(best)
    assert finish_time(case, best) <= finish_time(case, mg_wfbp_plan(*case))


@pytest.mark.slow
@given(cases(7))
@example(([1] * 12, [float(i) for i in range(24, 0, -2)], 3.0, 1.0))
def test_merge_matches_exhaustive_search(case):
    check(case)


@settings(max_examples=3)
@given(cases(12))
def test_merge_matches_exhaustive_search_up_to_twelve_layers(case):
    check(case)


def test_published_heuristic_can_be_suboptimal():
    case = [1, 2, 6], [3.5, 1.5, 0.0], 2.0, 0.25
    assert finish_time(case, merge(*case)) == 6.25 < finish_time(case, mg_wfbp_plan(*case)) == 7.75


LAYERS = Layout(("a", "b", "c"), ((1000,), (10,), (1000,)))


def test_measured_times_come_from_a_file(tmp_path):
    path = tmp_path / "times"
    path.write_text("0.5  # a\n0.1\n0.3\n", "utf-8")
    schedule = schedules.parse(f"merged:{path},alpha=0.2,beta=1e-06")
    assert np.allclose(schedule.ready_times(LAYERS), [0.9, 0.4, 0.3])
    assert [bucket.layers for bucket in schedule.plan(LAYERS, 8).buckets] == [range(1), range(1, 3)]
    for text in ("0.1\n0.2\n", "0.1\n-1\n0.2\n", "0.1\nnan\n0.2\n"):
        path.write_text(text, "utf-8")
        with pytest.raises(ConfigurationError, match="2 times for 3 layers|times, line 2"):
            schedule.plan(LAYERS, 8)
    for text in (f"{path}.absent", path.parent):
        with pytest.raises(ConfigurationError, match="the file cannot be read"):
            schedules.parse(f"merged:{text},alpha=1,beta=1").plan(LAYERS, 8)


@pytest.mark.parametrize("text", ["-1,alpha=1,beta=1", "1,alpha=yes,beta=1", "1,alpha=1,beta=inf"])
def test_invalid_times_are_rejected(text):
    with pytest.raises(ConfigurationError, match="finite and at least 0"):
        schedules.parse(f"merged:{text}")
