"""The name of a shipped rule means that rule, with or without options."""

import json
from functools import partial

import pytest

import mpiddl
from mpiddl.rules import SHIPPED
from mpiddl_extras.rules.commands.prove.command import main as prove
from mpiddl_extras.rules.commands.prove.migrate import upgrade
from mpiddl_extras.rules.runs.derived import _with_step_size, variant_of
from mpiddl_extras.rules.runs.derived.simulation import STEP_SIZE, TOLERANCE, differences
from mpiddl_extras.rules.runs.lookup.matching import AT_OTHER_OPTIONS, equal_variant
from mpiddl_extras.rules.runs.named import names_variant
from mpiddl_extras.rules.runtime.names import ShippedRule, function_of, options_of


@pytest.mark.parametrize("name", SHIPPED)
def test_spelling_out_a_default_changes_nothing(name):
    for option, value in options_of(SHIPPED[name]).items():
        if not isinstance(value, tuple):
            text = f"{name}:{option}={json.dumps(value) if isinstance(value, str) else value}"
            assert not names_variant(text)
            assert function_of(text) is SHIPPED[name]
    assert not names_variant(f"{name}:lr=0.3")
    assert ShippedRule.parse(f"{name}:lr=0.3") == (name, {}, 0.3)


@pytest.mark.parametrize(
    "text",
    ["recipe:fedavg:period=4", "qsgd:4", "qsgd:levels=4", "d2:graph=ring", "easgd:beta=0.5 / int8"],
)
def test_recipes_and_variant_strings_are_no_rules(text):
    assert names_variant(text)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("fedavg:compressor=int8", "recipe:fedavg:compressor=int8"),
        ("fedavg:period=four", "number"),
        ("fedavg:period=2,period=3", "twice"),
        ("fedavg:0.1,2", "twice"),
        ("fedavg:-1", "lr"),
        ("FedAvg:period=2", "did you mean 'fedavg'"),
    ],
)
def test_what_the_rule_does_not_take_is_refused(text, cause):
    with pytest.raises(mpiddl.ConfigurationError, match=cause):
        mpiddl.compare_rules([text])


@pytest.mark.slow
def test_a_comparison_runs_the_rule_at_the_options_and_step_size_of_its_name():
    rules = {
        "name": "fedavg:0.2,fraction=0.25",
        "partial": partial(SHIPPED["fedavg"], fraction=0.25),
        "recipe": "recipe:fedavg:0.2",
    }
    result = mpiddl.compare_rules(rules, sweep={"partial.lr": [0.2]}, steps=8, runs=4, target=0.1)
    named, bound, recipe = (row["final_gap"] for row in result.rows)
    assert named == bound != recipe


@pytest.mark.slow
@pytest.mark.parametrize("name", AT_OTHER_OPTIONS)
def test_a_rule_equals_its_variant_at_other_options(name):
    defaults = options_of(SHIPPED[name])
    others = {key: 3 if isinstance(value, int) else 0.3 for key, value in defaults.items()}
    rule = ShippedRule(name, others, None)
    variant = _with_step_size(equal_variant(rule), STEP_SIZE)
    assert differences(rule.function, variant, 4).points <= TOLERANCE
    assert differences(SHIPPED[name], variant, 4).points > TOLERANCE


@pytest.mark.slow
def test_the_theory_of_a_name_is_that_of_its_rule():
    assert mpiddl.theory_of("fedavg:period=4").theorem is None
    found = mpiddl.theory_of("local_sgd:period=2")
    assert found.values["H"] == 2
    variables = {}
    exec(found.rule, variables)
    assert options_of(variables["local_sgd"]) == {"period": 2}


@pytest.mark.parametrize("name", ["fedavg:period=8", "d_psgd:0.1", "qsgd:levels=2"])
def test_a_certificate_of_format_1_keeps_its_algorithm(name):
    stored = {"format": 1, "rule": name, "options": {}}
    upgraded = upgrade(stored)["rule"]
    assert names_variant(upgraded)
    assert variant_of(upgraded)[0] == variant_of(name)[0]
    assert upgrade(stored | {"format": 2})["rule"] == name


@pytest.mark.slow
def test_a_certificate_of_a_rule_with_options_is_checked(tmp_path, capsys):
    path = tmp_path / "proofs.json"
    assert prove(["momentum:beta=0.25", "--save", str(path)]) == 0
    capsys.readouterr()
    assert prove(["--check", str(path)]) == 0
    assert "beta=0.25" in capsys.readouterr().out
