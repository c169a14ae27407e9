"""The recipes meet their papers' claims as stored, and not without their mechanisms."""

from dataclasses import replace
from math import inf, log2
from pathlib import Path

import pytest

from mpiddl.problems.fashion import FOLDER
from tests.recipe_claims.claims import FOLLOW_UP, judge, read_claims, tune, variant_at
from tests.recipe_claims.runs import Result, Store, train

CLAIMS = read_claims()
UNSEEN_SEED = 3
# Each is the claim's variant without its mechanism.
SWITCHED_OFF = {
    "slowmo_momentum": "slowmo:period=8,beta=0",
    "ef_signsgd_feedback": "bsp / allreduce / ef:0.001+sign / whole / sgd:RATE",
    "pipe_sgd_overlap": "pipe_sgd:staleness=0",
    "ecq_sgd_saving": "ecq_sgd:levels=4,bucket=4096",
}


def runnable_claim(name):
    if CLAIMS[name].setup.problem == "fashion_mlp" and not Path(FOLDER).is_dir():
        pytest.skip("needs Debian's dataset-fashion-mnist")
    return CLAIMS[name]


@pytest.mark.slow
def test_the_stored_runs_are_of_todays_recipes_and_each_miss_is_explained():
    store = Store()
    verdicts = [judge(claim, store.read) for claim in CLAIMS.values()]

    assert store.used == set(store.results)
    for verdict in verdicts:
        needs_note = bool(verdict.missed) and verdict.claim.group != FOLLOW_UP
        assert bool(verdict.claim.note) == needs_note, verdict.claim.name


@pytest.mark.slow
@pytest.mark.parametrize("name", SWITCHED_OFF)
def test_a_claim_holds_on_a_new_seed_but_not_without_its_mechanism(name):
    claim = runnable_claim(name)
    stored = judge(claim, Store().read)

    def run(text, rate):
        return train(variant_at(text, rate, claim.setup), claim.setup, UNSEEN_SEED)

    baseline = run(claim.baseline, stored.baseline.rate)
    assert not claim.missed_limits(run(claim.variant, stored.recipe.rate), baseline)
    assert claim.missed_limits(run(SWITCHED_OFF[name], stored.recipe.rate), baseline)


@pytest.mark.slow
@pytest.mark.parametrize("name", CLAIMS)
def test_a_stored_run_can_be_repeated(name):
    claim = runnable_claim(name)
    stored = judge(claim, Store().read).recipe
    result = train(variant_at(claim.variant, stored.rate, claim.setup), claim.setup, seed=0)
    # Another processor rounds differently, which can act like another seed.
    assert result == pytest.approx(stored.results[0], rel=0.2)


@pytest.mark.parametrize("architecture", ["allreduce", "allreduce:reduce=scatter", "gossip:ring"])
def test_the_saving_per_message_does_not_depend_on_the_route(architecture):
    setup = replace(CLAIMS["slowmo_momentum"].setup, workers=4, steps=4)
    variant = variant_at(f"bsp / {architecture} / natural / whole / sgd:RATE", 0.1, setup)
    assert train(variant, setup, seed=0).message_saving == pytest.approx(32 / 9, rel=0.01)


@pytest.mark.parametrize("start", [1 / 16, 1, 32])
def test_tuning_finds_the_best_step_size_also_from_one_that_diverges(start):
    assert tune(lambda rate: abs(log2(rate)) if rate < 4 else inf, start) == 1


def test_a_baseline_that_diverged_proves_nothing():
    assert CLAIMS["slowmo_momentum"].missed_limits(Result(loss=0.1), Result()) == ["loss"]


def test_a_run_is_kept_until_its_setup_changes_or_it_is_asked_for_again(tmp_path):
    path = tmp_path / "runs.csv"
    setup = replace(CLAIMS["slowmo_momentum"].setup, workers=2, steps=2)
    run = variant_at("s_sgd", 0.1, setup), setup, 0
    result = Store(path).read_or_train(*run, again=False)
    path.write_text(path.read_text().replace(f"{result.loss:.7g}", "99"))

    assert Store(path).read_or_train(*run, again=False).loss == 99
    assert Store(path).read_or_train(*run, again=True) == result
    with pytest.raises(LookupError, match="has not run"):
        Store(path).read(run[0], replace(setup, batch=8), 0)
