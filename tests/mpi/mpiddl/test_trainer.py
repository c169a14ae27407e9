"""`Trainer` under MPI: equal to `run`, with unequal step counts, checkpoints and bad input."""

import errno
import gc
import sys
import time

import numpy as np
import pytest

import mpiddl
from mpiddl.errors import CheckpointError, ConfigurationError, Diverged, PeerFailed

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(5)]


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


def setting(comm, text):
    variant = mpiddl.Variant.parse(text)
    problem = mpiddl.problem("nc", comm.size - variant.architecture.servers, seed=0, layers=3)
    return variant, problem


def by_layer(problem, v):
    return {name: v[problem.layout.span(k)] for k, name in enumerate(problem.layout.names)}


def flat(trainer):
    return np.concatenate(list(trainer.params.values()))


def train(trainer, problem, until):
    g = problem.start()
    while trainer.steps < until:
        list(problem.gradient(flat(trainer), problem.batch(trainer.rank, trainer.steps), g))
        trainer.step(by_layer(problem, g))


@pytest.mark.parametrize(
    "text",
    [
        "bsp",
        "bsp / allreduce:auto / efg+topk:0.2 / layerwise / adamw:0.01",
        "bsp / allreduce / ef+powersgd:1",
        "bsp / allreduce / qsgd:4 / partitioned:64B,credit=128B",
        "local:3 / allreduce / identity / whole / none>sgd:0.1",
        "local:3 / shared / identity / whole / adam:0.01>momentum:0.7",
        "ssp:2 / allreduce / ef+sign / layerwise",
        "bsp / ps:down=diff+topk:0.5 / qsgd:4 / layerwise / momentum:0.05",
        "local:3 / ps:servers=1 / ef+sign",
        "bsp / gossip:ring,gamma=0.3 / diff+topk:0.3",
        "local:3 / gossip:ring",
    ],
)
def test_trainer_equals_run_with_and_without_a_restart(comm, folder, text):
    variant, problem = setting(comm, text)
    expected = mpiddl.run(mpiddl.Run(variant, problem, 12 // variant.sync.period), comm).x
    if "gossip" in text:  # `run` leaves each worker its own model
        first, *others = comm.allgather(expected)
        expected = first + sum(other - first for other in others) / comm.size
    for restarted in (False, True):
        start = by_layer(problem, problem.start() + comm.rank + restarted)
        with mpiddl.Trainer(start, text, comm) as trainer:
            if not trainer.is_worker:
                trainer.serve()
                continue
            if restarted:
                assert trainer.load(folder) == {"rank": comm.rank}
                assert trainer.steps == 7
            else:
                train(trainer, problem, 7)
                trainer.save(folder, extra={"rank": comm.rank})
            train(trainer, problem, 12)
        if "gossip" in text and comm.size > 2:  # the order of the sum differs
            np.testing.assert_allclose(flat(trainer), expected, rtol=0, atol=1e-14)
        else:
            assert flat(trainer).tobytes() == expected.tobytes()


@pytest.mark.parametrize(
    "cell",
    [
        "ssp:1 / ps",
        "asp:period=4 / ps:servers=1",
        "ssp:1 / allreduce:quorum=majority",
        "asp / allreduce:quorum=solo",
        "asp / pairwise:ring",
    ],
)
def test_unequal_steps_all_reach_the_model(comm, folder, cell, monkeypatch):
    if "pairwise" in cell:  # closing would replace a model that is far from the last workers
        monkeypatch.setattr("mpiddl.runtime.catch_up.MIN_SHARE_OF_ROUNDS", 0)
    for restarted in (False, True):
        with mpiddl.Trainer(np.zeros(comm.size), f"{cell} / identity / whole / sgd:1") as trainer:
            if restarted:
                trainer.load(folder)
            while trainer.is_worker and trainer.steps < 6 + 7 * comm.rank:
                trainer.step(-trainer.workers * np.eye(comm.size)[comm.rank])
                trainer.autosave(folder, every=5)
        counts = np.mean(comm.allgather(trainer.params), axis=0)[: trainer.workers]
        np.testing.assert_allclose(counts, 6 + 7 * np.arange(trainer.workers), atol=1e-12)


@pytest.mark.parametrize("cell", ["ssp:1 / gossip:ring", "asp / gossip:ring", "local:2 / ps"])
def test_other_cells_train_with_unequal_steps(comm, cell):
    with mpiddl.Trainer(np.ones(5), cell) as trainer:
        for _ in range(9 + 4 * comm.rank):
            trainer.step(trainer.params)
    assert ((trainer.params > 0) & (trainer.params < 0.99)).all()


@pytest.mark.parametrize("cell", ["asp / ps", "asp / allreduce:quorum=solo", "asp / pairwise:ring"])
def test_a_busy_rank_keeps_serving(comm, folder, cell):
    with mpiddl.Trainer(np.ones(9), cell) as trainer:
        while comm.rank == 0 and not (folder / "done").exists():
            time.sleep(0.005)
        for _ in range(20):
            trainer.step(trainer.params)
        (folder / "done").touch()
    assert trainer.steps == 20


@pytest.mark.parametrize("cell", ["bsp", "ssp:2", "local:2 / gossip:ring", "bsp / allreduce:auto"])
@pytest.mark.parametrize("entries", [3, 100_000])
def test_unequal_steps_in_lockstep_raise_on_all_ranks(comm, cell, entries):
    def loop():
        with mpiddl.Trainer(np.ones(entries), cell) as trainer:
            for _ in range(2 if comm.rank == 1 else 9):
                trainer.step(trainer.params)

    with pytest.raises(ConfigurationError, match=r"rank 1 called close\(\) after"):
        loop()


@pytest.mark.parametrize(
    ("gradient", "error", "message"),
    [
        (np.ones(1), ConfigurationError, r"on rank 1 has shape \(1,\)"),
        (np.ones(3) * 1j, ConfigurationError, "real numbers"),
        ({"w": np.ones(3)}, ConfigurationError, "must be one array"),
        (None, ConfigurationError, "NumPy or CuPy array"),
        (np.full(3, np.nan), Diverged, "rank 1 has a non-finite gradient"),
    ],
)
def test_a_bad_gradient_on_one_rank_raises_on_all(comm, gradient, error, message):
    with pytest.raises(error, match=message), mpiddl.Trainer(np.ones(3), "bsp") as trainer:
        trainer.step(gradient if comm.rank == 1 else np.ones(3))
    assert trainer.params.tolist() == [1, 1, 1]


def test_an_exception_on_one_rank_reaches_the_others(comm):
    with pytest.raises(KeyError if comm.rank == 1 else PeerFailed, match="label"):
        with mpiddl.Trainer(np.ones(3), "asp / ps"):
            ({} if comm.rank == 1 else {"label": 0}).pop("label")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (
            {"params": np.ones(4)},
            r"rank 0 has params \(3,\) float64 where rank 1 has params \(4,\)",
        ),
        ({"params": np.ones(3, int)}, "all float32 or all float64"),
        ({"params": {}}, "empty"),
        ({"params": {1: np.ones(1), "1": np.ones(2)}}, "same name"),
        ({"params": {"gr\udcf6\udcdfe": np.ones(3)}}, "cannot store"),
        ({"params": {"a\0b": np.ones(3)}}, "cannot store"),
        ({"params": {"ö" * 32766: np.ones(3)}}, "cannot store"),
        ({"params": {"a": {"b": None}}}, "'a.b'.*jax.device_get"),
        ({"params": {"a": [np.ones(3)], "a.0": np.ones(3)}}, "path 'a.0'"),
        ({"params": [[], ()]}, "empty"),
        ({"variant": "local:2"}, "disagree on the variant"),
        ({"variant": "bps"}, "bps"),
        ({"seed": 1}, "seed=1"),
        ({"timeout": -1}, "positive number of seconds"),
    ],
)
def test_a_bad_argument_on_one_rank_raises_on_all(comm, arguments, message):
    good = {"params": np.ones(3), "variant": "bsp"}
    with pytest.raises(ConfigurationError, match=message):
        mpiddl.Trainer(**(good | arguments if comm.rank == 1 else good))


def test_training_continues_after_failed_checkpoints(comm, folder, monkeypatch):
    def full(*arguments, **options):
        raise OSError(errno.ENOSPC, "No space left on device")

    rng = np.random.default_rng(comm.rank)
    with mpiddl.Trainer(np.ones(3), "bsp / ps") as trainer:
        with pytest.raises(CheckpointError, match="holds no mpiddl checkpoint"):
            trainer.load(folder)
        trainer.save(folder, {"data": [{"rng": rng}]})
        draw = rng.random()
        trainer.step(np.ones(3))
        with monkeypatch.context() as patch:
            if comm.rank == 1:
                patch.setattr("mpiddl.checkpoint.folder.write_array", full)
            with pytest.raises(CheckpointError, match="1 .*No space"):
                trainer.save(folder)
        with pytest.raises(CheckpointError, match=r"\['f'\], of type function"):
            trainer.save(folder, {"f": full})
        with pytest.raises(CheckpointError, match="make the same call"):
            trainer.save(folder / str(comm.rank))
        trainer.step(np.ones(3))
        trainer.load(folder, {"data": [{"rng": rng}]})
    assert (trainer.steps, trainer.params.tolist(), rng.random()) == (0, [1, 1, 1], draw)
    assert len(list(folder.glob("mpiddl-state-*"))) == 1
    with pytest.raises(ConfigurationError, match="after close"):
        trainer.step(np.ones(3))


def test_unsavable_extra_state_is_refused_before_it_matters(comm, folder):
    with pytest.raises(CheckpointError, match="PosixPath"), mpiddl.Trainer(1.0, "bsp") as trainer:
        trainer.autosave(folder, extra={"path": folder})


def test_two_trainers_cannot_share_a_folder(comm, folder):
    with mpiddl.Trainer(1.0, "bsp") as first, mpiddl.Trainer(2.0, "bsp") as second:
        first.save(folder)
        with pytest.raises(CheckpointError, match="its own folder"):
            second.save(folder)
    assert mpiddl.load_model(folder) == {"params": 1}


@pytest.mark.parametrize(
    "cell", ["ssp:2", "asp / ps", "ssp:1 / gossip:ring", "asp / pairwise:ring"]
)
def test_memory_does_not_grow_with_the_steps(comm, cell):
    def new_objects(after_step):
        gc.collect()
        before = sys.getallocatedblocks()
        for _ in range(1000):
            trainer.step(trainer.params)
            after_step([])
        comm.rendezvous()
        gc.collect()
        return sys.getallocatedblocks() - before

    with mpiddl.Trainer(np.ones(6), cell) as trainer:
        kept = []
        assert new_objects(kept.append) > 500  # the control keeps one object per step
        assert new_objects(len) < 500


@pytest.mark.mpi(min_size=2)
@pytest.mark.enough(3)
@pytest.mark.parametrize("variant", ["bsp / allreduce:auto", "ssp:2 / allreduce"])
def test_parameters_changed_on_one_rank_are_refused_on_all(comm, variant):
    def train():
        for _ in range(100):
            t.step(t.params - comm.rank)
            np.clip(t.params, -1, 0.25, out=t.params)  # the same on all ranks

    t = mpiddl.Trainer(np.zeros(20_000), f"{variant} / identity / whole / sgd:1e-4")
    train()
    t.params[7] -= comm.rank == 1
    with pytest.raises(ConfigurationError, match=r"step 200: .* params on 1 of the other ranks"), t:
        train()
    assert t.params[0] > 0


@pytest.mark.parametrize("variant", ["bsp / allreduce:auto", "ssp:2 / allreduce"])
def test_weights_that_one_rank_sets_are_refused_in_the_first_step(comm, variant):
    trainer = mpiddl.Trainer(np.zeros(2), variant)
    trainer.params[0] = comm.rank == 0
    with pytest.raises(ConfigurationError, match="after step 1:"), trainer:
        trainer.step(np.ones(2))


@pytest.mark.parametrize("steps", [2, 100])  # the replicas are compared after 100
def test_a_round_of_local_steps_may_end_in_close_on_some_workers(comm, steps):
    with mpiddl.Trainer(np.zeros(2), "local:2 / allreduce / sgd:1", timeout=60) as trainer:
        for _ in range(steps - 1 if comm.rank else steps):
            trainer.step(np.full(2, comm.size))
    np.testing.assert_allclose(trainer.params, -comm.size * (steps - 1) - 1)


@pytest.mark.mpi(min_size=2)
def test_local_replicas_are_compared_during_training(comm):
    trainer = mpiddl.Trainer(np.zeros(2), "local:2 / allreduce / sgd:1", timeout=60)
    trainer._core.replica.synced_x[0] = comm.rank  # as a faulty exchange would
    for _ in range(99):
        trainer.step(np.ones(2))
    with pytest.raises(ConfigurationError, match="after step 100:"), trainer:
        trainer.step(np.ones(2))


@pytest.mark.parametrize(
    "cell",
    [
        "local:2 / gossip:ring",
        "local:2 / push_sum:ring",
        "local:2 / easgd",
        "local:2 / easgd:servers=1",
        "bsp / dynamic:1000",
        "bsp / tracking:ring",
        "bsp / d2:ring",
    ],
)
def test_closing_gives_every_rank_the_mean_model(comm, folder, cell):
    with mpiddl.Trainer(np.zeros(3), f"{cell} / sgd:0.1") as trainer:
        if trainer.is_worker:
            for _ in range(4):
                trainer.step((1 + comm.rank) * (trainer.params - comm.rank - 1))
            trainer.save(folder)
    assert trainer.params.all()
    assert len({model.tobytes() for model in comm.allgather(trainer.params)}) == 1
    np.testing.assert_allclose(trainer.params, mpiddl.load_model(folder)["params"], rtol=1e-14)


@pytest.mark.parametrize(
    "cell", ["asp / gossip:ring", "ssp:1 / gossip:ring", "asp / pairwise:ring", "asp / easgd"]
)
@pytest.mark.parametrize("steps_of_rank0", [0, 2])
def test_workers_that_close_early_end_with_the_common_model(comm, cell, steps_of_rank0):
    with mpiddl.Trainer(np.zeros(3), f"{cell} / sgd:0.1", timeout=60) as trainer:
        for _ in range(12 if comm.rank else steps_of_rank0):
            trainer.step(trainer.params - 1)
    assert trainer.params.all()
    assert len({model.tobytes() for model in comm.allgather(trainer.params)}) == 1


@pytest.mark.parametrize("cell", ["bsp / gossip:ring", "local:2 / allreduce"])
def test_a_loop_without_step_is_refused_unless_its_models_agree(comm, cell):
    def train(target):
        with mpiddl.Trainer(np.zeros(2), cell) as trainer:
            trainer.params -= 0.5 * (trainer.params - target)
        return trainer.params.tolist()

    assert train(target=1) == [0.5, 0.5]
    with pytest.raises(ConfigurationError, match="never called"):
        train(target=comm.rank)


def test_replicas_that_differ_are_saved_and_closed_before_the_error(comm, folder):
    trainer = mpiddl.Trainer(np.zeros(2), "ssp:1 / allreduce / sgd:1")
    trainer.step(np.ones(2))
    trainer.params[0] = comm.rank
    with pytest.raises(ConfigurationError, match=r"differ in save\(\)"):
        trainer.save(folder)
    with pytest.raises(ConfigurationError, match=r"differ in close\(\)"):
        trainer.close()
    assert trainer.params.tolist() == [comm.rank - 1, -1]

    with mpiddl.Trainer(np.ones(2), "ssp:1 / allreduce / sgd:1") as resumed:
        resumed.load(folder)
        assert resumed.params.tolist() == [comm.rank, 0]
        resumed.params[0] = 0
        resumed.save(folder)
