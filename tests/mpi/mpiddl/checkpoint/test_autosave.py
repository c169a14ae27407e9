"""An automatic save replaces only what its trainer has loaded or saved, and `keep` persists."""

import shutil

import numpy as np
import pytest

import mpiddl
from mpiddl.checkpoint.folder import MANIFEST, CheckpointFolder

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]
FOREIGN = "neither loaded nor saved"


def trainer_for(variant="bsp"):
    return mpiddl.Trainer(np.ones(4), variant)


def train(trainer, folder, steps, **options):
    for _ in range(steps):
        trainer.step(trainer.params)
        trainer.autosave(folder, **options)


def files_in(folder):
    return {path: path.read_bytes() for path in [folder / MANIFEST, *folder.rglob("*.npz")]}


def on_rank_0(comm, action):
    comm.rendezvous()
    if comm.rank == 0:
        action()
    comm.rendezvous()


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


@pytest.fixture
def earlier(comm, folder):
    """A folder with the checkpoints of steps 2, 3 and 4 of an earlier run."""
    with trainer_for() as trainer:
        train(trainer, folder / "run", 4, every=1, keep=3)
    return folder / "run"


def test_the_first_call_refuses_another_runs_checkpoint(earlier):
    before = files_in(earlier)
    with pytest.raises(mpiddl.CheckpointError, match=FOREIGN), trainer_for() as trainer:
        train(trainer, earlier, 9, every=5)
    assert trainer.steps <= 1
    assert files_in(earlier) == before


def test_the_save_refuses_it_if_rank_0_never_calls_autosave(comm, earlier):
    before = files_in(earlier)
    with trainer_for("asp / ps") as trainer:
        if comm.rank:
            with pytest.raises(mpiddl.CheckpointError, match=FOREIGN):
                train(trainer, earlier, 10**6, every=5)
    assert files_in(earlier) == before


def test_a_checkpoint_that_was_replaced_after_loading_is_refused(comm, earlier):
    def overtaken():
        with trainer_for() as trainer:
            trainer.load(earlier)
            with trainer_for() as other:
                other.save(earlier)
            trainer.autosave(earlier)

    with pytest.raises(mpiddl.CheckpointError, match=FOREIGN):
        overtaken()


@pytest.mark.parametrize("source", ["run", "copy", "link"])
def test_a_loaded_checkpoint_is_replaced_and_keeps_its_fallbacks(comm, earlier, source):
    on_rank_0(comm, lambda: shutil.copytree(earlier, earlier.with_name("copy")))
    on_rank_0(comm, lambda: earlier.with_name("link").symlink_to(earlier))
    with trainer_for() as trainer:
        trainer.load(earlier.with_name(source))
        train(trainer, earlier, 2, every=1)
    assert CheckpointFolder(earlier).serials() == [4, 5, 6]


@pytest.mark.parametrize("lost", [MANIFEST, "mpiddl-state-4/rank-1.npz"])
def test_a_run_goes_on_from_a_fallback(comm, earlier, lost):
    on_rank_0(comm, (earlier / lost).unlink)
    with trainer_for() as trainer:
        trainer.load(earlier)
        assert trainer.steps == 3
        train(trainer, earlier, 1, every=1)
    assert np.array_equal(mpiddl.load_model(earlier)["params"], trainer.params)


def test_save_replaces_the_checkpoint_that_it_names(earlier):
    with trainer_for() as trainer:
        trainer.save(earlier)
        train(trainer, earlier, 1, every=1)
    assert np.array_equal(mpiddl.load_model(earlier)["params"], trainer.params)


@pytest.mark.parametrize(
    ("steps", "first", "last", "kept"),
    [(4, 3, None, [3, 4, 5]), (1, 3, None, [1, 2]), (4, 3, 1, [5]), (4, None, None, [5])],
)
def test_a_save_follows_the_last_keep(folder, steps, first, last, kept):
    with trainer_for() as trainer:
        train(trainer, folder, steps, every=1, keep=first)
        trainer.save(folder, keep=last)
    assert CheckpointFolder(folder).serials() == kept
