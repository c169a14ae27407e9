"""What surrounds a trainer's steps: the script's own MPI calls, evaluation, saving and loading."""

import sys
import time
from contextlib import contextmanager
from copy import deepcopy

import numpy as np
import pytest

import mpiddl
from tests.code_blocks import blocks
from tests.launcher import ROOT

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(5)]

TWELVE = [
    *(
        f"{sync} / {architecture}"
        for sync in ("bsp", "local:4", "ssp:2")
        for architecture in ("allreduce", "ps", "gossip:ring")
    ),
    "asp / allreduce:quorum=majority",
    "asp / ps",
    "asp / pairwise:ring",
]


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


@pytest.mark.parametrize("variant", [*TWELVE, "local:4 / ps:servers=1", "asp / ps:servers=1"])
def test_the_guides_program_loads_what_it_last_evaluated(comm, folder, monkeypatch, variant):
    guide = (ROOT / "docs/training.md").read_text("utf-8")
    (program,) = (code for code in blocks(guide, "python") if "mean_model()" in code)
    evaluated = []

    def slow_step(self, gradient, step=mpiddl.Trainer.step):
        time.sleep(0.002 * (self.rank == 1))
        step(self, gradient)

    @contextmanager
    def recorded(self, mean_model=mpiddl.Trainer.mean_model):
        with mean_model(self):
            evaluated.append(deepcopy(self.params))
            yield

    monkeypatch.setattr(mpiddl.Trainer, "step", slow_step)
    monkeypatch.setattr(mpiddl.Trainer, "mean_model", recorded)
    monkeypatch.setattr(sys, "argv", ["fit.py", "6", variant])
    monkeypatch.chdir(folder)
    names = {}
    exec(program, names)

    if comm.rank == 0:
        loss = names["evaluate"](names["model"])
        assert loss == pytest.approx(names["evaluate"](evaluated[-1]), rel=1e-12)
        assert loss < 0.15  # the noise has the variance 0.09


@pytest.mark.parametrize("wraps", [False, True])
def test_the_first_reduction_of_objects_does_not_stop_the_server(comm, wraps):
    """The last worker takes its steps only when the others are about to wait for it."""
    from mpi4py import MPI

    fresh = MPI.COMM_WORLD.Dup()
    with mpiddl.MPICommunicator(fresh) as wrapped:
        with mpiddl.Trainer(np.ones(8), "asp / ps", wrapped if wraps else fresh) as trainer:
            is_late = comm.rank == comm.size - 1
            if is_late:
                comm.rendezvous()
            for _ in range(20):
                trainer.step(trainer.params)
            if not is_late:
                comm.rendezvous()
            assert fresh.allreduce(1) == comm.size
    fresh.Free()


@pytest.mark.parametrize(
    ("variant", "differ"),
    [("local:4 / ps:servers=1", True), ("bsp / gossip:ring,gamma=0.5", True), ("bsp / ps", False)],
)
def test_the_loaded_model_is_the_mean_unless_one_is_asked_for(comm, folder, variant, differ):
    with mpiddl.Trainer(np.ones((2, 3), np.float32), variant, comm) as trainer:
        if trainer.is_worker:
            trainer.step(trainer.params * (1 + comm.rank))
        models = comm.allgather(trainer.params)[: trainer.workers]
        trainer.save(folder)  # so the server does not count as closed

    mean = mpiddl.load_model(folder)["params"]
    np.testing.assert_array_equal(mpiddl.load_model(folder, mean=True)["params"], mean)
    np.testing.assert_array_equal(mpiddl.load_model(folder, mean=False)["params"], models[0])
    assert np.array_equal(mean, models[0]) != (differ and len(models) > 1)
    np.testing.assert_allclose(mean, np.mean(models, axis=0), rtol=1e-6)
    assert mean.dtype == np.float32


def test_the_mean_omits_closed_workers_and_needs_intact_files(comm, folder):
    with mpiddl.Trainer(np.ones(4), "bsp / ps / sgd:0.5", comm) as trainer:
        for _ in range(2 if comm.rank else 0):
            trainer.step(trainer.params)
            trainer.save(folder, keep=2)
    if comm.rank:
        return

    assert mpiddl.load_model(folder, mean=True)["params"][0] == 0.25
    earlier, newest = sorted(folder.glob("*/rank-1.npz"))
    newest.write_bytes(newest.read_bytes()[:-30])
    assert mpiddl.load_model(folder, mean=True)["params"][0] == 0.5
    earlier.unlink()
    with pytest.raises(mpiddl.CheckpointError, match="needs each worker's file"):
        mpiddl.load_model(folder, mean=True)
    assert mpiddl.load_model(folder)["params"][0] == 0.25


@pytest.mark.parametrize("lost", ["mpiddl-checkpoint.json", "mpiddl-state-1/rank-1.npz"])
def test_damage_does_not_pass_one_workers_model_for_the_mean(comm, folder, lost):
    with mpiddl.Trainer(np.ones(4), "local:4 / allreduce / sgd:0.5", comm) as trainer:
        trainer.step(trainer.params * (1 + comm.rank))
        trainer.save(folder)
    if comm.rank:
        return

    (folder / lost).unlink()
    with pytest.raises(mpiddl.CheckpointError, match="mean=False"):
        mpiddl.load_model(folder)
    assert mpiddl.load_model(folder, mean=False)["params"][0] == 0.5


def test_the_parameters_are_writable_once_training_has_ended(comm):
    with mpiddl.Trainer({"w": np.ones(4)}, "bsp / ps", comm) as trainer:
        weights = trainer.params["w"]
        trainer.step({"w": np.zeros(4)})
        assert not weights.flags.writeable
    weights[...] = 7
    assert trainer.params["w"][0] == 7


@pytest.mark.parametrize("collective", ["auto", "ring"])
def test_a_dict_is_reduced_by_key(comm, collective):
    entries = [("a", np.full(2, comm.rank, np.float32)), ("b", np.ones(2, np.float32)), (3, 2)]
    x = dict(entries[::-1] if comm.rank else entries)
    mean = mpiddl.allreduce(x, comm, collective=collective)
    assert list(mean) == list(x)
    assert (mean["a"][0], mean["b"][0], mean[3]) == ((comm.size - 1) / 2, 1, 2)

    tied = dict.fromkeys("ab", np.ones(2))
    assert mpiddl.allreduce(tied, comm, "sum", collective, out=tied) is tied
    assert tied["a"][0] == comm.size


def test_a_bad_dict_is_refused_on_all_ranks(comm):
    good = {"a": np.ones(2)}
    for other in ({"b": np.ones(2)}, {"a": np.ones(3)}, {"a": None}, {}, np.ones(2)):
        with pytest.raises(mpiddl.ConfigurationError, match="ranks disagree"):
            mpiddl.allreduce(other if comm.rank else good, comm)
    for x, out, message in [
        (good | {"n": np.ones(2, "f2")}, None, "in the entry 'n', .* float16"),
        ({"layer": [None]}, None, "in the entry 'layer.0'"),
        ([good], [good, good], "same keys"),
        (good, np.ones(2), "same keys"),
    ]:
        with pytest.raises(mpiddl.BufferMismatch, match=message):
            mpiddl.allreduce(x, comm, out=out)
    assert mpiddl.allreduce(good, comm)["a"][0] == 1
