"""Parsing and validation of variant strings."""

from types import SimpleNamespace

import pytest

from mpiddl.architecture.allreduce import AllReduce
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.identity import Identity
from mpiddl.errors import ConfigurationError
from mpiddl.optim import Optimizers
from mpiddl.optim.rates import decreasing_rate
from mpiddl.optim.sgd import SGD
from mpiddl.schedule.whole import Whole
from mpiddl.synchronization.bsp import BSP
from mpiddl.variant import Variant

SPECS = [
    "bsp / allreduce / identity / whole / sgd:0.1",
    "bsp / allreduce:ring / identity / layerwise / sgd:0.1",
    "bsp / allreduce / identity / whole / sgd:0.1>sgd:1",
    "local:4 / allreduce / ef+topk:0.05 / whole / sgd:0.1",
    "local:4 / allreduce / identity / whole / none>sgd:0.1",
    "bsp / allreduce / sign / whole / sgd:0.01",
    "bsp / gossip:ring / identity / whole / sgd:0.1",
    "local:8 / gossip:complete / sign / layerwise / sgd:0.1",
    "bsp / ps / identity / whole / sgd:0.1",
    "ssp:4 / ps:servers=2 / ef+topk:0.05 / fused:25MB / sgd:0.1",
    "asp / ps:servers=2,down=diff+topk:0.1 / qsgd:4 / layerwise / sgd:0.1",
    "local:4 / ps:down=diff+sign / identity / whole / sgd:0.1>adam:0.01",
]


@pytest.mark.parametrize("spec", SPECS)
def test_spec_round_trips(spec):
    variant = Variant.parse(spec)
    assert str(variant) == spec
    assert Variant.parse(str(variant)) == variant


def test_spaces_do_not_matter():
    assert Variant.parse(SPECS[0].replace(" ", "")) == Variant.parse(SPECS[0])


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("bsp / allreduce / sign / whole / sgd:1 / sgd:1", "five parts"),
        ("bps / allreduce / identity / whole / sgd:0.1", "unknown synchronization 'bps'"),
        ("bsp / allreduce:rign / identity / whole / sgd:0.1", "unknown all-reduce 'rign'"),
        ("bsp / gossip:rign / identity / whole / sgd:0.1", "unknown topology 'rign'"),
        ("bsp / gossip / identity / whole / sgd:0.1", "gossip"),
        ("bsp / allreduce / fe+sign / whole / sgd:0.1", "unknown channel 'fe'"),
        ("bsp / allreduce / topk:2 / whole / sgd:0.1", "requires a ratio in (0, 1]"),
        ("bsp / allreduce / identity:3 / whole / sgd:0.1", "identity:3"),
        ("bsp / allreduce / identity / whole / sgd", "sgd"),
        ("bsp / allreduce / identity / whole / sgd:-1", "finite, positive number"),
        ("bsp / allreduce / identity / whole / sgd:nan", "finite, positive number"),
        ("local:0 / allreduce / identity / whole / sgd:0.1", "at least 1"),
        ("local:2.5 / allreduce / identity / whole / sgd:0.1", "integer"),
        ("local:yes / allreduce / identity / whole / sgd:0.1", "integer"),
        ("ssp:no / ps / identity / whole / sgd:0.1", "integer"),
        ("bsp / allreduce:4 / identity / whole / sgd:0.1", "unknown all-reduce '4'"),
        ("bsp / allreduce:gather=4 / identity / whole / sgd:0.1", "unknown all-gather '4'"),
        ("bsp / gossip:0.5 / identity / whole / sgd:0.1", "0.5: the file cannot be read"),
        ("bsp / gossip:ring,gamma=yes / identity / whole / sgd:0.1", "gamma in (0, 1]"),
        ("bsp / allreduce / topk:yes / whole / sgd:0.1", "requires a ratio in (0, 1]"),
        ("bsp / allreduce / qsgd:yes / whole / sgd:0.1", "integer"),
        ("bsp / ps:servers=1,servers=2 / identity / whole / sgd:0.1", "specifies servers twice"),
    ],
)
def test_invalid_spec_is_rejected_with_the_cause(spec, message):
    with pytest.raises(ConfigurationError) as error:
        Variant.parse(spec).check(SimpleNamespace(workers=4, name="p"), 4)
    assert message in str(error.value)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("bsp / gossip:ring / identity / whole / none>sgd:0.1", "inner optimizer"),
        ("bsp / gossip:ring / mc+sign / whole / sgd:0.1", "keeps a residual of updates"),
        (
            "bsp / allreduce / ef+sign / whole / none>sgd:0.1",
            "inner optimizer, because error feedback",
        ),
    ],
)
def test_incompatible_components_are_rejected(spec, message):
    with pytest.raises(ConfigurationError, match=message):
        Variant.parse(spec).check(SimpleNamespace(workers=4, name="p"), 4)


def test_problem_with_the_wrong_worker_count_is_rejected():
    with pytest.raises(ConfigurationError, match="workers=4"):
        Variant.parse(SPECS[0]).check(SimpleNamespace(workers=3, name="p"), 4)


def test_optimizer_is_outer_when_gradients_are_exchanged():
    for spec, inside in [(SPECS[0], False), (SPECS[3], True), (SPECS[6], True)]:
        assert (Variant.parse(spec).optimizers.inner is not None) == inside


def test_decreasing_step_size_appears_in_the_spec():
    optimizers = Optimizers(None, SGD(decreasing_rate(mu=0.5, a=2)))
    variant = Variant(BSP(), AllReduce(), MemorylessChannel(Identity()), Whole(), optimizers)
    assert str(variant) == "bsp / allreduce / identity / whole / sgd:1.0@decay:2"
    assert Variant.parse(str(variant)) == variant
