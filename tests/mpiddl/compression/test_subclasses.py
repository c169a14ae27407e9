"""No shortcut for a built-in compressor passes over the methods of a user's subclass."""

from dataclasses import asdict, dataclass, replace

import numpy as np
import pytest

from mpiddl import Run, problem, simulate
from mpiddl.compression import MessageKey, avoid_copies, compressors, decodes_by_blocks
from mpiddl.compression.base import is_sparse
from mpiddl.compression.direct import MIN_BLOCKWISE_ENTRIES, CompressorState, MemorylessChannel
from mpiddl.compression.error_feedback import ErrorFeedback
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


@pytest.mark.parametrize("channel", [MemorylessChannel, ErrorFeedback])
@pytest.mark.parametrize("method", ["encode", "decode"])
@pytest.mark.parametrize("text", BUILT_IN)
def test_an_override_that_gives_zeros_takes_effect_on_a_long_vector(text, method, channel):
    """Long vectors are decoded by index, by blocks or as views, unless the codec is a user's."""
    built_in = compressors.parse(text)
    own = subclass(type(built_in), method, 0)(**asdict(built_in))
    v = np.random.default_rng(0).normal(size=MIN_BLOCKWISE_ENTRIES)
    state = avoid_copies(channel(own).open(v, MessageKey(0, 0, 0)), in_place=True)

    assert not is_sparse(state)
    assert not decodes_by_blocks(state)
    assert not state.decode_message(0, state.encode_message(v)).any()
    if channel is ErrorFeedback:
        assert np.array_equal(state.residual, v)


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
