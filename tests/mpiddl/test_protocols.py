"""A component needs no base class: the members of its protocol are enough."""

from dataclasses import replace

import pytest

import mpiddl
from mpiddl.compression import compressors

COMPRESSOR = """allreducible single_phase fixed_size wire_format error_bound delta_after_topk
    encode decode"""
CHANNEL = "compressor has_residual has_reference"
CHANNEL_STATE = """capacity compressor_state allreducible single_phase encode_message decompressed
    decode_message average"""
ARCHITECTURE = """servers sends_gradients has_servers global_mean shares_memory timing_dependent
    check check_replay fingerprint"""
EXCHANGE = "pulls_early push wait_for_push is_round_closed pull flush drain close"
SYNCHRONIZATION = "period staleness steps start required_round"


def stand_in(component, members, **own):
    """Return an object of an unrelated class with `own` and these members of `component`."""
    instance = type("StandIn", (), {"__str__": lambda self: str(component)})()
    vars(instance).update({name: getattr(component, name) for name in members.split()} | own)
    return instance


def trained(variant):
    return mpiddl.simulate(mpiddl.Run(variant, mpiddl.problem("iso", 3, 0), 4))[0].x.tolist()


@pytest.mark.parametrize("wrapper", ["", "ef+", "ef+after:1*", "ef+each*"])
def test_a_registered_compressor_trains(wrapper, monkeypatch):
    own = stand_in(compressors.parse("sign"), COMPRESSOR)
    own.without_collectives, own.for_shapes = own, lambda shapes: own
    monkeypatch.setitem(compressors._components, "own", lambda: own)
    assert trained(f"bsp / allreduce / {wrapper}own") == trained(f"bsp / allreduce / {wrapper}sign")


@pytest.mark.parametrize("channel", ["ef+topk:0.2", "ef+randk:0.2,mask=shared"])
def test_a_channel_and_its_state_train(channel):
    variant = mpiddl.Variant.parse(f"bsp / allreduce / {channel}")

    def open_state(like, key, start=None):
        return stand_in(variant.channel.open(like, key, start), CHANNEL_STATE)

    own = stand_in(variant.channel, CHANNEL, open=open_state)
    assert trained(replace(variant, channel=own)) == trained(variant)


@pytest.mark.parametrize("text", ["bsp / allreduce / ef+topk:0.2", "local:2 / gossip:ring"])
def test_an_architecture_and_its_exchange_train(text):
    variant = mpiddl.Variant.parse(text)

    def open_exchange(context):
        return stand_in(variant.architecture.open(context), EXCHANGE)

    own = stand_in(variant.architecture, ARCHITECTURE, open=open_exchange)
    assert trained(replace(variant, architecture=own)) == trained(variant)


@pytest.mark.parametrize("sync", ["bsp", "local:2", "ssp:1"])
def test_a_synchronization_trains(sync):
    variant = mpiddl.Variant.parse(f"{sync} / allreduce")
    own = stand_in(variant.sync, SYNCHRONIZATION)
    assert trained(replace(variant, sync=own)) == trained(variant)


def test_a_missing_member_is_not_supplied():
    variant = mpiddl.Variant.parse("bsp / allreduce")
    own = stand_in(variant.sync, "period staleness steps start")
    with pytest.raises(AttributeError, match="required_round"):
        trained(replace(variant, sync=own))
