"""Made-up rules give their right answers."""

import pytest

from tests.mpiddl_extras.rules.runs.rule_files import UPDATES, rule_file, rule_files
from tests.mpiddl_extras.rules.runs.rule_results import (
    REFUSED,
    WRONG,
    results_of,
    rule_result,
)

RULES = rule_files(mixtures=16)


@pytest.mark.slow
@pytest.mark.parametrize("name", RULES)
def test_a_rule_runs_as_its_plain_spelling(name):
    (result,) = results_of({name: RULES[name]}, rule_result).values()
    assert not isinstance(result, str), result


def test_another_algorithm_is_noticed():
    source = rule_file({"first round": "flag"}, UPDATES[0]).replace("state.v is None", "False")
    assert results_of({"never first": source}, rule_result) == {"never first": WRONG}


def test_a_refusal_is_told_from_a_crash():
    sources = {"refusal": "import mpiddl; mpiddl.Variant.parse('nothing')", "crash": "{}[0]"}
    results = results_of(sources, rule_result)
    assert results["refusal"].startswith(REFUSED)
    assert results["crash"] == "KeyError: 0"
