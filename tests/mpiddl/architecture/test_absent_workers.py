"""If all workers have the same loss, an absent one does not keep the others from its minimum."""

from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from mpiddl.architecture.stale_gossip import SKIPPED, ReceivedModels
from mpiddl.comm.simulated import Network
from mpiddl.event_log import CATCH_UP_LOG, replay_order_of
from mpiddl.runtime import catch_up
from tests.absences import STEP_SIZE, STEPS, TOLERANCE, VARIANTS, never_waits

NETWORK = Network(1e-3, 1e-9)
# The rounds of worker 0, and the seconds of each of its steps. Those of the others take 1 second.
ABSENCES = {
    "slow": (STEPS // 4, lambda step: 4),
    "paused": (STEPS, lambda step: 1000 if step == 2 else 1),
    "late": (STEPS, lambda step: 1000 if step == 0 else 1),
    "finished": (1, lambda step: 1),
}


def job(variant, absence):
    rounds, seconds = ABSENCES[absence]
    return mpiddl.Run(
        mpiddl.Variant.parse(f"{variant} / sgd:{STEP_SIZE}"),
        mpiddl.problem("iso", 4, seed=0, sigma2=0.0),
        STEPS,
        eval_every=STEPS,
        compute_seconds=lambda worker, step: 1 if worker else seconds(step),
        rounds_per_worker=(rounds, STEPS, STEPS, STEPS),
    )


def check_invariant(run, keeps_pace=False):
    optimum = run.problem.optimum
    tolerance = TOLERANCE * np.linalg.norm(run.problem.start() - optimum)

    def check_present_worker(progress):
        if progress.rank and progress.round == STEPS - 1:  # the last round waits for all
            assert np.linalg.norm(progress.x - optimum) < tolerance, "held back"
            assert not keeps_pace or progress.seconds < 1.1 * progress.step

    results = mpiddl.simulate(run, NETWORK, callback=check_present_worker)
    mean = np.mean([result.x for result in results[:4]], axis=0)
    assert np.linalg.norm(mean - optimum) < tolerance, "spoiled"


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("absence", ABSENCES)
@pytest.mark.parametrize("variant", VARIANTS)
def test_the_others_reach_the_minimum(variant, absence):
    check_invariant(job(variant, absence), never_waits(variant))


@pytest.mark.slow
@pytest.mark.parametrize(("sync", "absence"), [("asp", "paused"), ("ssp:40", "finished")])
def test_mixing_a_message_again_and_again_breaks_the_invariant(sync, absence, monkeypatch):
    run = job(f"{sync} / gossip:ring", absence)
    check_invariant(run)
    monkeypatch.setattr(ReceivedModels, "skip", lambda self, may_repeat: False)
    with pytest.raises(AssertionError, match="held back"):
        check_invariant(run)


def test_keeping_an_outdated_model_breaks_the_invariant(monkeypatch):
    monkeypatch.setattr(catch_up, "MIN_SHARE_OF_ROUNDS", 0)
    with pytest.raises(AssertionError, match="spoiled"):
        check_invariant(job("asp / easgd", "finished"))


def test_pairwise_updates_a_finished_worker_whose_neighbours_have_finished():
    run = replace(job("asp / pairwise:path", "finished"), rounds_per_worker=(1, 1, STEPS, STEPS))
    check_invariant(run)


def test_a_stored_order_mixes_what_it_names():
    run = job("asp / gossip:ring", "finished")
    stored = replay_order_of(mpiddl.simulate(run, NETWORK)[0].events)
    del stored[CATCH_UP_LOG, 0]
    assert SKIPPED in stored[0, 1]
    for rank in range(4):
        versions = np.reshape(stored[0, rank], (-1, 2)).clip(min=-1)
        stored[0, rank] = np.maximum.accumulate(versions).ravel().tolist()
    replayed = mpiddl.simulate(replace(run, replay_order=stored))
    assert replay_order_of(replayed[0].events) == stored


@pytest.mark.slow
@pytest.mark.parametrize("cell", ["ps", "easgd:servers=1", "gossip:ring", "pairwise:path"])
def test_a_replay_catches_up_only_if_its_run_did(cell, monkeypatch):
    run = replace(job(f"asp / {cell}", "finished"), rounds=8, rounds_per_worker=(3, 3, 8, 8))
    caught_up = mpiddl.simulate(run, NETWORK)
    with monkeypatch.context() as patch:
        patch.setattr(catch_up, "MIN_SHARE_OF_ROUNDS", 0)
        left_behind = mpiddl.simulate(run, NETWORK)
    assert not np.allclose(caught_up[0].x, left_behind[0].x)

    for results in (caught_up, left_behind):
        replayed = mpiddl.simulate(replace(run, replay_order=replay_order_of(results[0].events)))
        assert np.array_equal([one.x for one in replayed], [one.x for one in results])
