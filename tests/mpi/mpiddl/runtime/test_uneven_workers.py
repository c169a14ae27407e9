"""Absent workers, uneven epochs and pruned trials in the user's own loop."""

import gc
import signal
import time
import tracemalloc
import weakref
from contextlib import suppress

import numpy as np
import pytest

import mpiddl
from mpiddl.errors import Diverged, PeerFailed
from mpiddl.runtime import gathering, shutdown
from mpiddl.runtime.session import Session
from tests.absences import CASES, STEP_SIZE, TOLERANCE, assert_at_minimum, steps_of, wait
from tests.launcher import HANG

pytestmark = [pytest.mark.mpi(min_size=3), pytest.mark.enough(3)]
MAY_BLOCK = [
    *("ssp:2 / ps", "ssp:1 / easgd:servers=1", "ssp:2 / gossip:ring", "asp / ps"),
    *("asp / allreduce:quorum=majority", "bsp / ps:backup=1"),
    "asp / allreduce:quorum=majority,accumulate=yes",
]


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


@pytest.fixture
def workers(comm, variant):
    from mpi4py import MPI

    servers = mpiddl.Variant.parse(variant).architecture.servers
    part = MPI.COMM_WORLD.Split(comm.rank < comm.size - servers)
    yield part
    part.Free()


def trainer_for(variant, **options):
    return mpiddl.Trainer(np.ones(4), f"{variant} / sgd:{STEP_SIZE}", timeout=HANG, **options)


@pytest.mark.parametrize(("variant", "absence"), CASES)
def test_the_others_reach_the_minimum(workers, folder, variant, absence, monkeypatch):
    """Rank 0 waits for the others' steps, so this would hang if they waited for it."""
    monkeypatch.setattr(gathering, "PATIENCE", 0.001)
    with trainer_for(variant, log=folder / "log.csv") as trainer:
        if not trainer.is_worker:
            return
        for _ in steps_of(workers, variant, absence):
            trainer.step(trainer.params)
            trainer.autosave(folder / "saved", every=25)
        before_close = trainer.params.copy()
    assert_at_minimum(workers, variant, absence, before_close, trainer.params)


@pytest.mark.parametrize("variant", ["asp / gossip:ring"])
def test_a_save_that_was_put_off_is_made_when_the_worker_returns(workers, folder, variant):
    with trainer_for(variant) as trainer:
        for _ in steps_of(workers, variant, "late"):
            trainer.step(trainer.params)
            trainer.autosave(folder, every=25)
        while not mpiddl.has_checkpoint(folder):
            trainer.autosave(folder, every=25)
    with trainer_for(variant) as resumed:
        resumed.load(folder)
    assert resumed.steps == trainer.steps if resumed.rank else resumed.steps <= 3


@pytest.mark.parametrize("variant", ["asp / gossip:ring"])
def test_a_worker_that_the_others_awaited_in_a_barrier_tries_again_in_its_next_step(
    workers, folder, variant, monkeypatch
):
    """Otherwise, workers that meet in every step would take turns to wait in vain."""
    monkeypatch.setattr(gathering, "PATIENCE", 0.001)
    with trainer_for(variant) as trainer:
        if trainer.rank == 0:
            trainer.step(trainer.params)
            trainer.autosave(folder, every=1)
        wait(workers.Ibarrier())

        monkeypatch.setattr(gathering, "PATIENCE", HANG)
        trainer.step(trainer.params)
        if trainer.rank == 0:
            trainer.autosave(folder, every=1)
            assert mpiddl.has_checkpoint(folder)
        else:
            seen = trainer._gathering
            while not (seen.withdrawals[0] and 0 in seen.ready):  # so that rank 0 comes first
                trainer.progress()
                time.sleep(1e-4)
            trainer.autosave(folder, every=1)


def test_a_signal_does_not_make_a_slow_worker_catch_up(comm, folder):
    def train(trainer):
        for _ in range(20 * comm.rank):
            trainer.step(trainer.params)
        trainer.autosave(folder)
        comm.rendezvous()
        if comm.rank == 1:
            signal.raise_signal(signal.SIGUSR1)
        while True:
            trainer.autosave(folder)

    with pytest.raises(SystemExit), trainer_for("asp / ps") as trainer:
        train(trainer)
    with trainer_for("asp / ps") as resumed:
        resumed.load(folder)
    assert resumed.steps == 20 * comm.rank


@pytest.mark.parametrize("variant", MAY_BLOCK)
def test_uneven_epochs_finish_with_a_metric_and_autosave(workers, folder, variant):
    with trainer_for(variant) as trainer:
        for _ in range(6 if trainer.is_worker else 0):
            for _ in range(6 + 3 * trainer.rank):
                trainer.step(trainer.params)
                trainer.autosave(folder, every=13)
            assert mpiddl.allreduce(1.0, workers, "sum") == trainer.workers
    assert np.abs(trainer.params).max() < TOLERANCE
    assert mpiddl.has_checkpoint(folder)


@pytest.mark.parametrize("variant", MAY_BLOCK)
def test_two_trainers_with_unequal_steps_save_and_close(folder, variant):
    with trainer_for(variant) as first, trainer_for(variant) as second:
        for _ in range(1 + first.rank if first.is_worker else 0):
            for _ in range(10 + 5 * first.rank):
                for name, trainer in (("first", first), ("second", second)):
                    trainer.step(trainer.params)
                    trainer.autosave(folder / name, every=17)
            first.save(folder / "first")
            second.save(folder / "second")
    assert np.abs([first.params, second.params]).max() < TOLERANCE


@pytest.mark.parametrize("variant", ["bsp / ps:backup=1"])
def test_backup_workers_go_on_while_the_others_construct_a_trainer(comm, variant):
    """Rank 0 begins after the others' last step, so it needs rounds in which they take no part."""
    with trainer_for(variant) as first:
        if comm.rank == 0:
            comm.rendezvous()
        for _ in range(4):
            first.step(first.params)
        if comm.rank > 0:
            comm.rendezvous()
        with trainer_for(variant) as second:
            second.step(second.params)
    assert first.steps == 4


def test_a_worker_that_constructs_a_trainer_counts_as_the_backup(comm):
    """So each round has the gradients of all the others, although they come one after the other."""
    steps = 4
    variant = "bsp / ps:backup=1"
    with mpiddl.Trainer(np.zeros(comm.size), f"{variant} / sgd:1", timeout=HANG) as first:
        for _ in range(steps if comm.rank > 0 else 0):
            time.sleep(0.02 * comm.rank)
            first.step(np.eye(comm.size)[comm.rank])
        trainer_for(variant).close()

    others = comm.size - 1
    assert first.params == pytest.approx([0] + others * [-steps / others])


@pytest.mark.parametrize("variant", ["bsp / ps:servers=1,backup=1"])
def test_a_second_trainer_does_not_wait_for_a_call_of_serve(comm, variant):
    with trainer_for(variant) as first, trainer_for(variant):
        comm.rendezvous()
        while first._core.round_limits != list(first._core.recorder.worker_rounds):
            first.progress()  # until rounds wait for all workers again
        comm.rendezvous()  # closing the second trainer lowers those limits again


@pytest.mark.parametrize("variant", ["bsp", "asp / ps"])
@pytest.mark.parametrize("calls_inside", [False, True])
def test_all_ranks_can_agree_on_a_failure_that_they_have_caught(comm, variant, calls_inside):
    with trainer_for(variant) as trainer:
        assert mpiddl.allreduce(1.0, comm) == 1
        with pytest.raises(Diverged):
            trainer.step(trainer.params * np.nan)
        if calls_inside:
            assert mpiddl.allreduce(2.0, comm) == 2
    assert mpiddl.allreduce(3.0, comm) == 3

    with trainer_for(variant):
        assert trainer not in shutdown.open_sessions


@pytest.mark.sampled
@pytest.mark.parametrize("together", [True, False])
@pytest.mark.parametrize("cause", ["pruned", "diverged"])
@pytest.mark.parametrize(
    "variant",
    [
        "bsp / allreduce:auto",
        "ssp:2 / allreduce",
        "local:2 / shared",
        "asp / gossip:ring",
        "asp / ps",
    ],
)
def test_a_failed_trainer_is_freed(workers, variant, cause, together, monkeypatch):
    monkeypatch.setattr(Session, "_leave_patience", np.inf if together else 1e-9)
    trainer = mpiddl.Trainer(np.ones(100_000), variant)
    with suppress(KeyError, Diverged, PeerFailed), trainer:
        for step in range(4):
            is_bad = cause == "diverged" and (trainer.rank, step) == (1, 2)
            trainer.step(trainer.params * (np.nan if is_bad else 1))
        raise KeyError
    assert not (together and trainer in shutdown.open_sessions)

    # A message that was left over would reach this one, which reuses the communicators' contexts.
    with mpiddl.Trainer(np.zeros(100_000), variant) as following:
        following.step(following.params)
    assert not following.params.any()

    assert not any([trainer._comm._raw, trainer._comm._out_of_band, trainer._comm.windows.machine])
    core = weakref.ref(trainer._core)
    del trainer
    gc.collect()
    assert core() is None


@pytest.mark.sampled
@pytest.mark.parametrize("end", ["closed", "pruned", "diverged"])
@pytest.mark.parametrize(
    "variant",
    ["bsp / allreduce / ef+int8", "asp / ps", "ssp:2 / gossip:ring", "asp / pairwise:ring"],
)
def test_the_arrays_are_freed_without_the_garbage_collector(folder, variant, end, monkeypatch):
    monkeypatch.setattr(Session, "_leave_patience", np.inf)
    model = np.ones(100_000)

    def trial():
        with mpiddl.Trainer(model, variant, log=folder / "log.csv") as trainer:
            trainer.step(trainer.params)
            trainer.step(trainer.params * (np.nan if end == "diverged" else 1))
            if end == "pruned":
                raise KeyError

    gc.disable()
    tracemalloc.start()
    try:
        with suppress(KeyError, Diverged, PeerFailed):
            trial()
        arrays = tracemalloc.DomainFilter(True, np.lib.tracemalloc_domain)
        kept = tracemalloc.take_snapshot().filter_traces([arrays]).traces
    finally:
        tracemalloc.stop()
        gc.enable()
    assert sum(array.size for array in kept) < model.nbytes / 4


@pytest.mark.parametrize("variant", ["asp / ps"])
def test_a_rank_that_is_pruned_first_lets_the_others_get_there(workers, variant, monkeypatch):
    monkeypatch.setattr(Session, "_leave_patience", np.inf)

    def trial():
        with trainer_for(variant) as trainer:
            for _ in range(20 * workers.rank):
                trainer.step(trainer.params)
            raise KeyError

    with pytest.raises((KeyError, PeerFailed)) as raised:
        trial()
    assert set(workers.allgather(raised.type)) == {KeyError}


def test_a_failure_during_a_slower_ranks_construction_is_freed_too(comm, folder, monkeypatch):
    start_progress = Session._start_progress

    def start_and_receive_the_failure(session, *arguments):
        start_progress(session, *arguments)
        with suppress(Diverged):  # the driver keeps it, as it does for the progress thread
            while comm.rank == 1:
                session._driver.call(session._driver.engine.poll)

    monkeypatch.setattr(Session, "_start_progress", start_and_receive_the_failure)
    monkeypatch.setattr(Session, "_leave_patience", np.inf)

    trainer = mpiddl.Trainer(np.ones(8), "ssp:2 / gossip:ring", log=folder / "log.csv")
    with pytest.raises(Diverged), trainer:
        trainer.step(trainer.params * np.nan)
    assert trainer not in shutdown.open_sessions
