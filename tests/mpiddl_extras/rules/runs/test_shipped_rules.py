"""The shipped rules: how they are imported, and that every call and command takes their names."""

import inspect
import json
import subprocess
import sys

import pytest

import mpiddl
import mpiddl.rules
from mpiddl.rules import gallery, survey
from mpiddl_extras.rules.commands.prove.command import main as prove


@pytest.mark.parametrize("module", [survey, gallery])
def test_every_rule_is_one_object_under_all_its_import_paths(module):
    for name, function in inspect.getmembers(module, inspect.isfunction):
        if not name.startswith("_"):
            assert name in mpiddl.rules.__all__
            assert getattr(mpiddl.rules, name) is function


@pytest.mark.slow
def test_calls_take_a_name():
    assert mpiddl.prove_rule("sgd").bound == mpiddl.prove_rule(survey.sgd).bound
    assert mpiddl.analyse_rule("delayed_sgd", "iso", workers=2, steps=16).rule == "delayed_sgd"


@pytest.mark.slow
@pytest.mark.parametrize("call", [mpiddl.prove_rule, mpiddl.analyse_rule])
def test_a_misspelled_name_gets_a_suggestion(call):
    with pytest.raises(mpiddl.ConfigurationError, match="unknown rule.*local_sgd"):
        call("local_sdg")


@pytest.mark.slow
@pytest.mark.parametrize("words", [["delayed_sgd"], ["--rule", "delayed_sgd"]])
def test_theory_prove_takes_a_name(words, tmp_path, capsys):
    saved = str(tmp_path / "proof.json")
    assert prove([*words, "--save", saved]) == 0
    assert capsys.readouterr().out.startswith("delayed_sgd")
    assert prove(["--check", saved]) == 0


def test_a_file_comes_before_a_name(tmp_path, monkeypatch, capsys):
    rule = "def mine(worker, state, lr):\n    state.x -= lr * worker.mean(worker.grad(state.x))\n"
    (tmp_path / "d2").write_text(rule)
    monkeypatch.chdir(tmp_path)
    assert prove(["d2"]) == 0
    assert capsys.readouterr().out.startswith("mine")


@pytest.mark.slow
def test_bench_rule_takes_a_name(tmp_path):
    words = ["bench", "rule", "delayed_sgd", "--problem", "iso", "--workers", "2", "--steps", "16"]
    command = [sys.executable, "-m", "mpiddl", *words, "--out", str(tmp_path)]
    subprocess.run(command, check=True, timeout=300)
    rules = json.loads((tmp_path / "rules.json").read_text())
    assert [rule["rule"] for rule in rules] == ["delayed_sgd"]
