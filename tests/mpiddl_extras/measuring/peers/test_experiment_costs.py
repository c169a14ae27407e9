"""The plain loop of `peers --only experiments` trains what mpiddl trains."""

import pytest

pytest.importorskip("torch")

from mpiddl_extras.measuring.peers import experiment_script as script  # noqa: E402
from mpiddl_extras.measuring.peers.experiments import MAX_ACCURACY_DIFFERENCE  # noqa: E402

pytestmark = pytest.mark.slow


def test_both_sides_reach_the_same_accuracy_unless_one_trains_less():
    case = script.CASES["simulate"]._replace(workers=2, drawn=2, rounds=2, batch=64)
    accuracy, evaluated = script.with_mpiddl(case)
    assert evaluated == {0, 2}
    near = pytest.approx(accuracy, abs=MAX_ACCURACY_DIFFERENCE)
    assert script.with_plain_loop(case, evaluated) == near
    assert script.with_plain_loop(case._replace(period=1), evaluated) != near
