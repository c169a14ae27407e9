"""Programs read theory-report.json by its keys, so these do not follow the fields' names."""

import pytest

from theory.verify.report import as_json, verify


@pytest.mark.slow
def test_a_report_keeps_its_stored_keys():
    report = as_json(verify("delay-stability", quick=True))
    assert "unfounded" in report
    assert {"basis", "derived", "mutants", "noticed", "problems"} <= report["symbolic"].keys()
    control = report["controls"][0]
    assert {"stages", "exact"} <= control.keys()
    assert control["trial"]["control"]["run"] == {"late": 20}
