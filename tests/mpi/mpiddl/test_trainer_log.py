"""`Trainer(log=...)` under MPI: exact rows, unchanged results, no waiting, resuming, bad input."""

import time
from contextlib import nullcontext, suppress

import numpy as np
import pytest

import mpiddl
from mpiddl.errors import CheckpointError, ConfigurationError, PeerFailed
from tests.launcher import wait_until
from tests.logs import ends_diverged, exact_columns, read

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(5)]
CELLS = [
    f"{sync} / {architecture}"
    for sync in ("bsp", "local:3", "ssp:2", "asp")
    for architecture in ("allreduce", "ps", "gossip:ring")
]
CELLS[CELLS.index("asp / allreduce")] = "asp / allreduce:quorum=solo"
OTHERS = [
    "bsp / allreduce:auto / ef+topk:0.3 / layerwise / momentum:0.1@sqrt",
    "bsp / shared",
    "local:3 / ps:servers=1 / qsgd:4",
    "asp / ps:servers=1",
    "asp / pairwise:ring",
    "bsp / ps:backup=1",
]


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


def train(trainer, until, seen=None):
    while trainer.is_worker and trainer.steps < until:
        noise = np.random.default_rng([trainer.rank, trainer.steps]).normal(size=6)
        gradient, loss = trainer.params + noise, trainer.rank + trainer.steps**2
        if seen is not None:
            seen.append((gradient, trainer.params.copy(), loss, trainer.bytes_sent))
        trainer.log_loss(loss)
        trainer.step(gradient)


@pytest.mark.parametrize("text", CELLS + OTHERS)
def test_rows_are_exact_and_results_unchanged(comm, folder, text):
    seen, path = [], folder / "log.csv"
    with mpiddl.Trainer(np.ones(6), text, comm, log=path, log_every=4) as trainer:
        train(trainer, 14, seen)
    seen, n = comm.allgather(seen)[: trainer.workers], trainer.workers
    gradients, models, losses, sent = (
        np.array([[one[k] for one in own] for own in seen]) for k in range(4)
    )
    rows = read(path)
    assert rows["step"][-1] == 14
    assert (np.diff(rows["step"]) > 0).all()
    assert (np.diff(rows["seconds"]) >= 0).all()
    assert (np.diff(rows["bytes"]) >= 0).all()
    total = sum(comm.allgather(trainer.bytes_sent))
    assert 0 < rows["bytes"][-1] <= total / n or (total, rows["bytes"][-1]) == (0, 0)
    has_own_models = "gossip" in text or "pairwise" in text
    is_marked = "shared_model" in rows.dtype.names
    assert is_marked == (trainer.variant.timing_dependent and not has_own_models)
    if trainer.variant.timing_dependent:  # the first row has one probe of each worker, any one
        choices = np.stack(np.meshgrid(*[range(0, 14, 4)] * n), -1).reshape(-1, n)
        possible = [exact_columns(gradients[range(n), steps]) for steps in choices if n > 1]
        first = rows["grad_norm2"][0], rows["grad_variance"][0]
        assert n == 1 or np.isclose(possible, first, rtol=1e-7).all(1).any()
        return
    assert rows["step"].tolist() == [0, 4, 8, 12, 14]
    spans = np.split(losses, [1, 5, 9, 13], axis=1)
    np.testing.assert_allclose(rows["loss"], [span.mean() for span in spans], rtol=1e-7)
    for row, step in zip(rows, range(0, 14, 4), strict=False):
        assert row["workers"] == n
        assert row["consensus2"] == pytest.approx(models[:, step].var(0).sum(), 1e-7, 1e-20)
        found = row["grad_norm2"], row["grad_variance"]
        assert n == 1 or found == pytest.approx(exact_columns(gradients[:, step]))
        if "sqrt" in text:
            assert row["lr"] == pytest.approx(0.1 / np.sqrt(step + 1))
            assert row["bytes"] == sent[:, step].sum() // n
    if "servers" in text:
        assert rows["bytes"][-1] == total // n  # with the server's replies
    with mpiddl.Trainer(np.ones(6), text, comm) as plain:
        train(plain, 14)
    assert (plain.params.tobytes(), plain.bytes_sent) == (
        trainer.params.tobytes(),
        trainer.bytes_sent,
    )


@pytest.mark.parametrize("late", [0, 1])
@pytest.mark.parametrize("text", ["asp / gossip:ring", "asp / allreduce:quorum=solo", "asp / ps"])
def test_no_worker_waits_for_another(comm, folder, text, late):
    """One worker takes no step until the others have taken all of theirs."""
    path, d = folder / "log.csv", 10_000
    options = {"log": path, "log_every": 1, "timeout": 60}
    with mpiddl.Trainer(np.zeros(d), text, comm, **options) as trainer:
        while comm.rank == late and len([*folder.glob("done*")]) < comm.size - 1:
            time.sleep(0.01)
        for _ in range(3 if comm.rank == late else 30):
            trainer.log_loss(1.0)
            trainer.step(np.ones(d))
        (folder / f"done{comm.rank}").touch()
    rows = read(path)
    assert rows["step"][-1] == (30 * (comm.size - 1) + 3) // comm.size
    assert set(rows["loss"][~np.isnan(rows["loss"])]) == {1}


@pytest.mark.parametrize("text", ["bsp", "local:3 / ps:servers=1 / ef+sign", "bsp / gossip:ring"])
@pytest.mark.parametrize("saved_at", [6, 8])
def test_a_resumed_log_equals_an_uninterrupted_one(comm, folder, text, saved_at):
    def start(name):
        return mpiddl.Trainer(np.ones(6), text, comm, log=folder / name, log_every=4)

    with start("whole.csv") as trainer:
        train(trainer, 18)
    with start("resumed.csv") as trainer:
        train(trainer, saved_at)
        if trainer.is_worker:
            trainer.save(folder / "saved")
        train(trainer, 15)  # these steps are lost
    before = (folder / "resumed.csv").read_bytes()
    for until in (saved_at, 18):
        assert (folder / "resumed.csv").read_bytes() == before  # loading alone deletes nothing
        with start("resumed.csv") as trainer:
            if trainer.is_worker:
                trainer.load(folder / "saved")
            train(trainer, until)
    whole, resumed = read(folder / "whole.csv"), read(folder / "resumed.csv")
    assert (np.diff(resumed["seconds"]) > 0).all()
    whole["heterogeneity"][2] = np.nan  # it needs the row before
    for name in set(whole.dtype.names) - {"seconds"}:
        np.testing.assert_array_equal(resumed[name], whole[name], name)


@pytest.mark.parametrize("text", ["bsp", "asp / gossip:ring"])
@pytest.mark.parametrize("steps", [0, 1, 9], ids="{} steps first".format)
def test_a_restart_that_autosave_refuses_leaves_the_earlier_log(comm, folder, text, steps):
    path = folder / "log.csv"

    def start(steps, saved="saved"):
        with mpiddl.Trainer(np.ones(6), text, comm, log=path, log_every=1) as trainer:
            train(trainer, steps)
            trainer.autosave(folder / saved)
            trainer.save(folder / saved)

    start(20)
    before = path.read_bytes()
    for _ in range(2):
        with pytest.raises((CheckpointError, PeerFailed), match="neither loaded"):
            start(steps)
        comm.allgather(None)
        assert path.read_bytes() == before
    start(5, "another")
    assert read(path)["step"][-1] == 5


def test_a_refusal_leaves_the_earlier_log_if_rank_0_closes_without_a_step(comm, folder):
    path = folder / "log.csv"
    with mpiddl.Trainer(np.ones(6), "asp / ps", comm, log=path) as trainer:
        train(trainer, 20)
        trainer.save(folder / "saved")
    before = path.read_bytes()

    with mpiddl.Trainer(np.ones(6), "asp / ps", comm, log=path) as trainer:
        with pytest.raises(CheckpointError, match="neither loaded") if comm.rank else nullcontext():
            while comm.rank:
                trainer.step(np.ones(6))
                trainer.autosave(folder / "saved", every=5)
    assert path.read_bytes() == before


def test_a_run_that_has_saved_keeps_its_log_if_a_second_folder_is_refused(comm, folder):
    def start(steps, *folders):
        with mpiddl.Trainer(np.ones(6), "bsp", comm, log=folder / "log.csv") as trainer:
            train(trainer, steps)
            for saved in folders:
                trainer.autosave(folder / saved, every=1)
                trainer.step(np.ones(6))

    start(20, "first")
    with pytest.raises((CheckpointError, PeerFailed), match="neither loaded"):
        start(5, "second", "first")
    comm.allgather(None)
    assert read(folder / "log.csv")["step"][-1] < 20


@pytest.mark.parametrize("text", ["bsp", "asp / gossip:ring"])
def test_rows_between_probes_have_the_loss(comm, folder, text):
    with mpiddl.Trainer(np.ones(6), text, comm, log=folder / "log.csv", log_every=50) as trainer:
        train(trainer, 75)
    rows = read(folder / "log.csv")
    probed = rows["step"][~np.isnan(rows["grad_norm2"])].tolist()
    assert len(probed) in (1, 2)
    assert not np.isnan(rows["loss"]).any()
    if text == "bsp":
        assert (rows["step"].tolist(), probed) == ([*range(0, 75, 10), 75], [0, 50])
        assert rows["loss"][2] == np.mean(np.arange(11, 21) ** 2) + (comm.size - 1) / 2


def test_the_default_probes_every_early_step(comm, folder):
    with mpiddl.Trainer(np.ones(6), "bsp", comm, log=folder / "log.csv") as trainer:
        train(trainer, 87)
    rows = read(folder / "log.csv")
    assert rows["step"].tolist() == [*range(80), 80, 82, 84, 86, 87]
    assert np.isfinite(rows["grad_norm2"][:-1]).all()


def test_a_checkpoint_without_a_log_starts_one(comm, folder):
    with mpiddl.Trainer(np.ones(6), "bsp", comm) as trainer:
        train(trainer, 5)
        trainer.save(folder / "saved")
    with mpiddl.Trainer(np.ones(6), "bsp", comm, log=folder / "log.csv", log_every=4) as trainer:
        trainer.load(folder / "saved")
        train(trainer, 9)
    assert read(folder / "log.csv")["step"].tolist() == [8, 9]


def test_one_worker_is_told_what_is_missing(tmp_path):
    from mpi4py.MPI import COMM_SELF

    with pytest.warns(UserWarning, match="at least two workers"):
        trainer = mpiddl.Trainer(np.ones(6), "bsp", COMM_SELF, log=tmp_path / "log.csv")
    with trainer:
        train(trainer, 3)
    rows = read(tmp_path / "log.csv")
    np.testing.assert_array_equal(rows["loss"], [0, 1, 4, np.nan])  # the last row is of closing
    assert np.isnan(rows["grad_norm2"]).all()


def test_bytes_that_mpi_hides_are_left_empty(comm, folder):
    with mpiddl.Trainer(np.ones(6), "bsp / allreduce:native", comm, log=folder / "a") as trainer:
        train(trainer, 3)
    assert np.isnan(read(folder / "a")["bytes"][-1])


def test_bad_options_raise_on_all_ranks(comm, folder):
    path = folder / "log.csv"
    for options, message in (
        ({"log": path, "log_every": 0}, "log_every = 0"),
        ({"log": True}, "log must be a path"),
        ({"log": folder}, "cannot write the log"),
        ({"log": None if comm.rank else path}, "ranks disagree on the log"),
        ({"log": path, "log_every": 1 + comm.rank}, "ranks disagree on the log"),
    ):
        with pytest.raises(ConfigurationError, match=message):
            mpiddl.Trainer(np.ones(6), "bsp", comm, **options)
    with mpiddl.Trainer(np.ones(6), "bsp", comm, log=path) as trainer:
        with pytest.raises(ConfigurationError, match="another open"):
            mpiddl.Trainer(np.ones(6), "bsp", comm, log=path)
        for loss in (np.ones(2), "1", None):
            with pytest.raises(ConfigurationError, match="the loss must be one number"):
                trainer.log_loss(loss)
        for loss in (np.float32(1), np.full((1, 1), 2), 3):
            trainer.log_loss(loss)
        trainer.step(np.ones(6))
    assert read(path)["loss"][0] == 2


@pytest.mark.parametrize("text", ["bsp", "local:3 / gossip:ring", "asp / ps"])
@pytest.mark.parametrize("culprit", [0, -1])
def test_a_diverged_run_ends_with_a_row_that_says_so(comm, folder, text, culprit):
    path = folder / "log.csv"
    for bad_step in (None, 0, 4, 6, 9):  # each run replaces the log of the one before
        with (
            nullcontext() if bad_step is None else pytest.raises(mpiddl.Diverged),
            mpiddl.Trainer(np.ones(6), text, comm, log=path, log_every=4) as trainer,
        ):
            for step in range(10):
                is_bad = step == bad_step and comm.rank == culprit % comm.size
                trainer.log_loss(1.0)
                trainer.step(np.full(6, np.nan if is_bad else 1.0))
        is_marked = comm.allgather(comm.rank == 0 and ends_diverged(path))[0]
        assert is_marked == (bad_step is not None)

        rows = comm.allgather(read(path) if comm.rank == 0 else None)[0]
        for name in "step", "seconds", "bytes", "workers":  # readers expect them in every row
            assert np.isfinite(rows[name]).all(), name


def test_that_row_is_written_while_rank_0_computes(comm, folder):
    path = folder / "log.csv"
    with mpiddl.Trainer(np.ones(6), "bsp", comm, log=path) as t:
        if comm.rank == 0:
            wait_until(lambda: ends_diverged(path), "the log has its last row")
        with pytest.raises(mpiddl.Diverged):
            t.step(np.full(6, np.nan))


@pytest.mark.parametrize("loss", [1.0, np.nan])
def test_another_error_counts_as_divergence_only_after_a_nan(comm, folder, loss):
    path = folder / "log.csv"
    with suppress(KeyError, mpiddl.PeerFailed):
        with mpiddl.Trainer(np.ones(6), "bsp", comm, log=path) as trainer:
            trainer.log_loss(loss)
            comm.allgather(None)
            raise KeyError
    assert comm.rank or ends_diverged(path) == np.isnan(loss)
