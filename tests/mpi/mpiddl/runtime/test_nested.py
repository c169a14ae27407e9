"""Nested parameters train as the flat dict of their paths does."""

from collections import namedtuple

import numpy as np
import pytest

import mpiddl
from mpiddl.errors import ConfigurationError

pytestmark = [pytest.mark.mpi, pytest.mark.enough(2)]
Layer = namedtuple("Layer", "w b")


def nest(w, b, scale, shift):
    return {"layers": [Layer(w, b)], "head": (scale, {7: shift})}


def by_path(params):
    (layer,), (scale, rest) = params["layers"], params["head"]
    return {"layers.0.0": layer.w, "layers.0.1": layer.b, "head.0": scale, "head.1.7": rest[7]}


def start():
    return nest(np.arange(6.0).reshape(2, 3), np.ones(3), 0.5, np.zeros(2))


@pytest.mark.parametrize("variant", ["local:2 / ps / layerwise / adam:0.1", "bsp / shared"])
def test_it_trains_and_resumes_as_a_flat_dict(comm, tmp_path, variant):
    folder = comm.allgather(tmp_path)[0]
    with mpiddl.Trainer(by_path(start()), variant, comm) as flat:
        for _ in range(6):
            flat.step({path: np.sin(x + comm.rank) for path, x in flat.params.items()})

    for _ in range(2):
        with mpiddl.Trainer(start(), variant, comm) as trainer:
            if mpiddl.has_checkpoint(folder):
                trainer.load(folder)
            for _ in range(3):
                gradients = [np.sin(x + comm.rank) for x in by_path(trainer.params).values()]
                trainer.step(dict(reversed(nest(*gradients).items())))
            trainer.save(folder)

    assert type(trainer.params["layers"]) is list
    assert type(trainer.params["head"]) is tuple
    for model in by_path(trainer.params), mpiddl.load_model(folder):
        assert list(model) == list(flat.params)
        assert all(np.array_equal(model[path], x) for path, x in flat.params.items())


def test_a_list_of_numbers_is_several_scalars(comm):
    with mpiddl.Trainer([0.0, 1.0], "bsp / sgd:1", comm) as trainer:
        trainer.step((1.0, 3.0))
    assert trainer.params == [-1, -2]


@pytest.mark.parametrize("gradient", [np.ones(2), [1.0], [1.0, 1.0, 1.0], [1.0, [1.0]]], ids=str)
def test_a_gradient_of_another_structure_is_refused(comm, gradient):
    with pytest.raises(ConfigurationError, match="nested like params"):
        with mpiddl.Trainer([0.0, 1.0], "bsp", comm) as trainer:
            trainer.step(gradient)


@pytest.mark.parametrize(
    "change",
    [lambda inner: inner.__setitem__(0, np.ones(2)), list.clear, lambda inner: inner.append(1.0)],
    ids=["replaced", "removed", "added"],
)
def test_a_changed_inner_entry_is_noticed(comm, change):
    def loop(trainer):
        change(trainer.params["a"])
        trainer.step(trainer.params)

    with pytest.raises(ConfigurationError, match="in place"):
        with mpiddl.Trainer({"a": [np.ones(2)]}, "bsp", comm) as trainer:
            loop(trainer)
