"""What a compressor's class says about it is true, and what a subclass gets by default."""

from dataclasses import replace

import numpy as np
import pytest

from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.base import keeps_zeros
from mpiddl.compression.direct import open_compressor
from mpiddl.compression.topk import TopK
from mpiddl.variant import Variant
from mpiddl_extras.ladder.stalls import stall_warning

KEEPING = ("topk*sign", "topk*onebit", "gaussiank*sign", "variance*sign", "each*fp16")
MOVING = ("each*sign", "randk:0.9*sign", "onebit", "int8")
CLAIMED = [name for name in compressors if keeps_zeros(compressors.parse(name))]


@pytest.mark.slow
@pytest.mark.parametrize("spacing", [2, 500])
@pytest.mark.parametrize("text", [*CLAIMED, *KEEPING, *MOVING])
def test_keeps_zeros_is_what_decoding_shows(text, spacing):
    update = np.random.default_rng(0).normal(size=2000) * (np.arange(2000) % spacing == 0)
    update[0] = -update[spacing]  # so that zero is no extreme, which int8 would keep
    compressor = compressors.parse(text)
    state = open_compressor(compressor.without_collectives, update, MessageKey(0, 0, 0), False)
    for _ in range(3):
        state.encode_message(update)
        assert keeps_zeros(compressor) != state.decompressed()[update == 0].any()


@pytest.mark.parametrize("name", ["topk", "randk"])
def test_a_renamed_subclass_claims_only_what_it_sets_itself(name):
    base = compressors[name]
    subclass = type("Own", (base,), {"name": "own"})
    assert keeps_zeros(base())
    assert keeps_zeros(type("Logged", (base,), {})())
    assert not keeps_zeros(subclass())
    assert not keeps_zeros(compressors["each"](inner=subclass()))
    assert keeps_zeros(type("Own", (base,), {"name": "own", "keeps_zeros": True})())


@pytest.mark.parametrize(
    ("channel", "warns"),
    [("efg+sign", True), ("efg+each*topk*int8", True), ("efg+int8", False), ("ef+topk", False)],
)
def test_the_warning_under_adam_looks_at_nested_compressors(channel, warns):
    variant = Variant.parse(f"bsp / allreduce / {channel}")
    assert bool(stall_warning(variant, is_adam=True)) == warns
    assert not stall_warning(variant, is_adam=False)


@pytest.mark.parametrize(("name", "stalls"), [("redesigned", False), ("few", True)])
def test_that_warning_does_not_depend_on_the_name(name, stalls):
    own = type("Own", (TopK,), {"name": name, "stalls_under_adam": stalls})()
    variant = Variant.parse("bsp / allreduce / efg+topk")
    variant = replace(variant, channel=replace(variant.channel, compressor=own))
    assert bool(stall_warning(variant, is_adam=True)) == stalls


@pytest.mark.parametrize("name", ["each", "after", "clip", "warmup", "budget", "accordion"])
def test_a_renamed_wrapper_keeps_zeros_if_its_inner_compressor_does(name):
    subclass = type("Own", (compressors[name],), {"name": "own"})
    assert keeps_zeros(subclass(inner=TopK()))
    assert not keeps_zeros(subclass(inner=type("Own", (TopK,), {"name": "own"})()))
    assert not keeps_zeros(type("Noisy", (subclass,), {"keeps_zeros": False})(inner=TopK()))


@pytest.mark.parametrize(("name", "stalls"), [("my_topk", True), ("own", False)])
def test_without_a_declaration_the_name_decides_that_warning(name, stalls):
    variant = Variant.parse("bsp / allreduce / efg+topk")
    channel = replace(variant.channel, compressor=type("Own", (TopK,), {"name": name})())
    assert bool(stall_warning(replace(variant, channel=channel), is_adam=True)) == stalls
