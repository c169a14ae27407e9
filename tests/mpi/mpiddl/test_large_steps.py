"""`Trainer` steps a large model by blocks, and reads a suitable gradient without a copy."""

import weakref

import numpy as np
import pytest

import mpiddl

pytestmark = pytest.mark.mpi

SHAPE = (31, 7)
MEANS = [
    "bsp / allreduce",
    "bsp / allreduce / partitioned:700B,credit=700B",
    "bsp / allreduce:ring / momentum:0.1",
    "bsp / allreduce:auto",
    "bsp / shared",
    "bsp / shared / partitioned:700B,credit=700B / adam:0.1",
]
OTHERS = ["bsp / ps", "bsp / ps / partitioned:700B,credit=700B", "local:2 / gossip:ring,order=cta"]
every_variant = pytest.mark.parametrize("variant", MEANS + OTHERS)


@pytest.fixture
def short_blocks(monkeypatch):
    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 4)


def train(variant):
    """Return the model after steps with gradients of every layout, which differs between ranks."""
    with mpiddl.Trainer(np.ones(SHAPE, "float32"), variant) as trainer:
        noise = np.random.default_rng(trainer.rank).random(SHAPE, "float32")
        unchanged = noise.copy()
        constant = np.broadcast_to(np.float32(1), SHAPE)
        others = np.asfortranarray(2 * noise), 3 * noise.astype("float64"), constant
        for gradient in noise, *others, trainer.params, noise:
            trainer.step(gradient)
        for odd_one in range(trainer.size):
            trainer.step(others[0] if trainer.rank == odd_one else noise)
    assert np.array_equal(noise, unchanged)
    return trainer.params.tobytes()


@every_variant
def test_any_gradient_gives_the_bits_of_a_whole_step(variant, monkeypatch):
    expected = train(variant)
    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 4)
    assert train(variant) == expected


@every_variant
def test_the_gradient_is_not_kept(variant, short_blocks):
    with mpiddl.Trainer(np.zeros(SHAPE, "float32"), variant) as trainer:
        gradient = np.ones(SHAPE, "float32")
        reference = weakref.ref(gradient)
        trainer.step(gradient)
        del gradient
        assert reference() is None


@every_variant
def test_only_what_other_ranks_read_in_memory_is_copied(variant, short_blocks, monkeypatch):
    gradient = np.ones(SHAPE, "float32")
    copied = []
    with mpiddl.Trainer(0 * gradient, variant) as trainer:
        core = trainer._core
        take_step = core.take_step

        def count_and_step():
            copied.append(np.count_nonzero(core.replica.g))
            return take_step()

        monkeypatch.setattr(core, "take_step", count_and_step)
        trainer.step(gradient)

    if "shared" not in variant:
        assert copied == [0]
    elif trainer.size > 1:
        assert copied == [pytest.approx(gradient.size * (1 - 1 / trainer.size), abs=2)]


@pytest.mark.parametrize("variant", ["bsp / allreduce", "bsp / allreduce:auto", "bsp / shared"])
@pytest.mark.parametrize("entry", [0, 100, -1])
def test_a_nan_anywhere_leaves_the_model_as_it_was(variant, entry, short_blocks):
    trainer = mpiddl.Trainer(np.ones(SHAPE, "float32"), variant)
    gradient = np.ones(SHAPE, "float32")
    if trainer.rank == 0:  # the entry may be in its own shard or in another's
        gradient.flat[entry] = np.nan
    with pytest.raises(mpiddl.Diverged), trainer:
        trainer.step(gradient)
    assert np.all(trainer.params == 1)
