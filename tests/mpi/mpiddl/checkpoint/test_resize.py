"""`Trainer` under MPI: resuming on another number of ranks, and failed loads."""

import random

import numpy as np
import pytest

import mpiddl
from mpiddl.errors import CheckpointError
from mpiddl.problems.network import NeuralNetwork
from mpiddl.problems.parts import Sequential
from mpiddl.problems.parts.dense import Dense
from mpiddl.problems.parts.gelu import Gelu
from mpiddl.problems.parts.tanh import Tanh
from mpiddl.runtime.agreement import digests
from tests.mpi.resizing import DATA, Counter

pytestmark = [pytest.mark.mpi(min_size=3), pytest.mark.enough(3)]


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


@pytest.mark.sampled
@pytest.mark.parametrize(("before", "after"), [(3, 2), (2, 3)])
@pytest.mark.parametrize(
    "cell",
    [
        "bsp / allreduce:auto / identity",
        "local:3 / allreduce:auto / ef+topk:0.4",
        "ssp:2 / allreduce:reduce=scatter / ef+topk:0.4",
        "asp / allreduce:quorum=solo / ef+topk:0.4",
        "local:3 / shared / identity",
        "local:3 / ps:servers={} / ef+topk:0.4",
        "ssp:1 / ps:servers={} / ef+topk:0.4",
        "local:3 / gossip:ring / diff+topk:0.4",
        "asp:period=3 / pairwise:ring / identity",
    ],
)
def test_every_gradient_arrives_once(on, folder, cell, before, after):
    def train(comm):
        variant = f"{cell.format(3 - comm.size)} / whole / sgd:1"
        with mpiddl.Trainer(np.zeros(5), variant, comm) as t:
            if t.is_worker and comm.size == after:
                t.load(folder)
                assert (t.steps, t.saved_workers) == (4, workers)
            while t.is_worker and t.steps < (4 if comm.size == before else 40):
                t.step(DATA[t.steps, t.rank] if t.steps < 4 else np.zeros(5))
            if t.is_worker and comm.size == before:
                t.save(folder)
        return t.params

    workers = 1 if "servers" in cell and before == 2 else before
    on(before, train)
    expected = -DATA[:4, :workers].mean(1).sum(0)
    np.testing.assert_allclose(np.mean(on(after, train), 0), expected, rtol=0, atol=1e-12)


def test_run_falls_back_on_a_kept_checkpoint(comm, folder):
    job = mpiddl.Run(mpiddl.Variant.parse("bsp / ps / ef+sign"), mpiddl.problem("nc", 3), 6)
    options, rounds = {"checkpoint": folder, "checkpoint_every": 2, "checkpoint_keep": 2}, []
    expected = mpiddl.run(job, **options)
    if comm.rank == 0:
        (folder / "mpiddl-state-3" / "rank-1.npz").unlink()
    found = mpiddl.run(job, callback=lambda progress: rounds.append(progress.clock), **options)
    assert (rounds, found.x.tolist()) == ([5, 6], expected.x.tolist())
    if comm.rank == 0:
        assert found.curve["loss"].tolist() == expected.curve["loss"].tolist()


@pytest.mark.parametrize("stores_layers", [True, False])
def test_run_refuses_the_checkpoint_of_other_layers(comm, folder, monkeypatch, stores_layers):
    def run(activation):
        rows = np.array([[0.5, 1, 0], [2, -1, 1]] * 3 * comm.size)
        model = Sequential(Dense(2, 4), activation, Dense(4, 2))
        problem = NeuralNetwork("net", comm.size, 0, rows, rows, model, 0.0, batch=1)
        job = mpiddl.Run(mpiddl.Variant.parse("bsp"), problem, 2)
        return mpiddl.run(job, checkpoint=folder).x.tolist()

    def as_released(problem):
        return {name: one for name, one in digests(problem).items() if name != "the layers"}

    with monkeypatch.context() as patch:
        if not stores_layers:
            patch.setattr("mpiddl.train.resume.digests", as_released)
            patch.setattr("mpiddl.checkpoint.folder.VERSION", 1)
        expected = run(Tanh())
    if stores_layers:
        with pytest.raises(CheckpointError, match="hash of the layers"):
            run(Gelu())
    assert run(Tanh()) == expected


def test_workers_keep_their_extra_state_and_a_new_one_repeats_no_random_numbers(on, folder):
    def draws(state):
        others = state["others"]
        return [state["rng"].random(), *(one.random() for one in others), random.random()]

    def train(comm):
        random.seed(comm.rank + 10 * comm.size)
        rng, counter = np.random.default_rng([comm.rank, comm.size]), Counter(comm.rank)
        with mpiddl.Trainer(np.ones(3), "bsp", comm) as t:
            assert t.saved_workers is None
            extra = {"rng": rng, "counter": counter}
            if comm.size == 2:
                others = np.random.default_rng(5 + t.rank), random.Random(t.rank)
                extra |= {"others": [*others, np.random.RandomState(t.rank)], "rank": t.rank}
                t.save(folder, extra)
                return draws(extra)
            loaded = t.load(folder, extra)
            assert counter.value == loaded["rank"] == t.rank % 2
            return draws(loaded | {"rng": rng})

    saved, found = on(2, train), on(3, train)
    assert found[:2] == saved
    assert not {*found[2]} & {*saved[0], *saved[1]}
    assert found[2][0] == np.random.default_rng([2, 3]).random()


@pytest.mark.parametrize("saved_on", [3, 2])
@pytest.mark.parametrize("cell", ["ssp:1 / allreduce / ef+randk:0.5", "local:2 / ps / ef+sign"])
def test_a_failed_load_changes_no_rank(on, folder, cell, saved_on):
    def train(comm, steps, call):
        rng, counter = np.random.default_rng(comm.rank), Counter(steps, comm.rank != 1)
        extra = {"rng": rng, "counter": counter}
        random.seed(steps)
        with mpiddl.Trainer(np.ones(5), f"{cell} / whole / adam:0.1>momentum:0.5", comm) as t:
            for step in range(steps + 4):
                if step == steps and call == "save":
                    t.save(folder, extra)
                elif step == steps and call == "load":
                    with pytest.raises(CheckpointError, match=r"\['counter'\] .*too small"):
                        t.load(folder, extra)
                t.step(t.params + rng.random(5) + random.random())
        return t.params.tolist(), t.steps, t.saved_workers, t.bytes_sent, counter.value

    on(saved_on, lambda comm: train(comm, 2, "save"))
    found = on(3, lambda comm: train(comm, 11, "load"))
    assert found == on(3, lambda comm: train(comm, 11, None))


def test_an_idle_eager_worker_sends_zeros_after_a_resized_load(on, folder):
    variant = "asp / allreduce:quorum=solo / sgd:0.5"

    def save(comm):
        with mpiddl.Trainer(np.zeros(2), variant, comm) as trainer:
            trainer.save(folder)

    def train(comm):
        with mpiddl.Trainer(np.zeros(2), variant, comm) as trainer:
            if trainer.rank == 0:
                trainer.step(np.ones(2))  # the idle worker's buffer receives this round's mean
            trainer.load(folder)
            if trainer.rank == 0:
                trainer.step(np.zeros(2))
        return trainer.params.tolist()

    on(1, save)
    assert on(2, train) == [[0, 0], [0, 0]]
