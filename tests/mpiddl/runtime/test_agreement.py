"""Ranks with different problems are told so; threads stand in for the ranks."""

from concurrent.futures import ThreadPoolExecutor
from threading import Barrier
from types import SimpleNamespace

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.problems import problem
from mpiddl.problems.network import NeuralNetwork
from mpiddl.problems.parts import Layer, Sequential
from mpiddl.problems.parts.dense import Dense
from mpiddl.problems.parts.gelu import Gelu
from mpiddl.problems.parts.pool import Reshape
from mpiddl.problems.parts.residual import Residual
from mpiddl.problems.parts.tanh import Tanh
from mpiddl.problems.placement import OnDevice
from mpiddl.problems.tabular import RidgeRegression
from mpiddl.runtime.agreement import LAYER_ATTRIBUTES, check_problem, comparable_form

ROWS = np.random.default_rng(0).normal(size=(30_000, 3))


def verdict(*problems):
    """Return the error that every rank raises, or the empty string."""
    barrier, values = Barrier(len(problems), timeout=60), [None] * len(problems)

    def on(rank):
        def allgather(value):
            values[rank] = value
            barrier.wait()
            found = [*values]
            barrier.wait()
            return found

        try:
            check_problem(SimpleNamespace(allgather=allgather), problems[rank])
        except ConfigurationError as error:
            return str(error)
        return ""

    with ThreadPoolExecutor(len(problems)) as pool:
        (found,) = set(pool.map(on, range(len(problems))))
    return found


def ridge(rows=ROWS, local=False, **options):
    made = RidgeRegression("ridge", 2, 0, rows, **options)
    made.local_data = local
    return made


def custom(names="ab", start=0.0, **attributes):
    layout = Layout(tuple(names), ((1,), (1,)))
    return SimpleNamespace(workers=2, layout=layout, start=lambda: np.full(2, start), **attributes)


def network(middle=None):
    layers = Dense(2, 4), middle or Tanh(), Dense(4, 2)
    rows = np.array([[0.5, 1, 0], [2, -1, 1]] * 4)
    return NeuralNetwork("net", 2, 0, rows, rows, Sequential(*layers), 0.0, batch=1)


def edited():
    rows = ROWS.copy()
    rows[25_000, 1] += 1e-6
    return rows


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "change", "named"),
    [
        (ridge, {"rows": edited()}, "the training data"),
        (ridge, {"rows": ROWS[::-1]}, "the training data"),
        (ridge, {"rows": ROWS[1:]}, "the training data"),
        (lambda **kw: OnDevice(ridge(**kw), None), {"rows": -ROWS}, "the training data"),
        (ridge, {"batch": 8}, "the batch size: 16 on rank 0; 8 on rank 2"),
        (ridge, {"sharding": "disjoint"}, "the sharding"),
        (ridge, {"lam": 0.5}, "the penalty"),
        (ridge, {"zeta2": 1}, "the heterogeneity"),
        (ridge, {"local": True}, "local_data"),
        (network, {"middle": Gelu()}, "the layers"),
        (network, {"middle": Residual(Tanh())}, "the layers"),
        (lambda inner=Tanh: network(Residual(inner())), {"inner": Gelu}, "the layers"),
        (lambda shape=4: network(Reshape(shape)), {"shape": -1}, "the layers"),
        (custom, {"names": "ba"}, "the layer names"),
        (custom, {"start": 1e-9}, "the initial model"),
        (custom, {"values_to_compare": lambda: {"the vocabulary": ["a"]}}, "the vocabulary"),
    ],
)
def test_a_difference_is_named_on_all_ranks(make, change, named):
    assert not verdict(make(**change), make(**change))
    assert f"ranks disagree on {named}" in verdict(make(), make(), make(**change))


@pytest.mark.parametrize("name", ["iso", "heta", "least_squares", "digits_cnn", "breast_cancer"])
def test_a_problem_that_one_rank_has_used_still_agrees(name):
    used = problem(name, 2)
    used.loss(used.start()), used.constants
    assert not verdict(used, problem(name, 2))


def test_every_setting_of_a_built_in_layer_is_compared():
    for name in ("digits_cnn", "digits_resnet", "hamlet_encoder", "hamlet_decoder", "hamlet_lstm"):
        layers = [problem(name, 2)._model]
        for layer in layers:
            assert {*vars(layer)} <= {"names", "shapes", *LAYER_ATTRIBUTES}, type(layer)
            layers += [one for one, _ in getattr(layer, "_layers", ())]
            layers += [one for one in vars(layer).values() if isinstance(one, Layer)]


def test_a_users_layer_may_remember_its_last_input():
    class Remembering(Layer):
        def forward(self, w, inputs):
            self._shape = self.shape = inputs.shape
            return Tanh().forward(w, inputs)

    used = network(Remembering())
    used.loss(used.start())
    assert not verdict(used, network(Remembering()))
    assert "the layers" in verdict(used, network())


def test_rounding_and_per_rank_attributes_are_allowed():
    assert not verdict(ridge(), ridge(np.nextafter(ROWS, 9)))
    assert not verdict(custom(rank=0, _rows=ROWS), custom(rank=1, _rows=-ROWS))


def test_local_data_may_differ_but_is_not_sharded_again():
    assert not verdict(ridge(local=True), ridge(ROWS[:9], True))
    assert "rank 1: with local_data" in verdict(ridge(), ridge(local=True, sharding="disjoint"))


class Settings:
    def __init__(self, value):
        self.value, self.parent = value, self


@pytest.mark.parametrize(
    "wrap",
    [
        np.asfortranarray,
        lambda a: [a],
        lambda a: {"a": (1, a)},
        Settings,
        lambda a: SimpleNamespace(a=a),
    ],
)
def test_options_are_compared_by_their_full_contents(wrap):
    assert repr(ROWS) == repr(edited())
    assert (
        comparable_form(wrap(ROWS))
        == comparable_form(wrap(ROWS.copy()))
        != comparable_form(wrap(edited()))
    )
    assert len(comparable_form(wrap(ROWS))) < 100
