"""No shortcut for a built-in compressor passes over the methods of a user's subclass."""

from dataclasses import dataclass

import pytest

from mpiddl import Run, problem, simulate
from mpiddl.compression import compressors

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::mpiddl.TrafficWarning")]
BUILT_IN = (
    "identity fp16 bf16 int8 sign onebit natural terngrad qsgd:4 topk:0.25 randk:0.5 "
    "threshold:0.01 sampled:0.25 gaussiank:0.25 dithering:4 binary:0.25"
).split()


def subclass(base, method, factor):
    @dataclass(frozen=True)
    class Encoding(base):
        def encode(self, v, payload, key):
            return super().encode(factor * v, payload, key)

    @dataclass(frozen=True)
    class Decoding(base):
        def decode(self, payload, out, key):
            super().decode(payload, out, key)
            out *= factor

    return {"encode": Encoding, "decode": Decoding}[method]


@pytest.mark.sampled
@pytest.mark.parametrize("cell", ["bsp / allreduce", "local:2 / ps", "ssp:1 / allreduce"])
@pytest.mark.parametrize("feedback", ["", "ef+"])
@pytest.mark.parametrize("method", ["encode", "decode"])
@pytest.mark.parametrize("text", BUILT_IN)
def test_an_override_that_gives_zeros_stops_training(text, method, feedback, cell, monkeypatch):
    name, colon, options = text.partition(":")
    base, objective = compressors[name], problem("iso", 3, 0)

    def distance_moved(factor):
        monkeypatch.setitem(compressors._components, "users", subclass(base, method, factor))
        variant = f"{cell} / {feedback}users{colon}{options} / sgd:0.1"
        return abs(simulate(Run(variant, objective, 4))[0].x - objective.start()).max()

    assert distance_moved(0) < 1e-12
    assert distance_moved(1) > 0.01
