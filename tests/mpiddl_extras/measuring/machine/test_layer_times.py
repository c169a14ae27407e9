"""The times of a model's layers."""

from mpiddl.problems import problem
from mpiddl_extras.measuring.machine import layers
from tests.cost import FakeTime


def test_each_layer_is_timed(monkeypatch):
    monkeypatch.setattr(layers, "time", FakeTime(tick=1.1e-3))
    objective = problem("digits_mlp", 2, 0)
    found = layers.time_layers(objective, 9)
    assert len(found.forward) == len(found.backward) == len(objective.layout.names)
    assert all(0 < one.value < found.gradient.value for one in found.backward)
    assert sum(one.value for one in found.forward) > 0
