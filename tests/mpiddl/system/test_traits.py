"""A trait's default would hide a renamed attribute, so some component must have each."""

from dataclasses import fields

import pytest

from mpiddl.architecture import architectures
from mpiddl.compression import channel_types, compressors
from mpiddl.optim import optimizers
from mpiddl.system.traits import (
    ArchitectureTraits,
    ChannelTraits,
    CompressorTraits,
    OptimizerTraits,
    Trait,
)

REGISTRIES = {
    ArchitectureTraits: architectures,
    ChannelTraits: channel_types,
    CompressorTraits: compressors,
    OptimizerTraits: optimizers,
}


@pytest.mark.parametrize("traits", REGISTRIES)
def test_every_trait_is_an_attribute_of_a_built_in_component(traits):
    registry = REGISTRIES[traits]
    classes = [registry[name] for name in registry if isinstance(registry[name], type)]
    attributes = {name for cls in classes for name in dir(cls)}
    attributes |= {field.name for cls in classes for field in fields(cls)}

    declared = {name for name, value in vars(traits).items() if isinstance(value, Trait)}
    assert declared
    assert declared <= attributes
