"""An assignment to a `Trainer` takes effect, or says what to do instead."""

import warnings

import numpy as np
import pytest

import mpiddl

pytestmark = [pytest.mark.mpi, pytest.mark.enough(2)]


@pytest.mark.parametrize("text", ["bsp", "local:2", "bsp / gossip:ring"])
def test_params_change_in_place_and_cannot_be_replaced(comm, text):
    with mpiddl.Trainer(np.ones(3), f"{text} / sgd:0.1", comm) as trainer:
        trainer.params *= 0.5
        with pytest.raises(AttributeError, match="assign in place"):
            trainer.params = trainer.params * 0.5
        trainer.step(np.ones(3))
    np.testing.assert_allclose(trainer.params, 0.4)


def test_setting_the_step_size_warns_except_in_a_subclass(comm):
    with mpiddl.Trainer(np.ones(3), "bsp / sgd:0.1@step:1000", comm) as trainer:
        with pytest.warns(UserWarning, match="sgd:0.1@step:1000"):
            trainer.lr = 0.001
        assert trainer.lr == 0.001

    subclass = type("Own", (mpiddl.Trainer,), {})
    with subclass(np.ones(3), "bsp", comm) as own, warnings.catch_warnings(action="error"):
        own.lr = 0.001
