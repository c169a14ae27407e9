"""`Trainer` steps a large model by blocks, and reads a suitable gradient without a copy."""

import weakref

import numpy as np
import pytest

import mpiddl

pytestmark = pytest.mark.mpi

SHAPE = (31, 7)
every_variant = pytest.mark.parametrize(
    "variant",
    ["bsp / ps", "bsp / ps / partitioned:700B,credit=700B", "local:2 / gossip:ring,order=cta"],
)


def train(variant):
    """Return the model after steps with gradients of every layout."""
    with mpiddl.Trainer(np.ones(SHAPE, "float32"), variant) as trainer:
        noise = np.random.default_rng(trainer.rank).random(SHAPE, "float32")
        unchanged = noise.copy()
        constant = np.broadcast_to(np.float32(1), SHAPE)
        others = np.asfortranarray(2 * noise), 3 * noise.astype("float64"), constant
        for gradient in noise, *others, trainer.params, noise:
            trainer.step(gradient)
    assert np.array_equal(noise, unchanged)
    return trainer.params.tobytes()


@every_variant
def test_any_gradient_gives_the_bits_of_a_whole_step(variant, monkeypatch):
    expected = train(variant)
    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 4)
    assert train(variant) == expected


@every_variant
def test_the_gradient_is_neither_copied_nor_kept(variant, monkeypatch):
    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 4)
    with mpiddl.Trainer(np.zeros(SHAPE, "float32"), variant) as trainer:
        gradient = np.ones(SHAPE, "float32")
        reference = weakref.ref(gradient)
        trainer.step(gradient)
        del gradient
        assert reference() is None
        assert not (trainer._core.replica.g == 1).any()
