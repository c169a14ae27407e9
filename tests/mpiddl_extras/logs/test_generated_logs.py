"""Generated logs give the curve that was written, and none that diverges passes."""

from contextlib import suppress

import pytest
from hypothesis import HealthCheck, given, settings

from mpiddl_extras.logs.check import check
from mpiddl_extras.logs.verdict import Verdict
from tests.mpiddl_extras.logs.log_results import advised_readings, points
from tests.mpiddl_extras.logs.log_samples import (
    HARMFUL_CLOSINGS,
    HARMLESS_CLOSINGS,
    SHAPES,
    scripted_log,
    scripted_logs,
)
from tests.sampling import FULL
from theory.common.errors import InputError

pytestmark = pytest.mark.slow
PLAINEST = {name: values[0] for name, values in SHAPES.items()}


@settings(max_examples=1000 if FULL else 40, suppress_health_check=list(HealthCheck))
@given(scripted_logs())
def test_the_advice_leads_to_the_curve_and_past_no_wrong_verdict(tmp_path, sample):
    shape = sample.shape
    path = tmp_path / "run.log"
    path.write_text(sample.text)

    for _, log in advised_readings(path):
        if shape["ending"] != "converges":
            with suppress(InputError):
                assert check(log, "bsp-nonconvex", f_star=0)[0].verdict is not Verdict.HOLDS
        curves = [[(int(step), float(loss)) for step, loss in run] for run in points(log)]
        if repr(curves) == repr(sample.curves):  # NaN is unequal to itself
            return

    pytest.fail("no advice leads to the curve")


@settings(max_examples=1000 if FULL else 20, suppress_health_check=list(HealthCheck))
@given(scripted_logs(closing=HARMLESS_CLOSINGS + HARMFUL_CLOSINGS, ending=["nan", "inf", "grows"]))
def test_no_advised_reading_of_a_diverged_log_holds_whatever_closes_it(tmp_path, sample):
    path = tmp_path / "run.log"
    path.write_text(sample.text)

    for _, log in advised_readings(path):
        with suppress(InputError):
            assert check(log, "bsp-nonconvex", f_star=0)[0].verdict is not Verdict.HOLDS
        if [len(run) for run in points(log)] == [len(curve) for curve in sample.curves]:
            break


@pytest.mark.parametrize("closing", HARMLESS_CLOSINGS + HARMFUL_CLOSINGS, ids=lambda x: x[-40:])
@pytest.mark.parametrize(
    "choices", [{}, {"counter": "Epoch"}, {"layout": "before", "name": "train loss"}], ids=str
)
def test_only_a_harmful_closing_line_costs_the_pass(read, choices, closing):
    log = read(scripted_log(PLAINEST | choices | {"closing": closing}).text)
    holds = check(log, "bsp-nonconvex", f_star=0)[0].verdict is Verdict.HOLDS
    assert holds == (closing in HARMLESS_CLOSINGS)


@pytest.mark.parametrize("closing", HARMLESS_CLOSINGS, ids=lambda x: x[-40:])
@pytest.mark.parametrize("ending", ["nan", "grows"])
def test_no_closing_line_hides_a_divergence(read, ending, closing):
    choices = {"ending": ending, "closing": closing.format(loss=0.08)}
    log = read(scripted_log(PLAINEST | choices).text)
    assert check(log, "bsp-nonconvex", f_star=0)[0].verdict is Verdict.FAILS


def test_a_whole_final_loss_is_not_taken_for_the_step(tmp_path):
    choices = {"layout": "sentence", "counter": "Epoch", "separator": "=", "ending": "grows"}
    sample = scripted_log(PLAINEST | choices | {"closing": "Final loss: {loss}", "bad_points": 1})
    assert sample.text.endswith("17000.0\n")
    path = tmp_path / "run.log"
    path.write_text(sample.text)

    assert [len(sample.curves[0])] in (
        [len(run) for run in points(log)] for _, log in advised_readings(path)
    )
