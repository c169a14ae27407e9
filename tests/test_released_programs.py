"""Made-up rules and subclasses give their right answers.

`released/0.5.0/subclasses.json` was recorded with that release and must not be regenerated.
"""

import json
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.launcher import ROOT, environment
from tests.released.compare import (
    CORRECTIONS,
    REFUSED,
    WRONG,
    Checkout,
    agree,
    python_of,
    report,
    results_of,
    rule_result,
)
from tests.released.rule_files import UPDATES, rule_file, rule_files

RULES = rule_files(mixtures=16)
RECORDED = Path(__file__).parent / "released" / "0.5.0" / "subclasses.json"
# In a process of its own, since the programs register components.
RUN_SUBCLASSES = """
import json, sys
from mpiddl.compression import gaussiank, sparse
from tests.released.compare import subclass_results

# The recorded runs of gaussiank kept the last threshold where it now takes the exact top k.
tried = []
def indices_above(v, threshold):
    tried.append(sparse.indices_above(v, threshold))
    return tried[-1]
gaussiank.indices_above = indices_above
gaussiank.topk_indices = lambda v, k: tried[-1]

print(json.dumps(subclass_results(seeds=1, with_torch=sys.argv[1] == "True")))
"""


@pytest.mark.slow
@pytest.mark.parametrize("name", RULES)
def test_a_rule_runs_as_its_plain_spelling(name):
    (result,) = results_of({name: RULES[name]}, rule_result).values()
    assert not isinstance(result, str), result


def test_another_algorithm_is_noticed():
    source = rule_file({"first round": "flag"}, UPDATES[0]).replace("state.v is None", "False")
    assert results_of({"never first": source}, rule_result) == {"never first": WRONG}


def test_a_checkout_runs_in_its_own_environment(tmp_path, capsys):
    assert python_of(tmp_path) == sys.executable
    assert "has no .venv" in capsys.readouterr().out

    own = tmp_path / ".venv" / "bin" / "python"
    own.parent.mkdir(parents=True)
    own.symlink_to(sys.executable)
    assert python_of(tmp_path) == own


def test_a_comparison_of_nothing_is_a_fault():
    working = Checkout("", "0.9.0", {"proofs": {"covered": [1], "not covered": REFUSED}})
    broken = Checkout("", "0.9.0", {"proofs": {"covered": "KeyError", "not covered": "KeyError"}})
    assert report([broken, working]) == 1
    assert report([broken, working, working]) == 0


@pytest.mark.parametrize(
    ("kind", "name", "history", "faults"),
    [
        ("subclasses", "topk:0.25", {"0.9.0": [1], "today": [1]}, 0),
        ("subclasses", "topk:0.25", {"0.9.0": [1], "today": [2]}, 1),
        ("subclasses", "topk:0.25", {"0.9.0": [1], "today": [1, 1]}, 1),
        ("subclasses", "topk:0.25", {"0.9.0": [1], "0.10.0": [2], "today": [2]}, 1),
        ("subclasses", "gaussiank:0.25", {"0.9.0": [1], "today": [2]}, 0),
        ("subclasses", "gaussiank:0.25", {"0.9.0": [1], "0.10.0": [2], "today": [2]}, 0),
        ("subclasses", "gaussiank:0.25", {"0.9.0": [1], "0.10.0": [2], "today": [1]}, 1),
        ("subclasses", "gaussiank:0.25", {"0.9.0": [1], "today": REFUSED}, 1),
        ("proofs", "schedule", {"0.9.0": REFUSED, "today": REFUSED}, 0),
        ("proofs", "schedule", {"0.9.0": REFUSED, "today": [1]}, 0),
        ("proofs", "schedule", {"0.9.0": [1], "0.10.0": REFUSED, "today": REFUSED}, 1),
        ("proofs", "schedule", {"0.9.0": REFUSED, "today": "KeyError"}, 1),
        ("rules", "counter", {"0.9.0": REFUSED, "today": REFUSED}, 1),
        ("rules", "counter", {"0.9.0": WRONG, "today": WRONG}, 1),
    ],
)
def test_only_corrections_and_former_refusals_are_no_fault(kind, name, history, faults):
    checkouts = [
        Checkout(version, version, {kind: {name: result, "another": [0]}})
        for version, result in history.items()
    ]
    assert report(checkouts) == faults


def test_a_refusal_is_told_from_a_crash():
    sources = {"refusal": "import mpiddl; mpiddl.Variant.parse('nothing')", "crash": "{}[0]"}
    results = results_of(sources, rule_result)
    assert results["refusal"].startswith(REFUSED)
    assert results["crash"] == "KeyError: 0"


@pytest.mark.parametrize(("start", "release"), CORRECTIONS.items())
def test_the_changelog_lists_each_correction(start, release):
    changes = (ROOT / "CHANGELOG.md").read_text("utf-8").partition(f"\n## {release} ")[2]
    assert f"`{start.rstrip(':')}`" in changes.partition("\n## ")[0]


@pytest.mark.slow
def test_subclasses_give_the_results_of_an_earlier_release():
    with_torch = find_spec("torch") is not None
    command = [sys.executable, "-c", RUN_SUBCLASSES, str(with_torch)]
    done = subprocess.run(
        command, cwd=ROOT, env=environment(), capture_output=True, text=True, timeout=600
    )
    assert done.returncode == 0, done.stderr
    results = json.loads(done.stdout)
    recorded = json.loads(RECORDED.read_text("utf-8"))
    compared = recorded.keys() if with_torch else recorded.keys() & results.keys()
    assert len(compared) > 100
    changed = {name: results[name] for name in compared if not agree(results[name], recorded[name])}
    assert changed == {}
