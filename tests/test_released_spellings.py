"""Files with a spelling that is now refused, or with a former default, still open."""

import json
import shutil
from pathlib import Path

import numpy as np
import pytest

import mpiddl
from bench.compare.sweep import migrate as sweep_migrate
from bench.output.migrate import upgrade
from bench.output.schema import StoredRun
from mpiddl.checkpoint.migrate import upgrade_variant
from mpiddl_extras.rules.commands.prove.command import main as prove
from tests.released.spellings.write import RECIPES, RESPELLED, STEPS, TARGET, train

FOLDER = Path(__file__).parent / "released/spellings"


def resumed(name, variant, folder, steps):
    with mpiddl.Trainer(np.zeros_like(TARGET), variant) as trainer:
        trainer.load(shutil.copytree(FOLDER / name, folder / name))
        assert trainer.steps == STEPS
        train(trainer, steps)
        return trainer.params.copy()


@pytest.mark.parametrize("name", RESPELLED)
def test_a_checkpoint_resumes_under_the_offered_spelling(name, tmp_path):
    _, variant = RESPELLED[name]
    with mpiddl.Trainer(np.zeros_like(TARGET), variant) as uninterrupted:
        train(uninterrupted, 2 * STEPS)
        expected = uninterrupted.params.copy()
    np.testing.assert_allclose(resumed(name, variant, tmp_path, STEPS), expected, atol=1e-6)


@pytest.mark.parametrize("name", RECIPES)
def test_a_checkpoint_of_a_former_default_converges_by_the_same_call(name, tmp_path):
    model = resumed(name, f"recipe:{RECIPES[name]}", tmp_path, 100)
    assert np.mean((model - TARGET) ** 2) < 0.01


@pytest.mark.parametrize(
    ("name", "variant"),
    [
        ("ratio", "ps:down=diff+topk:1.0 / ef+topk:0.5"),
        ("adam", "efg+topk:0.5 / adam:0.02"),
        ("gamma", "gossip:ring,gamma=0.1 / diff+topk:0.1"),
        ("qsgd", "recipe:qsgd:sparse=yes,bucket=5120"),
    ],
)
def test_another_algorithm_is_still_refused(name, variant, tmp_path):
    with pytest.raises(mpiddl.CheckpointError, match="another run"):
        resumed(name, variant, tmp_path, 0)


def test_a_replay_gets_the_spelling_of_what_it_ran():
    replay = upgrade("replay", {"variant": "asp / ps / ef+topk:1 / whole / adam:0.01"})
    assert replay["variant"] == "asp / ps / ef+topk:1.0 / whole / adam:0.01>sgd:1"


@pytest.mark.parametrize("text", ["ssp:1 / ef+powersgd:1 / sgd:1", "topk:1e-3*qsgd:1", "unknown"])
def test_other_stored_variants_stay_as_they_are(text):
    assert upgrade_variant(text) == text


@pytest.mark.slow
def test_certificates_pass_the_check():
    path = FOLDER / "certificates.json"
    assert "topk:1" in {entry["options"]["compressor"] for entry in json.loads(path.read_text())}
    assert prove(["--check", str(path)]) == 0


def test_a_sweeps_runs_get_the_spelling_of_what_they_ran():
    run = StoredRun({"variant": "bsp / allreduce / topk:1 / whole / sgd:0.1"}, {}, False, [], [])
    (upgraded,) = sweep_migrate.upgrade([run])
    assert upgraded.settings["variant"] == str(mpiddl.Variant.parse("topk:1.0"))


@pytest.mark.slow
def test_a_rules_state_gets_it_everywhere_but_in_the_rules_own_values():
    pytest.importorskip("torch")
    from mpiddl_extras.pytorch.saving import migrate

    def saved(version, compressor):
        worker = {"state": ["list", ["gtopk:1"]], "memory": ["tuple", [["list", [compressor, 3]]]]}
        settings = [f"format {version}", f"compressor={compressor}", "seed=3"]
        return {"settings": settings, "worker": worker, "frozen": ()}

    assert migrate.upgrade_rule_state(saved(1, "gtopk:1")) == saved(2, "gtopk:1.0") | {"seed": 3}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("saved", "ours", "needs_format_1"),
    [("ef+qsgd", "ecq+qsgd", True), ("gossip:ring,gamma=1", "gossip:ring", False)],
)
def test_only_a_state_dict_without_a_format_has_former_spellings(saved, ours, needs_format_1):
    pytest.importorskip("torch")
    from mpiddl_extras.pytorch.saving.migrate import upgrade_training_state

    variant = mpiddl.Variant.parse(ours)
    state = {"settings": json.dumps({"variant": str(mpiddl.Variant.parse(saved))}), "tree": "{}"}

    def fits(state):
        settings = upgrade_training_state(state, {}, variant)["settings"]
        return json.loads(settings)["variant"] == str(variant)

    assert fits(state)
    assert fits(state | {"format": 3}) != needs_format_1
