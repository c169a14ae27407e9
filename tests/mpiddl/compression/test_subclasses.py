"""No shortcut for a built-in compressor passes over the methods of a user's subclass."""

from dataclasses import dataclass, replace

import pytest

from mpiddl import Run, problem, simulate
from mpiddl.compression import compressors
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.powersgd import PowerSGD
from mpiddl.errors import ConfigurationError
from mpiddl.names import parse_variant
from mpiddl.runtime.param_writes import keeps_writes

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::mpiddl.TrafficWarning")]
BUILT_IN = (
    "identity fp16 bf16 int8 sign onebit natural terngrad qsgd:4 topk:0.25 randk:0.5 "
    "threshold:0.01 sampled:0.25 gaussiank:0.25 dithering:4 binary:0.25"
).split()
CAN_SEND_ZERO = [name for name in compressors if name != "signs"]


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


def distance_moved_by(cls, options, monkeypatch):
    monkeypatch.setitem(compressors._components, "users", cls)
    objective = problem("iso", 3, 0)
    run = Run(f"bsp / allreduce / users{options} / sgd:0.1", objective, 2)
    return abs(simulate(run)[0].x - objective.start()).max()


@pytest.mark.parametrize("method", ["encode", "decode"])
@pytest.mark.parametrize("text", [*CAN_SEND_ZERO, "terngrad:shared", "randk:mask=shared"])
def test_an_override_takes_effect_or_is_refused(text, method, monkeypatch):
    name, colon, options = text.partition(":")
    base = compressors[name]
    options = "*sign" if name == "each" else colon + options
    assert distance_moved_by(type("Unchanged", (base,), {}), options, monkeypatch) > 0
    try:
        assert distance_moved_by(subclass(base, method, 0), options, monkeypatch) < 1e-12
    except ConfigurationError as error:
        if text in BUILT_IN or f"overrides {method}" not in str(error):
            raise


@pytest.mark.parametrize("method", ["encode", "decode"])
def test_an_override_takes_effect_with_a_state_of_its_own(method, monkeypatch):
    class Stateless(subclass(PowerSGD, method, 0)):
        allreducible = False
        single_phase = True

        def open(self, like, key, contractive):
            return CompressorState(self, like, key)

    assert distance_moved_by(Stateless, "", monkeypatch) < 1e-12


def test_a_subclass_of_the_identity_may_distort_a_write():
    plain = parse_variant("local:4 / allreduce / identity")
    halving = replace(plain.channel, compressor=subclass(compressors["identity"], "encode", 0.5)())
    assert keeps_writes(plain)
    assert not keeps_writes(replace(plain, channel=halving))
