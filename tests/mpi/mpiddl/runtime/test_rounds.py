"""`local:manual` against a NumPy loop: x <- outer(x, sum_{i in S} w_i D_i / sum_{i in S} w_i)."""

import csv
from dataclasses import dataclass, replace

import numpy as np
import pytest

import mpiddl
from mpiddl.arrays import BLOCK_ENTRIES, on_host
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.identity import Identity
from mpiddl.errors import ConfigurationError, Diverged
from tests.fake_device import FakeDevice

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]
WEIGHTS = 10, 30, 160
STEPS = [0, 0, 0], [2, 0, 1], [0, 3, 0], [0, 0, 0], [1, 2, 4], [0, 1, 2], [3, 0, 0]  # by round
ROUNDS = len(STEPS)
ENTRIES = 24


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


def gradient(worker, x):
    rng = np.random.default_rng(worker)
    return rng.uniform(0.5, 2, x.size) * (x - rng.normal(size=x.size))


def top_quarter(v):
    return np.where(abs(v) >= np.sort(abs(v))[-v.size // 4], v, 0)


def expected_model(workers, beta=0, decay=1, feedback=None, entries=ENTRIES):
    """Return the final model. With `feedback`, the "clients" or "all" send their top quarter."""
    x = np.zeros(entries)
    momentum = 0
    residuals = np.zeros((workers, entries))
    for number, steps in enumerate(STEPS):
        clients = np.flatnonzero(steps[:workers])
        if not clients.size:
            continue
        models = np.tile(x, (workers, 1))
        for client in clients:
            for _ in range(steps[client]):
                models[client] -= 0.1 * decay**number * gradient(client, models[client])
        weights = np.array(WEIGHTS[:workers])
        updates = (x - models) * weights[:, None] / weights[clients].sum()

        for worker in {None: [], "clients": clients, "all": range(workers)}[feedback]:
            residuals[worker] += updates[worker]
            updates[worker] = top_quarter(residuals[worker])
            residuals[worker] -= updates[worker]
        momentum = beta * momentum + updates.sum(axis=0)
        x = x - momentum
    return x


def train(comm, variant, rounds=ROUNDS, folder=None, entries=ENTRIES, **options):
    variant = f"local:manual / {variant}"
    weight = WEIGHTS[comm.rank]
    with mpiddl.Trainer(np.zeros(entries), variant, comm, weight=weight, **options) as trainer:
        if trainer.is_worker:
            if folder and mpiddl.has_checkpoint(folder):
                trainer.load(folder)
            for steps in STEPS[trainer.rounds : rounds]:
                for step in range(steps[comm.rank]):
                    trainer.log_loss(comm.rank + step)
                    trainer.step(gradient(comm.rank, trainer.params))
                trainer.end_round()
                if folder:
                    trainer.autosave(folder, every=3)
    return trainer


@pytest.mark.slow
@pytest.mark.parametrize(
    "architecture", ["ps", "ps:servers=1", "allreduce", "allreduce:native", "shared"]
)
@pytest.mark.parametrize(
    ("optimizers", "options"),
    [
        ("sgd:0.1", {}),
        ("sgd:0.1", {"entries": 4 * BLOCK_ENTRIES}),
        ("sgd:0.1>momentum:1,beta=0.5", {"beta": 0.5}),
        ("sgd:0.1@step:1;factor=0.8", {"decay": 0.8}),
    ],
)
def test_sampled_clients_with_unequal_steps(comm, architecture, optimizers, options):
    trainer = train(comm, f"{architecture} / {optimizers}", entries=options.get("entries", ENTRIES))
    assert np.allclose(trainer.params, expected_model(trainer.workers, **options), 0, 1e-13)


@pytest.mark.parametrize(
    ("architecture", "senders"), [("ps:servers=1", "clients"), ("allreduce", "all")]
)
def test_only_a_server_lets_an_idle_client_keep_its_residual(comm, architecture, senders):
    trainer = train(comm, f"{architecture} / ef+topk:0.25")
    assert np.allclose(trainer.params, expected_model(trainer.workers, feedback=senders), 0, 1e-13)


def test_a_worker_without_any_step_sends_its_buckets_in_the_order_of_the_others(comm):
    variant = "allreduce:native / identity / fused:64B,split=yes / sgd:0.1"
    assert np.allclose(train(comm, variant).params, expected_model(comm.size), 0, 1e-13)


@pytest.mark.parametrize("rest", ["ps", "allreduce / ef+topk:0.25"])
def test_equal_steps_give_the_bits_and_bytes_of_a_period(comm, rest):
    results = []
    for sync in "local:3", "local:manual":
        weight = 0.1 * WEIGHTS[comm.rank]
        with mpiddl.Trainer(np.zeros(ENTRIES), f"{sync} / {rest}", comm, weight=weight) as trainer:
            for _ in range(3):
                for _ in range(3):
                    trainer.step(gradient(comm.rank, trainer.params))
                if sync == "local:manual":
                    trainer.end_round()
        results.append((trainer.params.tobytes(), trainer.bytes_sent, trainer.rounds))
    assert results[0] == results[1]


def test_a_given_weight_counts_without_a_step_and_0_drops_the_steps(comm):
    with mpiddl.Trainer(np.zeros(1), "local:manual / ps / sgd:1", comm) as trainer:
        if comm.rank == 0:
            trainer.step(np.array([-8.0]))
        trainer.end_round(weight=3 if comm.rank == 1 else None)
        assert trainer.params == 2

        trainer.step(np.array([-1.0 - comm.rank]))
        trainer.end_round(weight=np.int64(comm.rank == 1))
        assert trainer.params == 4

        trainer.step(np.ones(1))
        trainer.end_round(weight=0)
    assert (trainer.params, trainer.rounds) == (4, 3)


@pytest.mark.slow
@pytest.mark.parametrize(
    "variant",
    ["ps / ef+topk:0.25 / momentum:0.1>adam:0.05", "ps:servers=1 / diana+qsgd:4", "allreduce"],
)
def test_autosave_counts_rounds_and_resumes_bitwise(comm, folder, variant):
    whole = train(comm, variant)
    train(comm, variant, rounds=4, folder=folder)
    loaded = train(comm, variant, rounds=0, folder=folder)
    assert loaded.rounds == 3 or not loaded.is_worker
    assert np.array_equal(train(comm, variant, folder=folder).params, whole.params)
    loaded = train(comm, variant, rounds=0, folder=folder)
    assert loaded.rounds == 6 or not loaded.is_worker


@pytest.mark.parametrize("architecture", ["ps", "ps:servers=1", "allreduce"])
def test_it_resumes_on_fewer_ranks(comm, folder, architecture):
    from mpi4py import MPI

    if comm.size == 2 and "servers" in architecture:
        pytest.skip("no worker would be left")
    saved = train(comm, architecture, rounds=3, folder=folder)
    fewer = MPI.COMM_WORLD.Split(comm.rank == comm.size - 1)
    if comm.rank < comm.size - 1:
        loaded = train(fewer, architecture, rounds=0, folder=folder)
        assert np.array_equal(loaded.params, saved.params)
        resumed = train(fewer, architecture, folder=folder)
        assert resumed.rounds == ROUNDS or not resumed.is_worker
    fewer.Free()
    comm.allgather(None)


@pytest.mark.parametrize("architecture", ["ps", "allreduce"])
def test_on_a_device(comm, architecture):
    device = FakeDevice()
    variant = f"local:manual / {architecture} / sgd:0.1"
    x0 = device.array(np.zeros(ENTRIES), np.float64)
    with mpiddl.Trainer(x0, variant, comm, weight=WEIGHTS[comm.rank]) as trainer:
        for steps in STEPS:
            for _ in range(steps[comm.rank]):
                trainer.step(device.array(gradient(comm.rank, on_host(trainer.params)), np.float64))
            trainer.end_round()
    assert np.allclose(on_host(trainer.params), expected_model(comm.size), 0, 1e-13)


def test_the_log_has_a_row_for_each_round_also_after_a_resume(comm, folder):
    options = {"folder": folder / "saved", "log": folder / "log.csv"}
    train(comm, "ps / sgd:0.1@step:1;factor=0.5", rounds=5, **options)
    trainer = train(comm, "ps / sgd:0.1@step:1;factor=0.5", **options)
    sent = sum(comm.allgather(trainer.bytes_sent)) // comm.size
    with options["log"].open() as file:
        *rows, closing = csv.DictReader(file)

    assert (int(closing["step"]), int(closing["bytes"])) == (ROUNDS, sent)
    for number, (row, steps) in enumerate(zip(rows, STEPS, strict=True)):
        clients = np.flatnonzero(steps[: comm.size])
        assert (int(row["step"]), int(row["workers"])) == (number, len(clients))
        assert float(row["lr"]) == pytest.approx(0.1 * 0.5**number)
        if clients.size:
            losses = [client + (steps[client] - 1) / 2 for client in clients]
            loss = np.average(losses, weights=np.take(WEIGHTS, clients))
            assert float(row["loss"]) == pytest.approx(loss)
        else:
            assert row["loss"] == ""


def save(trainer, folder):
    trainer.save(folder)


def autosave(trainer, folder):
    trainer.autosave(folder, every=2)


def mean_model(trainer, folder):
    with trainer.mean_model():
        pass


def go_on(trainer, folder):
    pass


@pytest.mark.slow
@pytest.mark.parametrize("architecture", ["ps", "allreduce"])
@pytest.mark.parametrize("then", [save, autosave, mean_model, go_on])
@pytest.mark.parametrize("forgetful", ["all", "an idle worker"])
def test_a_forgotten_call_is_named_on_all_ranks(comm, folder, architecture, then, forgetful):
    def loop(trainer):
        for number in range(3):
            if forgetful == "all":
                trainer.step(trainer.params)
            elif number or comm.rank != 1:
                trainer.step(trainer.params)
                trainer.end_round()
            then(trainer, folder)

    with pytest.raises(ConfigurationError, match="end_round"):
        with mpiddl.Trainer(np.ones(4), f"local:manual / {architecture}", comm, timeout=60) as t:
            loop(t)


@pytest.mark.parametrize(
    ("variant", "options", "word"),
    [
        ("gossip:ring", {}, "no mean"),
        ("ps:backup=1", {}, "timing"),
        ("ps:group=2", {}, "group"),
        ("allreduce / none>sgd:0.1", {}, "inner"),
        ("ps / threshold:0.1", {}, "scale"),
        ("ps", {"log": "never.csv", "log_every": 2}, "log_every"),
    ],
)
def test_what_cannot_be_exact_is_refused(comm, variant, options, word):
    with pytest.raises(ConfigurationError, match=word):
        mpiddl.Trainer(np.ones(4), f"local:manual / {variant}", comm, **options)


@pytest.mark.parametrize(
    ("sync", "weight", "word"),
    [("local:4", None, "local:manual"), ("local:manual", -1, "at least 0")]
    + [("local:manual", 1, "ignored")],
)
def test_a_bad_call_on_one_worker_raises_on_all(comm, sync, weight, word):
    def loop(trainer):
        trainer.step(trainer.params)
        trainer.end_round(weight if comm.rank == 0 else None)

    with pytest.raises(ConfigurationError, match=word):
        with mpiddl.Trainer(np.ones(4), f"{sync} / ps", comm, weight=comm.rank) as trainer:
            loop(trainer)


def test_an_update_that_overflows_diverges(comm):
    def loop(trainer):
        if comm.rank == 1:
            trainer.step(np.full(4, 1e308))
        trainer.end_round()

    with pytest.raises(Diverged, match="round 0"):
        with mpiddl.Trainer(np.ones(4), "local:manual / ps / sgd:10", comm) as trainer:
            loop(trainer)


def test_an_empty_message_is_not_taken_for_absence(comm):
    @dataclass(frozen=True)
    class Silent(Identity):
        keeps_scale = True

        def encode(self, v, payload, key):
            return 0

    def loop(trainer):
        trainer.step(trainer.params)
        trainer.end_round()

    variant = mpiddl.Variant.parse("local:manual / ps")
    variant = replace(variant, channel=MemorylessChannel(Silent()))
    with pytest.raises(ConfigurationError, match="empty message"):
        with mpiddl.Trainer(np.ones(4), variant, comm) as trainer:
            loop(trainer)


def test_only_a_trainer_ends_rounds():
    job = mpiddl.Run("local:manual / ps", mpiddl.problem("iso", 2), rounds=2)
    with pytest.raises(ConfigurationError, match="end_round"):
        mpiddl.simulate(job)
