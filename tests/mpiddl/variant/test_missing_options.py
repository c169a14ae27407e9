"""A component without a required option is refused with a spelling that runs."""

import re

import pytest

import mpiddl
from mpiddl.architecture import architectures
from mpiddl.architecture.topology import topologies
from mpiddl.compression import compressors
from mpiddl.optim import optimizers
from mpiddl.optim.rates import rate_factors
from mpiddl.registry import Registry
from mpiddl.schedule import schedules
from mpiddl.stragglers import stragglers
from mpiddl.synchronization import synchronizations

VARIANTS = {
    synchronizations: "{} / allreduce",
    architectures: "bsp / {}",
    topologies: "bsp / push_sum:{}",
    compressors: "bsp / allreduce / {}",
    schedules: "bsp / allreduce / identity / {}",
    optimizers: "bsp / allreduce / identity / whole / {}",
    rate_factors: "bsp / allreduce / identity / whole / sgd:0.1@{}",
}
SPECIAL_VARIANTS = {"pairwise": "asp / {}", "adaptive": "bsp / allreduce / int8 / whole / {}"}


def with_required_options(registry):
    for name in registry:
        is_builtin = registry[name].__module__.startswith(registry.package)
        options = registry.parameters(name).values()
        if is_builtin and any(option.default is option.empty for option in options):
            yield name


def advice(parse, text):
    with pytest.raises(mpiddl.ConfigurationError, match="needs a value") as refusal:
        parse(text)
    return re.search(r"; write (\S+)", str(refusal.value))[1].rstrip(",")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "variant"),
    [
        (name, SPECIAL_VARIANTS.get(name, variant))
        for registry, variant in VARIANTS.items()
        for name in with_required_options(registry)
    ],
)
def test_the_advised_spelling_trains(name, variant):
    """If this fails for a new option, add it to its registry's `example_values`."""
    advised = variant.format(advice(mpiddl.Variant.parse, variant.format(name)))
    for workers in 3, 4:
        run = mpiddl.Run(advised, mpiddl.problem("breast_cancer", workers), rounds=2)
        losses = mpiddl.simulate(run)[0].curve["loss"]
        assert losses[-1] < losses[0]


@pytest.mark.parametrize("name", list(with_required_options(stragglers)))
def test_the_advised_straggler_model_is_valid(name):
    assert stragglers.parse(advice(stragglers.parse, name)).mean > 0


def test_an_option_without_an_example_gets_a_placeholder():
    registry = Registry("mpiddl.schedule", "schedule")
    registry.example_values = {"size": "1MB"}
    registry.register("mine")(lambda size, split=False, *, depth, **others: None)
    assert advice(registry.parse, "mine") == "mine:1MB,depth=DEPTH"


@pytest.mark.parametrize("option", ["momentum=0.9", "Momentum=0.9", "nesterov=yes"])
def test_sgd_with_momentum_is_told_the_spelling(option):
    spelling = "momentum:0.1,beta=0.9"
    with pytest.raises(mpiddl.ConfigurationError, match=spelling):
        mpiddl.Variant.parse(f"bsp / sgd:0.1,{option}")
    assert mpiddl.Variant.parse(f"bsp / {spelling},nesterov=yes").optimizers.outer.nesterov
