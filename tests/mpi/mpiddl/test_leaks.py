"""`Trainer` and `run` leave no memory, files or MPI handles, even to the cycle collector."""

import tempfile
from contextlib import ExitStack, suppress
from itertools import count

import numpy as np
import pytest

import mpiddl
from mpiddl.checkpoint import spill
from mpiddl.errors import CheckpointError, ConfigurationError, Diverged, PeerFailed
from tests.sampling import sweep

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3), pytest.mark.slow]
VARIANTS = [
    "local:2 / allreduce:auto / ef+topk:0.1 / adam:0.1",
    "bsp / shared / adam:0.1",
    *sweep(quick=[], full=["bsp / ps / adam:0.1", "bsp / gossip:ring / adam:0.1"]),
]
GRADIENT = np.linspace(1, 2, 100)


@pytest.fixture
def leaks(monkeypatch):
    from tests.leaks import leaks  # it starts MPI

    monkeypatch.setattr(spill, "MAX_MEMORY_BYTES", 0)  # so that a small model needs files too
    return leaks


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


class Unloadable:
    """Extra state that fails to load, after the trainer has copied its own."""

    def __init__(self, is_saved=False):
        self.is_saved = is_saved

    def state_dict(self):
        return {"is saved": self.is_saved}

    def load_state_dict(self, state):
        assert not state["is saved"]


def test_every_kind_of_leak_is_found(leaks):
    from mpi4py import MPI

    def leak():
        cycle = [np.ones(3), ConfigurationError()]
        cycle.append(cycle)
        held.enter_context(tempfile.TemporaryFile())
        held.callback(MPI.COMM_SELF.Recv_init(bytearray()).Free)

    def new_window():
        return MPI.Win.Allocate_shared(8, comm=MPI.COMM_SELF)

    with ExitStack() as held:
        found = leaks(leak)
        assert found >= {"arrays", "ConfigurationError", "files"}
        assert "requests" in found or MPI.get_vendor()[0] == "Open MPI"
        assert "communicators" in leaks(lambda: held.callback(MPI.COMM_SELF.Dup().Free))
        assert "communicators" in leaks(lambda: held.callback(new_window().Free))


@pytest.mark.parametrize(
    "variant", [*VARIANTS, "asp / ps / sgd:0.1", "asp / gossip:ring / sgd:0.1"]
)
def test_a_closed_trainer_leaves_nothing(comm, leaks, folder, variant):
    def train():
        with mpiddl.Trainer(GRADIENT, variant, comm, log=folder / "log.csv") as trainer:
            trainer.save(folder / "checkpoint")  # replaces that of the last call
            trainer.step(GRADIENT)
            trainer.autosave(folder / "checkpoint", every=1)

    assert not leaks(train)


def test_a_failed_trainer_leaves_nothing(comm, leaks, folder):
    def fail():
        with pytest.raises(ConfigurationError):
            mpiddl.Trainer(GRADIENT, "bsp / ps:servers=99", comm, log=folder / "log.csv")
        with suppress(Diverged, PeerFailed), mpiddl.Trainer(GRADIENT, "bsp", comm) as trainer:
            trainer.step(GRADIENT * np.nan)

    assert not leaks(fail)


@pytest.mark.parametrize("variant", VARIANTS)
def test_the_calls_of_an_open_trainer_leave_nothing(comm, leaks, folder, variant):
    from mpi4py import MPI

    fewer = MPI.COMM_WORLD.Split(comm.rank == 0)
    if comm.rank:
        with mpiddl.Trainer(GRADIENT, variant, fewer) as trainer:
            trainer.step(GRADIENT * comm.rank)
            trainer.save(folder / "fewer")
    fewer.Free()

    def use():
        trainer.step(GRADIENT)
        with trainer.mean_model():
            pass
        trainer.save(folder / "same", {"extra": Unloadable(is_saved=True)})
        trainer.load(folder / "same")
        with suppress(CheckpointError):
            trainer.load(folder / "same", {"extra": Unloadable()})
        trainer.load(folder / "fewer")
        mpiddl.load_model(folder / "fewer", mean=True)

    with mpiddl.Trainer(GRADIENT, variant, comm) as trainer:
        assert not leaks(use)


def test_the_error_of_a_load_holds_no_file(comm, leaks, folder):
    errors = []

    def fail():
        with pytest.raises(CheckpointError) as caught:
            trainer.load(folder, {"extra": Unloadable()})
        errors.append(caught.value)

    with mpiddl.Trainer(GRADIENT, VARIANTS[0], comm) as trainer:
        trainer.save(folder, {"extra": Unloadable(is_saved=True)})
        assert "files" not in leaks(fail)


def test_a_run_with_checkpoints_leaves_nothing(comm, leaks, folder):
    job = mpiddl.Run("bsp / sgd:0.1", mpiddl.problem("breast_cancer", workers=comm.size), rounds=1)
    numbers = count()
    assert not leaks(lambda: mpiddl.run(job, comm, checkpoint=folder / str(next(numbers))))
