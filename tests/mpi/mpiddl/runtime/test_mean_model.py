"""`Trainer.mean_model` holds the mean that a checkpoint would give, and changes nothing."""

import numpy as np
import pytest

import mpiddl
from mpiddl.core import Core

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(5)]

START = np.linspace(-1, 1, 3001, dtype=np.float32)
DETERMINISTIC = [
    "local:4 / ps:servers=1",
    "bsp / gossip:ring,gamma=0.5",
    "ssp:2 / allreduce",
    "local:4 / allreduce / ef+sign / momentum:0.1",
    "bsp / ps",
    "bsp / shared",
    "local:4 / shared",
    "bsp / push_sum:ring",
    "local:2 / easgd",
]
ASYNCHRONOUS = [
    "asp / ps:servers=1",
    "ssp:2 / gossip:ring",
    "ssp:2 / ps",
    "asp / allreduce:quorum=solo",
    "asp / pairwise:ring",
    "bsp / ps:backup=1",
]


def take_steps(trainer, steps):
    for _ in range(steps):
        trainer.step(trainer.params * (1 + trainer.rank) / 3 + trainer.rank)


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


def require_saved_mean(trainer, folder):
    params = trainer.params
    own = params.copy()
    with trainer.mean_model():
        mean = params.copy()
    np.testing.assert_array_equal(params, own)

    trainer.save(folder)
    np.testing.assert_array_equal(mean, mpiddl.load_model(folder, mean=True)["params"])


@pytest.mark.parametrize("variant", DETERMINISTIC + ASYNCHRONOUS)
def test_it_holds_the_saved_mean(comm, folder, variant):
    with mpiddl.Trainer(START, variant, comm) as trainer:
        if trainer.is_worker:
            take_steps(trainer, 7 + 3 * comm.rank * (variant in ASYNCHRONOUS))
            require_saved_mean(trainer, folder)
            take_steps(trainer, 2)


@pytest.mark.parametrize("variant", DETERMINISTIC)
def test_training_continues_unchanged(comm, variant):
    def train(evaluates):
        with mpiddl.Trainer(START, variant, comm) as trainer:
            for _ in range(6 * trainer.is_worker):
                if evaluates:
                    with trainer.mean_model():
                        pass
                take_steps(trainer, 1)
        return trainer.params.tobytes(), trainer.bytes_sent

    assert train(evaluates=True) == train(evaluates=False)


@pytest.mark.parametrize("variant", ["local:4 / ps", "asp / gossip:ring"])
def test_a_worker_that_has_finished_is_left_out(comm, folder, variant):
    with mpiddl.Trainer(START, variant, comm) as trainer:
        take_steps(trainer, 7 if comm.rank else 2)
        if comm.rank:
            require_saved_mean(trainer, folder)


def test_two_trainers_with_unequal_steps_can_nest_it(comm):
    with (
        mpiddl.Trainer(START, "ssp:1 / ps", comm) as first,
        mpiddl.Trainer(START, "ssp:1 / gossip:ring", comm) as second,
    ):
        for _ in range(1 + 4 * comm.rank):
            take_steps(first, 1)
            take_steps(second, 1)
        with first.mean_model(), second.mean_model():
            means = first.params.tobytes() + second.params.tobytes()
    assert len(set(comm.allgather(means))) == 1


def test_a_call_inside_is_refused_and_the_model_comes_back(comm, folder):
    with mpiddl.Trainer(START, "local:4", comm) as trainer:
        take_steps(trainer, 1)
        own = trainer.params.copy()
        for call in (lambda: trainer.step(own), lambda: trainer.save(folder), trainer.close):
            with pytest.raises(mpiddl.ConfigurationError, match="inside"), trainer.mean_model():
                call()
            np.testing.assert_array_equal(trainer.params, own)
        take_steps(trainer, 1)


@pytest.mark.parametrize("variant", ["local:4", "asp / ps"])
def test_one_worker_alone_gets_an_error_instead_of_its_own_model(comm, variant):
    def train():
        with mpiddl.Trainer(START, variant, comm) as trainer:
            take_steps(trainer, 4)
            if comm.rank == 0:
                with trainer.mean_model():
                    pass

    with pytest.raises(mpiddl.CheckpointError, match="make the same call on all workers"):
        train()


@pytest.mark.parametrize(("variant", "is_needed"), [("local:4 / ps", False), ("asp / ps", True)])
def test_closing_reads_the_servers_only_if_needed(comm, monkeypatch, variant, is_needed):
    calls = []

    def recorded(core, out, read=Core.read_servers):
        calls.append(out)
        return read(core, out)

    monkeypatch.setattr(Core, "read_servers", recorded)
    with mpiddl.Trainer(START, variant, comm) as trainer:
        take_steps(trainer, 3)
    assert len(calls) == is_needed
    assert len(set(comm.allgather(trainer.params.tobytes()))) == 1
