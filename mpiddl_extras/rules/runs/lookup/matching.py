"""The written theorem that covers a variant, found without a data set."""

import warnings
from dataclasses import replace
from typing import cast

from bench.predictions.translate import algorithm_of, missing_parts
from mpiddl.architecture.scatter import nested_compressors, reduce_mode
from mpiddl.compression import Compressor
from mpiddl.errors import ConfigurationError
from mpiddl.job import Run
from mpiddl.optim.rates import Decay, Rate
from mpiddl.problems import problem
from mpiddl.system.traits import ChannelTraits, CompressorTraits
from mpiddl.variant import Variant
from mpiddl_extras.rules.runs.derived.simulation import SIZE
from mpiddl_extras.rules.runtime.names import ShippedRule, options_of
from theory.catalogue import THEOREMS
from theory.common.choices import FULL_FEEDBACK
from theory.curves.algorithm import Algorithm
from theory.curves.coverage import SEVERAL_ORDERS, NoTheorem
from theory.curves.guarantees import select_theorem
from theory.statement import Assumption
from theory.symbols import symbol
from theory.theorem import Theorem

# What these shipped rules compute at their defaults. A test simulates each pair.
EQUAL_VARIANTS = {
    "sgd": "bsp",
    "momentum": "bsp / allreduce / identity / whole / momentum:0.1,beta=0.5",
    "pipe_sgd": "ssp:1 / allreduce",
    "delayed_sgd": "ssp:2 / allreduce",
    "local_sgd": "local:8",
    "easgd": "local:4 / easgd:0.9",
    "d_psgd": "bsp / gossip:ring,gamma=0.5",
    "sgp": "bsp / push_sum:ring,gamma=0.5",
    "one_peer_exponential": "bsp / gossip:one_peer_exponential",
    "d2": "bsp / d2:ring,gamma=0.5",
    "gradient_tracking": "bsp / tracking:ring,gamma=0.5",
    "qsgd": "bsp / allreduce / qsgd:4",
    "diana": "bsp / allreduce / diana+randk:0.25",
    "error_feedback": "bsp / allreduce / ef+topk:0.25",
    "ef21": "bsp / allreduce / diff+topk:0.25",
    "choco": "bsp / gossip:ring,gamma=0.25 / diff+topk:0.25",
}
AT_OTHER_OPTIONS = {
    "momentum": "bsp / allreduce / identity / whole / momentum:0.1,beta={beta}",
    "delayed_sgd": "ssp:{delay} / allreduce",
    "local_sgd": "local:{period}",
    "easgd": "local:{period} / easgd:{beta}",
}
STATELESS = {"terngrad"}  # it lacks a reference recursion only for the sake of terngrad:shared
# Theorems whose recursion is a special case of that of another.
INCLUDED_IN = {
    "pipelined-sgd-nonconvex": "composition-G",
    "local-gossip-nonconvex": "composition-G",
    "local-gossip-drift": "composition-G",
}
DIGITS = 12  # of a graph's constants, beyond which they are rounding errors


def matching_theorem(variant: Variant, workers: int) -> tuple[Theorem, dict[str, float]]:
    """Return the theorem, and the values that the variant gives its symbols; else NoTheorem."""
    algorithm = described_algorithm(variant, workers)

    if decay := _decay_of_synchronous_sgd(variant, algorithm):
        return THEOREMS["bsp-sc-decreasing"], {"n": algorithm.senders, **decay}

    has_one_block = keeps_model_whole(variant, algorithm)
    name, specific = select_theorem(algorithm, replicated=has_one_block)
    if name == "diana" and not has_one_block:
        raise NoTheorem("diana has one omega, and here each bucket or shard has its own")
    if name == "async-nonconvex" and not has_one_block:
        raise NoTheorem(SEVERAL_ORDERS)

    theorem = THEOREMS[name]
    values: dict[str, float] = {"n": algorithm.senders, "H": algorithm.period}
    values |= {x: round(value, DIGITS) for x, value in specific.items()}
    _require_conditions(theorem, values | algorithm.omega_delta())

    # The constants of a real compressor depend on the model's size, so they stay symbols.
    if algorithm.uplink.lossless:
        values |= {"omega": 0, "delta": 1}
    return theorem, {x: value for x, value in values.items() if x in {"n", *theorem.symbol_names}}


def _decay_of_synchronous_sgd(variant: Variant, algorithm: Algorithm) -> dict[str, float]:
    """Return mu and a if this is synchronous SGD with the step sizes 1 / (mu (t + a)); else {}."""
    place = "inner" if algorithm.inner else "outer"
    rate = getattr(getattr(variant.optimizers, place), "rate", None)
    if not isinstance(rate, Rate) or [*map(type, rate.factors)] != [Decay]:
        return {}

    constant = replace(getattr(algorithm, place), schedule=None)
    try:
        name, _ = select_theorem(replace(algorithm, **{place: constant}), replicated=False)
    except NoTheorem:
        return {}

    shift = cast(Decay, rate.factors[0]).a
    if name != "bsp-nonconvex" or shift < 1 or not rate.base:  # mu <= L, so its a is at least 1
        return {}
    return {"a": shift, "mu": 1 / (rate.base * shift)}


def keeps_model_whole(variant: Variant, algorithm: Algorithm) -> bool:
    """Return whether there is one block. Any schedule but `whole` may cut a larger model."""
    return len(algorithm.blocks) == 1 and str(variant.schedule) == "whole"


def equal_variant(rule: ShippedRule) -> Variant:
    """Return the variant as which a rule runs at lr = 0.1; NoTheorem if none is known."""
    if rule.name not in EQUAL_VARIANTS:
        raise NoTheorem("none of the catalogue is known to cover this rule")
    if not rule.options:
        return Variant.parse(EQUAL_VARIANTS[rule.name])
    if rule.name not in AT_OTHER_OPTIONS:
        raise NoTheorem("this rule is matched with the catalogue only at its default options")
    return Variant.parse(AT_OTHER_OPTIONS[rule.name].format_map(options_of(rule.function)))


def described_algorithm(variant: Variant, workers: int) -> Algorithm:
    """Describe a variant, or raise ConfigurationError if the library would not train it."""
    if variant.has_manual_rounds:
        raise NoTheorem(
            f"none of the catalogue covers {variant.sync}: the theorems need all workers in every "
            "round, with equally many steps, as in local:4"
        )
    with warnings.catch_warnings(action="ignore"):  # advice on a model that is not the user's
        run = Run(variant, problem("iso", workers, seed=0, d=SIZE), rounds=1)
        run.check(run.ranks)
    covered = set(STATELESS)
    compressor = variant.channel.compressor
    if ChannelTraits(variant.channel).name in FULL_FEEDBACK and _always_contracts(compressor):
        covered.add(str(compressor))
    if missing := [part for part in missing_parts(run) if part not in covered]:
        raise NoTheorem(f"none of the catalogue is known to cover {missing[0]}")

    # With reduce=auto, a larger model may be averaged by shards although this one is not.
    algorithm = algorithm_of(run)
    options = algorithm.options
    if "reduce" in options and not compressor.allreducible:
        if reduce_mode(options["reduce"], options["collective"]) != "gather":
            return replace(algorithm, sharded_buckets=(0,))
    return algorithm


def _always_contracts(compressor: Compressor) -> bool:
    """Return whether each worker's every message is a contraction, whatever state chooses it.

    The theorems for error feedback need no more. An unbiased compressor does not count, since one
    factor must then suit all the choices.
    """
    if any(one.allreducible for one in nested_compressors(compressor)):  # it may act on the mean
        return False
    choices = compressor, *CompressorTraits(compressor).delegates
    try:
        return all(one.error_bound(SIZE).contraction_scale == 1 for one in choices)
    except ConfigurationError, NotImplementedError:  # it declares no bound
        return False


def _require_conditions(theorem: Theorem, values: dict[str, float]) -> None:
    """Raise NoTheorem for a condition that fails whatever the loss and the step size."""
    known = {symbol(name): value for name, value in values.items()}
    for condition in theorem.requirements:
        if condition.free_symbols <= known.keys() and not condition.subs(known):
            names = sorted(map(str, condition.free_symbols))
            found = ", ".join(f"{name} = {values[name]:.3g}" for name in names)
            raise NoTheorem(
                f"{theorem.name} needs {condition}, but with {values['n']} workers and {SIZE} "
                f"parameters this algorithm has {found}. `theory show {theorem.name}` explains "
                "the symbols"
            )


def on_same_algorithm(theorem: Theorem) -> tuple[str, ...]:
    """Return the other theorems about the same recursion, or about one that includes it."""

    def recursion(one: Theorem) -> object:
        assert one.setting is not None
        has_threshold = Assumption.BOUNDED_STALENESS in one.assumes
        fields = dict(one.setting.trial_fields)
        fields.pop("unit_mean_weights", None)  # it only rescales the step size
        return fields, set(one.setting.parameters), has_threshold

    general = THEOREMS.get(INCLUDED_IN.get(theorem.name, ""), theorem)
    covering = recursion(theorem), recursion(general)
    others = (other for other in THEOREMS.values() if other is not theorem)
    return tuple(other.name for other in others if recursion(other) in covering)
