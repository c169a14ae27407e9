"""An assignment to a `Trainer` takes effect, or says what to do instead."""

import inspect

import numpy as np
import pytest
from scipy.linalg.blas import dscal

import mpiddl
from mpiddl.arrays import on_host
from mpiddl.runtime import param_writes
from tests.fake_device import FakeDevice

pytestmark = [pytest.mark.mpi, pytest.mark.enough(2)]


@pytest.mark.parametrize("text", ["bsp", "local:2", "bsp / gossip:ring"])
def test_params_change_in_place_and_cannot_be_replaced(comm, text):
    with mpiddl.Trainer(np.ones(3), f"{text} / sgd:0.1", comm) as trainer:
        trainer.params *= 0.5
        with pytest.raises(AttributeError, match="assign in place"):
            trainer.params = trainer.params * 0.5
        trainer.step(np.ones(3))
    np.testing.assert_allclose(trainer.params, 0.4)


def test_setting_the_step_size_is_an_error(comm):
    with mpiddl.Trainer(np.ones(3), "bsp / sgd:0.1", comm) as trainer:
        with pytest.raises(AttributeError, match="schedule"):
            trainer.lr = 0.001
        assert not hasattr(trainer, "lr")


@pytest.mark.parametrize("name", list(inspect.signature(mpiddl.Trainer).parameters)[1:])
def test_setting_an_argument_of_the_constructor_is_an_error(comm, name):
    with (
        mpiddl.Trainer(np.ones(3), "bsp", comm, weight=1) as trainer,
        pytest.raises(AttributeError, match="constructor"),
    ):
        setattr(trainer, name, 1)


def test_a_subclass_may_store_the_arguments_that_it_passes_on(comm):
    class Client(mpiddl.Trainer):
        def __init__(self, weight, seed):
            self.seed = seed
            super().__init__(np.ones(3), "bsp", comm, weight=weight, seed=seed)
            self.weight = weight
            self.losses = []

    with Client(2.5, 3) as client, pytest.raises(AttributeError, match="weight"):
        client.weight = 0
    assert (client.weight, client.seed) == (2.5, 3)


READ_ONLY = ["diloco:period=2", "asp / ps", "bsp / ef+topk:0.5", "ssp:1,period=2"]


@pytest.mark.parametrize("text", [*READ_ONLY, "bsp / shared"])
def test_params_and_their_views_are_read_only_from_the_constructor_until_close(comm, text):
    with mpiddl.Trainer({"w": np.ones(4)}, text, comm) as trainer:
        view = trainer.params["w"][1:]
        for _ in range(2):
            for array in trainer.params["w"], view:
                with pytest.raises(ValueError, match="read-only"):
                    array[0] = 7
            trainer.step({"w": np.zeros(4)})
        del view, array  # of shared memory
    trainer.params["w"] *= 2
    assert trainer.params["w"].tolist() == [2] * 4


def said(error):
    return " ".join([str(error), *getattr(error, "__notes__", ())])


def test_the_error_says_to_pass_the_weights_to_the_constructor(comm):
    with (
        pytest.raises(ValueError, match="read-only") as caught,
        mpiddl.Trainer(np.ones(4), "diloco", comm) as trainer,
    ):
        trainer.params[...] = 7
    assert "constructor" in said(caught.value)


@pytest.mark.parametrize(("text", "message"), [("diloco", "another cause"), ("bsp", "read-only")])
def test_other_errors_get_no_such_advice(comm, text, message):
    with pytest.raises(ValueError, match=message) as caught, mpiddl.Trainer(np.ones(4), text, comm):
        raise ValueError(message)
    assert said(caught.value) == message


def write_through_blas(comm, text, entries, index):
    with mpiddl.Trainer(np.ones(entries), text, comm) as trainer:
        for _ in range(3):
            trainer.step(np.ones(entries))
        mpiddl.allreduce(0.0, comm)  # so that no rank learns of the error in an earlier step
        dscal(-1.0, trainer.params[index:][:2])  # it ignores the read-only flag
        trainer.step(np.ones(entries))


@pytest.mark.parametrize(("entries", "index"), [(4, 1), (20_000, 1234), (20_000, -1)])
@pytest.mark.parametrize("text", READ_ONLY)
def test_a_write_through_another_library_raises_in_the_next_step(comm, text, entries, index):
    with pytest.raises((ValueError, mpiddl.PeerFailed), match=r"read-only.*constructor"):
        write_through_blas(comm, text, entries, index)


def test_such_a_write_is_allowed_where_it_keeps_its_effect(comm):
    write_through_blas(comm, "local:2 / allreduce", 4, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "diloco:period=2",
        "bsp / ef+topk:0.5",
        "ssp:1,period=2",
        "local:2 / allreduce / int8 / momentum:0.1",
        "local:2 / ps / ef+topk:0.5 / partitioned:64kB,credit=128kB / adam:0.1>sgd:1",
        "local:2 / gossip:ring,gamma=0.5 / diff+topk:0.5 / momentum:0.1",
        "recipe:one_bit_adam",
    ],
)
def test_a_long_guarded_step_only_reads_the_callers_gradient(comm, text):
    def train(dtype):
        gradient = np.zeros(20_000, dtype)
        with mpiddl.Trainer(np.ones(gradient.size), text, comm) as trainer:
            for step in range(5):
                gradient[...] = values = np.arange(gradient.size) - step * (1 + comm.rank)
                trainer.step(gradient)
                assert np.array_equal(gradient, values)
                gradient[...] = np.nan
        return trainer.params

    lent, copied = train(np.float64), train(np.float32)
    assert np.array_equal(lent, copied)


def write_on_device(comm, text, steps, next_call):
    start = FakeDevice().array(np.ones(9000))  # longer than a row of the checksum
    with mpiddl.Trainer(start, text, comm) as trainer:
        for _ in range(steps):
            trainer.step(start)
        mpiddl.allreduce(0.0, comm)  # so that no rank learns of the error in an earlier step
        trainer.params[1234] = 7
        next_call(trainer)


@pytest.mark.parametrize("steps", [0, 3])
@pytest.mark.parametrize("call", ["step", "save", "close"])
@pytest.mark.parametrize("text", READ_ONLY[:2])
def test_on_a_device_the_next_call_raises_the_same_error(comm, tmp_path, text, call, steps):
    calls = {
        "step": lambda trainer: trainer.step(0 * trainer.params),
        "save": lambda trainer: trainer.save(tmp_path),
        "close": lambda trainer: None,
    }
    with pytest.raises((ValueError, mpiddl.PeerFailed), match=r"read-only.*constructor") as caught:
        write_on_device(comm, text, steps, calls[call])
    assert any(comm.allgather(isinstance(caught.value, ValueError)))
    assert not list(tmp_path.iterdir())


def test_on_a_device_a_write_passes_without_the_checksum(comm, monkeypatch):
    monkeypatch.setattr(param_writes, "checksum", lambda array: 0)
    write_on_device(comm, "diloco:period=2", 3, lambda trainer: trainer.step(0 * trainer.params))


@pytest.mark.parametrize("text", [*READ_ONLY, "asp / pairwise:complete"])
@pytest.mark.parametrize("array", [np.float32, FakeDevice().array], ids=["host", "device"])
def test_the_librarys_own_changes_are_no_writes(comm, tmp_path, text, array):
    folder = comm.allgather(tmp_path)[0]
    gradient = array(np.arange(4) + comm.rank)
    with mpiddl.Trainer(0 * gradient, text, comm) as trainer:
        trainer.save(folder)
        for _ in range(3):
            trainer.step(gradient)
            with trainer.mean_model():
                pass
        trainer.load(folder)
    assert on_host(trainer.params).tolist() == [0] * 4


def test_on_a_device_a_write_that_keeps_its_effect_is_allowed(comm):
    zeros = FakeDevice().array(np.zeros(4))
    with mpiddl.Trainer(zeros, "local:2 / allreduce", comm) as trainer:
        trainer.params[...] = 7
        trainer.step(zeros)
    assert on_host(trainer.params).tolist() == [7] * 4
