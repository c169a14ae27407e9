"""A spelling with two meanings is refused, and both spellings that the message offers work."""

import re

import pytest

from mpiddl import ConfigurationError, Variant
from mpiddl.compression import compressors
from mpiddl.compression.sparse import Sparsifier
from mpiddl.recipes import recipes

SPARSIFIERS = [name for name in compressors if issubclass(compressors[name], Sparsifier)]


def refusal(parse, text):
    with pytest.raises(ConfigurationError) as caught:
        parse(text)
    return str(caught.value)


@pytest.mark.parametrize("name", SPARSIFIERS)
def test_a_sparsifier_of_1_is_offered_all_entries_or_one(name):
    message = refusal(compressors.parse, f"{name}:1")
    _, *offered = re.findall(rf"{name}:[-\d.e]+", message)
    assert [compressors.parse(text).count(10**8) for text in offered] == [10**8, 1]


@pytest.mark.parametrize(
    "text", ["ef+Top-K: 1", "each*topk:1*sign", "ps:down=diff+topk:1", "randk:1,mask=shared"]
)
def test_a_ratio_of_1_is_refused_wherever_it_stands(text):
    assert "k:1.0" in refusal(Variant.parse, text)


@pytest.mark.parametrize("text", ["topk:1.0", "topk:100%", "topk:ratio=1"])
def test_a_number_that_is_plainly_a_ratio_prints_as_one(text):
    assert str(compressors.parse(text)) == "topk:1.0"


def test_a_recipe_takes_a_ratio_of_1():
    for name in recipes:
        if "ratio" in recipes.parameters(name):
            assert recipes.parse(f"{name}:ratio=1") == recipes[name](ratio=1.0)


@pytest.mark.parametrize("optimizer", ["adam:0.01", "adamw:0.01,beta1=0.8"])
@pytest.mark.parametrize("cell", ["bsp / allreduce", "asp / ps"])
@pytest.mark.parametrize("channel", ["ef+topk:0.1", "ef:0.9+sign", "lp+sign"])
def test_a_single_adam_behind_error_feedback_is_offered_both_places(cell, channel, optimizer):
    message = refusal(Variant.parse, f"{cell} / {channel} / {optimizer}")
    on_gradients, pair = re.search(r"channel (\S+) .* optimizers (\S+)", message).groups()

    assert Variant.parse(f"{cell} / {on_gradients} / {optimizer}").optimizers.inner is None
    local = Variant.parse(f"{cell} / {channel} / {pair}")
    assert str(local.optimizers.inner) == optimizer
    assert Variant.parse(str(local)) == local


def test_a_recipes_compressor_cannot_make_its_adam_local():
    assert "efg+sign" in refusal(recipes.parse, "adam:compressor=ef+sign")
    assert recipes.parse("adam:compressor=efg+sign").optimizers.inner is None


@pytest.mark.parametrize(
    "text",
    [
        "local:8 / allreduce / ef+sign / whole / adam:0.01",
        "bsp / gossip:ring / ef+sign / whole / adam:0.01",
        "bsp / allreduce / ef+sign / whole / momentum:0.01",
        "bsp / allreduce / diff+sign / whole / adam:0.01",
    ],
)
def test_an_optimizer_with_one_meaning_stays_single(text):
    assert str(Variant.parse(text)) == text
