"""Programs that use what the contracts allow, and the variants to try them on.

Each program has a free form and a cautious one, which copies everything. `differs` runs both.
The variants are drawn from the registries, so a new component is tried without an edit here.
"""

import random
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from unittest.mock import patch

import numpy as np

import mpiddl
from mpiddl.architecture import architectures
from mpiddl.arrays import BLOCK_ENTRIES, namespace
from mpiddl.compression import BaseChannel, BaseCompressor, Contractive, channel_types, compressors
from mpiddl.compression.direct import MIN_BLOCKWISE_ENTRIES, CompressorState, open_compressor
from mpiddl.compression.topk import TopK
from mpiddl.compression.wire import WireFormat
from mpiddl.layout import Layout
from mpiddl.optim import optimizers
from mpiddl.optim.options import BaseOptimizerConfig
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED
from mpiddl.problems.base import BaseProblem
from mpiddl.schedule import schedules
from mpiddl.synchronization import synchronizations

# Entries of a layer. The model is below all thresholds, or each of its layers is above one.
SHORT = 8
MEDIUM = MIN_BLOCKWISE_ENTRIES + 8
LONG = BLOCK_ENTRIES + 8
ROUNDS = 3

PROBLEM_FREEDOMS = "writes out first", "reads a ready gradient", "skips a layer", "keeps attributes"
COMPONENT_FREEDOMS = "overwrites payload", "overwrites v", "overwrites direction", "keeps direction"
FREEDOMS = (*PROBLEM_FREEDOMS, *COMPONENT_FREEDOMS)
_in_use = set()


def itself_if(freedom, array):
    """Return `array` in a program that uses `freedom`, and a copy in the cautious one."""
    return array if freedom in _in_use else array.copy()


@contextmanager
def using(freedoms):
    _in_use.update(freedoms)
    try:
        yield
    finally:
        _in_use.clear()


def differs(train, freedoms):
    """Return whether the models that `train` returns depend on the use of `freedoms`."""
    expected = train()
    with using(freedoms), suppress(mpiddl.Diverged):
        return not np.array_equal(train(), expected)
    return True


# A user's problem and components


@cache
def data(size):
    return np.random.default_rng(0).normal(size=size + 100)


class ThreeLayers(BaseProblem):
    """A problem whose last layer has only a linear term, so that its x is never read."""

    def __init__(self, workers, entries=SHORT):
        layout = Layout(("first", "middle", "last"), ((entries // 4, 4),) * 3)
        super().__init__("three_layers", workers, 0, layout, np.float64)
        self.buffer = np.empty(layout.size)

    def start(self):
        return data(self.layout.size)[: self.layout.size].copy()

    def batch(self, worker, step):
        self.buffer[...] = data(self.layout.size)[7 * worker + step :][: self.layout.size]
        return itself_if("keeps attributes", self.buffer)

    def gradient(self, x, batch, out):
        first, middle, last = self._spans
        xp = namespace(x)
        g = itself_if("writes out first", out)
        g[...] = xp.asarray(-batch)

        yield PARAMS_NEEDED, 0
        self.activation = activation = xp.tanh(x[first])
        yield PARAMS_NEEDED, 1
        if "skips a layer" not in _in_use:
            yield PARAMS_NEEDED, 2

        out[last] = g[last]
        later = itself_if("reads a ready gradient", out[last])
        yield GRAD_READY, 2
        out[middle] = g[middle] + x[middle] + 0.5 * later
        yield GRAD_READY, 1
        activation = self.activation if "keeps attributes" in _in_use else activation
        out[first] = g[first] + activation + 0.25 * (later + xp.asarray(batch[last]))
        yield GRAD_READY, 0


@dataclass(frozen=True)
class Halves(BaseCompressor):
    """Sends 2 v, and decodes a quarter of that."""

    name = "halves"

    def wire_format(self, b, dtype):
        return WireFormat(values=(dtype, b))

    def error_bound(self, b):
        return Contractive(0.75)

    def encode(self, v, payload, key):
        v = itself_if("overwrites v", v)
        v *= 2
        payload[: v.nbytes] = v.view(np.uint8)
        return v.nbytes

    def decode(self, payload, out, key):
        values = itself_if("overwrites payload", payload).view(out.dtype)
        values *= 0.25
        out[...] = values


@dataclass(frozen=True)
class SummedHalves(Halves):
    name = "summed_halves"
    allreducible = True


@dataclass(frozen=True)
class ClearingTopK(TopK):
    """A subclass, which also fits into the wrappers that vary a compressor's ratio."""

    name = "clearing_topk"
    ratio: float = 0.25

    def encode(self, v, payload, key):
        used = super().encode(v, payload, key)
        itself_if("overwrites v", v)[...] = 0
        return used

    def decode(self, payload, out, key):
        super().decode(payload, out, key)
        itself_if("overwrites payload", payload)[...] = 0


class ClearingState(CompressorState):
    """Uses its arguments as scratch space, once it has read them."""

    def encode_message(self, v):
        payload = super().encode_message(v)
        itself_if("overwrites v", v)[...] = 0
        return payload

    def decode_message(self, source, payload):
        decoded = super().decode_message(source, payload)
        itself_if("overwrites payload", payload)[...] = 0
        return decoded


@dataclass(frozen=True)
class StatefulHalves(Halves):
    name = "stateful_halves"

    def open(self, like, key, contractive):
        return ClearingState(self, like, key)


@dataclass(frozen=True)
class Scaled(BaseChannel):
    """A channel that scales its input in place."""

    name = "scaled"

    def open(self, like, key, start=None):
        if start is not None:
            itself_if("overwrites v", start)[...] = 0
        return ScaledState(open_compressor(self.compressor, like, key))


class ScaledState:
    def __init__(self, inner):
        self.compressor_state = inner
        self.capacity = inner.capacity

    allreducible = property(lambda self: self.compressor_state.allreducible)
    single_phase = property(lambda self: self.compressor_state.single_phase)

    def scaled(self, v):
        v = itself_if("overwrites v", v)
        v *= 0.9
        return v

    def encode_message(self, v):
        return self.compressor_state.encode_message(self.scaled(v))

    def average(self, v):
        return self.compressor_state.average(self.scaled(v))

    def decompressed(self):
        return self.compressor_state.decompressed()

    def decode_message(self, source, payload):
        return self.compressor_state.decode_message(source, payload)


@dataclass(frozen=True)
class TwoStep(BaseOptimizerConfig):
    """Steps along the last two directions."""

    name = "two_step"

    def open(self, like, layers):
        return TwoStepOptimizer(self)


class TwoStepOptimizer:
    previous = 0.0

    def __init__(self, config):
        self.config = config

    def apply(self, x, direction, t):
        step = itself_if("overwrites direction", direction)
        step *= self.config.rate_at(t)
        x -= step + 0.5 * self.previous
        self.previous = itself_if("keeps direction", step)


@contextmanager
def registered():
    """Register the user's components for a while; other tests list the registries."""
    for registry in (compressors, channel_types, optimizers):
        list(registry)  # the built-in ones must not arrive inside the block
    own_compressors = {
        cls.name: cls for cls in (Halves, SummedHalves, StatefulHalves, ClearingTopK)
    }
    with (
        patch.dict(compressors._components, own_compressors),
        patch.dict(channel_types._components, scaled=Scaled),
        patch.dict(optimizers._components, two_step=TwoStep),
    ):
        yield


# Variants

USERS_COMPRESSORS = "halves", "summed_halves", "stateful_halves", "clearing_topk"
FURTHER_OPTIONS = {  # those that choose another path through the library
    "synchronization": ["local:2", "ssp:1", "ssp:1,period=2"],
    "architecture": [
        *("allreduce:ring", "allreduce:auto", "allreduce:reduce=scatter", "allreduce:group=2"),
        *("allreduce:quorum=majority", "ps:backup=1", "ps:servers=1", "ps:down=diff+topk:0.5"),
        *("ps:down=diff+halves", "gossip:ring,order=cta", "dynamic:0"),
        *("ps:group=2", "gossip:ring,group=2"),
    ],
    "schedule": ["partitioned:SIZE,credit=SIZE", "fused:SIZE,split=yes"],
    "optimizer": ["none>sgd:0.1", "sgd:0.1>momentum:0.7"],
}
USERS_OPTIMIZERS = "two_step:0.1", "none>two_step:0.1", "sgd:0.1>two_step:0.7"


def _examples(registry):
    examples = [registry._example(name, 0).rstrip(":") for name in registry]
    return examples + FURTHER_OPTIONS.get(registry.kind, [])


def _choices():
    """Return the spellings of the five parts of a variant; a compressor's include its wrappers."""
    wrappers = [name for name in compressors if "inner" in compressors.parameters(name)]
    channels = [*_examples(compressors), *USERS_COMPRESSORS]
    channels += [f"{wrapper}*{inner}" for wrapper in wrappers for inner in USERS_COMPRESSORS]
    for memory in (*channel_types, "scaled"):
        channels += [f"{memory}+{inner}" for inner in ("identity", "topk:0.5", *USERS_COMPRESSORS)]
    return [
        _examples(synchronizations),
        _examples(architectures),
        channels,
        _examples(schedules),
        [*_examples(optimizers), *USERS_OPTIMIZERS],
    ]


CHOICES = _choices()
COMPONENTS = [(part, text) for part, texts in enumerate(CHOICES) for text in texts]
USUAL = [  # half of the draws take these, since most combinations of rare parts are refused
    ["bsp", "bsp", "asp"],
    ["allreduce", "allreduce", "gossip:ring"],
    ["identity"] * 3 + [*USERS_COMPRESSORS],
    ["whole", "layerwise"],
    ["sgd:0.1", *USERS_OPTIMIZERS],
]
MAX_DRAWS = 300  # for each variant that is wanted


def variants_with(component, count, ranks, entries=SHORT, accepts=lambda variant: True):
    """Return up to `count` valid variants with `component`; the same ones in every run."""
    part, text = component
    rng = random.Random(f"{text} {entries}")
    found = {}
    for _ in range(MAX_DRAWS * count):
        parts = [rng.choice(rng.choice(both)) for both in zip(CHOICES, USUAL, strict=True)]
        parts[part] = text
        with suppress(mpiddl.ConfigurationError):
            variant = mpiddl.Variant.parse(" / ".join(parts).replace("SIZE", f"{6 * entries}B"))
            variant = variant.with_gamma()
            problem = ThreeLayers(ranks - variant.architecture.servers, entries)
            variant.check(problem, ranks)
            variant.plan(problem)
            if accepts(variant):
                found[str(variant)] = variant
        if len(found) == count:
            break
    return list(found.values())


def job_of(variant, ranks, entries=SHORT, device="cpu", **options):
    problem = ThreeLayers(ranks - variant.architecture.servers, entries)
    problem = mpiddl.problems.to_device(problem, device)
    return mpiddl.Run(variant, problem, ROUNDS, curve=False, **options)
