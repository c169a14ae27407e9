"""Duck-typed compressors and states work under either spelling, wherever they enter."""

from dataclasses import dataclass, replace

import numpy as np
import pytest

import mpiddl
from mpiddl import _compat_tables
from mpiddl.compression import BaseCompressor, MessageKey, compressors
from mpiddl.compression.difference import DifferenceState
from mpiddl.compression.direct import CompressorState, MemorylessChannel, average_and_update
from mpiddl.compression.error_feedback import ErrorFeedbackState
from mpiddl.compression.identity import Identity
from mpiddl.compression.sign import ScaledSign
from mpiddl.compression.terngrad import SharedScaleState, TernGrad
from mpiddl.compression.wrappers import StagedState, StagedWrapper

pytestmark = pytest.mark.parametrize("former", [False, True], ids=["current", "former"])
KEY = MessageKey(0, 0, 0)
V = np.linspace(-1.0, 2.0, 4)
WRAPPERS = ["topk:0.5*", "randk:0.5*", "threshold:0.1*", "after:1*", "clip:1e10*", "each*"]


def duck(wrapped, names: dict[str, str], former: bool, shared: str):
    """Return an object of a new class, which no earlier test can have given the other spelling."""
    instance = type("Duck", (), {"__str__": lambda self: str(wrapped)})()
    vars(instance).update({name: getattr(wrapped, name) for name in shared.split()})
    for old, new in names.items():
        setattr(instance, old if former else new, getattr(wrapped, new))
    return instance


def duck_sign(former: bool, alone=None):
    instance = duck(ScaledSign(), _compat_tables._COMPRESSOR, former, "encode decode")
    setattr(instance, "alone" if former else "without_collectives", alone or instance)
    setattr(instance, "fitted" if former else "for_shapes", lambda shapes: instance)
    return instance


def duck_state(state, former: bool):
    return duck(state, _compat_tables._STATE, former, "capacity")


def trained(channel) -> bytes:
    variant = replace(mpiddl.Variant.parse("bsp / allreduce / sign"), channel=channel)
    return mpiddl.simulate(mpiddl.Run(variant, mpiddl.problem("iso", 3, 0), 4))[0].x.tobytes()


def round_trip(state) -> list[float]:
    return list(state.decode_message(1, state.encode_message(V).copy()))


@pytest.mark.slow
@pytest.mark.parametrize("channel", ["", "efg+", "diana+"])
@pytest.mark.parametrize("wrapper", ["", *WRAPPERS])
def test_a_registered_duck_trains(channel: str, wrapper: str, former: bool, monkeypatch):
    monkeypatch.setitem(compressors._components, "duck", lambda: duck_sign(former))
    own, built_in = (
        mpiddl.Variant.parse(f"bsp / allreduce / {channel}{wrapper}{name}")
        for name in ("duck", "sign")
    )
    assert trained(own.channel) == trained(built_in.channel)


@pytest.mark.slow
@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize(
    "query",
    [
        lambda compressor: compressor.wire_format(4, V.dtype).nbytes,
        lambda compressor: compressor.error_bound(4),
        lambda compressor: compressor.fixed_size,
        lambda compressor: compressor.allreducible,
        lambda compressor: compressor.single_phase,
        lambda compressor: str(compressor.without_collectives),
        lambda compressor: str(compressor.for_shapes(((2, 2),))),
    ],
)
def test_a_wrapper_around_a_duck_works_outside_a_variant(wrapper: str, query, former: bool):
    built_in = compressors.parse(f"{wrapper}sign")
    assert query(replace(built_in, inner=duck_sign(former))) == query(built_in)


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_the_form_without_collectives_may_be_another_duck(wrapper: str, former: bool):
    built_in = compressors.parse(f"{wrapper}sign")
    own = replace(built_in, inner=duck_sign(former, alone=duck_sign(former)))
    assert own.wire_format(4, V.dtype).nbytes == built_in.wire_format(4, V.dtype).nbytes
    assert own.without_collectives.error_bound(4) == built_in.error_bound(4)


def test_a_subclassed_wrapper_may_delegate_to_a_duck(former: bool):
    stages = Identity(), duck_sign(former)
    starts, delegates = ("begins", "words") if former else ("stage_starts", "delegates")
    wrapper = type("Stages", (StagedWrapper,), {starts: (0, 1), delegates: stages})()
    built_in = compressors.parse("after:1*sign")
    assert trained(MemorylessChannel(wrapper)) == trained(MemorylessChannel(built_in))


def test_a_subclassed_compressor_may_define_and_call_either_name(former: bool):
    wire, bound = ("wire", "quality") if former else ("wire_format", "error_bound")
    sign = ScaledSign()
    members = {
        name: staticmethod(getattr(sign, name)) for name in (wire, bound, "encode", "decode")
    }
    own = dataclass(frozen=True)(type("Own", (BaseCompressor,), members))()
    assert own.error_bound(4) == own.quality(4) == sign.error_bound(4)
    assert trained(MemorylessChannel(own)) == trained(MemorylessChannel(sign))


def test_a_compressor_state_takes_a_duck(former: bool):
    expected = round_trip(CompressorState(ScaledSign(), V, KEY))
    assert round_trip(CompressorState(duck_sign(former), V, KEY)) == expected


@pytest.mark.parametrize(
    "wrap",
    [
        lambda inner: ErrorFeedbackState(inner, V),
        lambda inner: DifferenceState(inner, V, None, 0),
        lambda inner: StagedState([0], lambda index: inner, inner.capacity, KEY),
    ],
    ids=["error feedback", "difference", "staged"],
)
def test_a_state_wraps_a_duck(wrap, former: bool):
    inner, expected = (CompressorState(ScaledSign(), V, KEY) for _ in range(2))
    assert round_trip(wrap(duck_state(inner, former))) == round_trip(wrap(expected))


def test_a_duck_state_is_averaged(former: bool):
    state, updates = duck_state(CompressorState(Identity(), V, KEY), former), []
    assert list(next(average_and_update(state, V, lambda: updates.append(1)))) == list(V)
    assert updates == [1]


def test_a_duck_shares_its_scale(former: bool):
    names = _compat_tables._COMPRESSOR | {"say": "encode_with_scale"}
    payloads = []
    for quantizer in (duck(TernGrad(), names, former, "encode decode"), TernGrad()):
        steps = SharedScaleState(quantizer, V, KEY, 1.0).average(V)
        payloads.append(steps.send([next(steps).payload]).payload.tobytes())
    assert payloads[0] == payloads[1]
