"""Variant strings as people type them, and the round trip of those that the library prints."""

import random
import re
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass, fields, replace

import pytest

from mpiddl.architecture import architectures
from mpiddl.compression import channel_types, compressors
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.errors import ConfigurationError
from mpiddl.optim import InnerOuterPair, Optimizers, optimizers
from mpiddl.recipes import recipes
from mpiddl.registry import ComponentSpec, Registry
from mpiddl.schedule import schedules
from mpiddl.synchronization import synchronizations
from mpiddl.variant import Variant
from mpiddl.variant.spelling import OPTIMIZER, REGISTRIES, normalized_parts
from tests.launcher import HANG

parse = Variant.parse


@pytest.mark.parametrize(
    ("position", "typed", "sent"),
    [
        (0, "Post-Local : 4 , After = 8", "post_local:4,after=8"),
        (1, "All-Reduce:RecursiveDoubling,quorum=Solo", "allreduce:recursive_doubling,quorum=solo"),
        (1, "Gossip: Erdos-Renyi: 50%; Seed=1", "gossip:erdos_renyi:0.5;seed=1"),
        (1, "parameter server:down=Diff + TopK:1%", "ps:down=diff+topk:0.01"),
        (1, "ps:down=None", "ps"),
        (2, "None", "identity"),
        (2, "EF + Top-K: 0.7 % * FP16", "ef+topk:0.007*fp16"),
        (2, "powersgd:warm=False", "powersgd:warm=no"),
        (2, "ef:1e+0+topk:1e+0", "ef+topk:1.0"),
        (3, "Fused:25 mb", "fused:25MB"),
        (3, "partitioned:1.5MiB, credit=25M", "partitioned:1536KB,credit=25MB"),
        (4, "Momentum:LR=0.1,nesterov=True", "momentum:0.1,nesterov=yes"),
        (4, "None > SGD: 0.1 @ Warm-Up: 20", "sgd:0.1@warmup:20"),
    ],
)
def test_a_typed_part_prints_in_standard_spelling(position, typed, sent):
    parts = ["bsp", "allreduce", "identity", "whole", "sgd:0.1"]
    parts[position] = "{}"
    for slash in ("/", " / ", "/ ", "\u00a0/"):
        assert str(parse(slash.join(parts).format(typed))) == " / ".join(parts).format(sent)


@pytest.mark.parametrize("slash", ["/", " / ", "/ ", " /"])
@pytest.mark.parametrize(
    "path", ["Ring.TXT", "/Data/sign/My Graph-1%.csv", "./Graph", "../ring/W.npy", "ring/W.npy"]
)
def test_paths_keep_their_spelling(slash, path):
    parts = ["bsp", f"gossip:{path}", "sign", f"merged:{path},alpha=1,beta=1", "signs:0.1"]
    for count in range(2, 6):
        assert normalized_parts(slash.join(parts[:count])) == parts[:count]


@pytest.mark.parametrize("optimizer", ["sgd:0.1", "signs:0.1", "none>sgd:1"])
def test_skipped_parts_get_their_defaults(optimizer):
    assert normalized_parts(f"asp / ps / {optimizer}") == [
        "asp",
        "ps",
        "identity",
        "whole",
        optimizer,
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("bsp / ps / qsgd:1,000 / sgd:1", "comma inside a number"),
        ("asp / dc_asgd:0,04 / sgd:1", "comma inside a number"),
        ("bsp / ps / sgd:lr=1,Rate=2", "specifies rate twice"),
        ("bsp / ps / topk:200% / sgd:1", "requires a ratio"),
        ("bsp/gossip:ring/sing/whole/sgd:1", "unknown compressor 'sing'"),
        ("ps / bsp / sgd:1", "unknown compressor 'bsp'"),
    ],
)
def test_an_ambiguous_variant_is_refused(text, message):
    with pytest.raises(ConfigurationError, match=message):
        parse(text)


def test_text_options_of_a_plugin_keep_their_spelling():
    registry = Registry("mpiddl.schedule", "schedule")

    @registry.register("MyPlan")
    @dataclass(frozen=True)
    class Plugin(ComponentSpec):
        label: str
        K: int = 0
        k: int = 0

    text = registry.normalized("my-plan:True,K=1,k=2", lambda _, value: value.lower())
    assert registry.parse(text) == Plugin("True", 1, 2)


PATHS = ["My Graph.txt", "/a/Sign/b.csv", "n=4,p=2.txt", 'a / "b".txt', "./1%", "0.5"]
TEXTS = {
    "graph": ["ring", "random_regular:4;seed=1", "erdos_renyi:0.5,seed=2", *PATHS],
    "backward": [0.25, *PATHS],
    "down": ["diff+topk:0.1*fp16", "diff+qsgd:4,bucket=64"],
    "collective": ["double_tree"],
    "quorum": ["solo", 2],
    "rate": [0.1, 1e22, "1e+22@sqrt", "1e-07@warmup:20@cosine:200"],
    "size": ["25MB", 100],
    "credit": ["100B"],
}


def drawn(rng, registry, *given):
    """Return a built-in component with random options, constructed without the parser."""
    names = [name for name in registry if registry[name].__module__.startswith(registry.package)]
    make = registry[rng.choice(names)]
    parameters = list(registry.parameters(make.name).values())[len(given) :]
    for _ in range(1000):
        options = {}
        for one in parameters:
            kind = one.annotation
            if one.default is one.empty or rng.random() < 0.5:
                if one.name in TEXTS:
                    options[one.name] = rng.choice(TEXTS[one.name])
                elif kind in ("int", "float", "bool"):
                    number = rng.choice([rng.random(), 1e-9, 2.5, 1e20])
                    values = {"int": rng.randint(1, 9), "float": number, "bool": not one.default}
                    options[one.name] = values[kind]
        with suppress(ConfigurationError):
            return make(*given, **options)
    raise AssertionError(f"no valid options for {make.name}")


@pytest.mark.slow
def test_random_variants_parse_back():
    rng = random.Random(0)
    for _ in range(600):
        compressor = drawn(rng, compressors)
        if "inner" in (field.name for field in fields(compressor)):
            with suppress(ConfigurationError):
                compressor = replace(compressor, inner=compressors["qsgd"](rng.randint(1, 9)))
        channel = MemorylessChannel(compressor)
        if rng.random() < 0.3:
            channel = drawn(rng, channel_types, compressors["topk"](rng.random()))
        rules = [rng.choice([None, drawn(rng, optimizers)]), drawn(rng, optimizers)]
        pair = Optimizers(
            *next(([rule] * 2 for rule in rules if isinstance(rule, InnerOuterPair)), rules)
        )
        sync, architecture = drawn(rng, synchronizations), drawn(rng, architectures)
        variant = Variant(sync, architecture, channel, drawn(rng, schedules), pair)
        assert parse(str(variant)) == variant


@pytest.mark.slow
def test_recipes_parse_back_in_any_case_and_spacing():
    rng = random.Random(0)

    def spaced(match):
        return " " * rng.randrange(3) + match[1] + " " * rng.randrange(3)

    for name in 3 * list(recipes):
        variant = recipes.parse(name)
        typed = "".join(rng.choice([c.lower(), c.upper()]) for c in str(variant))
        assert parse(re.sub(" ?([/:,=+*>@;]) ?", spaced, typed)) == variant


def test_a_missing_argument_is_named():
    with pytest.raises(ConfigurationError, match="needs a value for 'credit'"):
        Variant.parse("bsp / allreduce / identity / partitioned:512KB")


@pytest.mark.parametrize("typed", ["gossip", "gossip:gamma=0.5", "push_sum", "D2", "tracking"])
def test_a_missing_graph_gets_the_graphs_and_a_spelling_that_parses(typed):
    with pytest.raises(ConfigurationError, match="one of .*exponential.*torus") as refusal:
        Variant.parse(f"bsp / {typed}")
    advised = re.search(r"write (\S+),", str(refusal.value))[1]
    assert Variant.parse(f"bsp / {advised}").architecture.name == typed.partition(":")[0].lower()


@pytest.mark.parametrize("text", ["asp / ps:2", "bsp / sgd:0,1"])
def test_a_surplus_value_gets_a_remedy(text):
    with pytest.raises(ConfigurationError, match="name the options .* decimals with a point"):
        Variant.parse(text)


PLUGINS_WITH_BUILT_IN_NAMES = """
import sys
from mpiddl.optim import optimizers
from mpiddl.variant.spelling import part_position

for name in sys.argv[1:]:
    optimizers.register(name)(lambda: None)
    print(part_position(name))
"""


@pytest.mark.slow
def test_a_users_optimizer_does_not_take_the_place_of_a_built_in_part_that_is_not_yet_imported():
    positions = {
        name: position
        for position, registry in enumerate(REGISTRIES[:OPTIMIZER])
        for name in registry
        if registry[name].__module__.startswith(registry.package) and name not in optimizers
    }
    command = [sys.executable, "-c", PLUGINS_WITH_BUILT_IN_NAMES, *positions]
    printed = subprocess.check_output(command, text=True, timeout=HANG).split()
    assert dict(zip(positions, map(int, printed), strict=True)) == positions
