"""Generated logs give the curve that was written, and none that diverges passes."""

from contextlib import suppress

import pytest
from hypothesis import HealthCheck, assume, given, settings

from tests.sampling import FULL
from tests.theory.questions.log_results import advised_readings, points
from tests.theory.questions.log_samples import scripted_logs
from theory.questions.check import Verdict, check
from theory.questions.constants import InputError

pytestmark = pytest.mark.slow


@settings(max_examples=1000 if FULL else 40, suppress_health_check=list(HealthCheck))
@given(scripted_logs())
def test_the_advice_leads_to_the_curve_and_past_no_wrong_verdict(tmp_path, sample):
    shape = sample.shape
    path = tmp_path / "run.log"
    path.write_text(sample.text)

    for options, log in advised_readings(path):
        # --restarts continue declares several runs to be one, which recovers from a divergence.
        joins_runs = shape["runs"] > 1 and "restarts" in options
        if shape["ending"] != "converges" and not joins_runs:
            with suppress(InputError):
                assert check(log, "bsp-nonconvex", f_star=0)[0].verdict is not Verdict.HOLDS
        curves = [[(int(step), float(loss)) for step, loss in run] for run in points(log)]
        if repr(curves) == repr(sample.curves):  # NaN is unequal to itself
            return

    # One last line with other words may be a summary, like "Final loss: 0.1".
    assume(shape["changed_lines"] > 1 or not any(shape["prefixes"]))
    pytest.fail("no advice leads to the curve")
