"""Warn at the start of a run that its variant is likely to diverge or lag on this model.

Each check compares the compressor's error at the length of a message with what the algorithm
tolerates. The conditions of the theorems would reject many runs that train well, so the limits here
are those at which networks were seen to fail. Silence is no guarantee of convergence.
Gossip that is likely to diverge only because `gamma` was left out is refused instead.

Notation
        b: the entries of the longest message
        omega, delta: the compressor's constants; see compression/base.py
        W: the mixing matrix, before it is damped by gamma
"""

from dataclasses import replace
from math import inf, sqrt

import numpy as np

from mpiddl.architecture.allreduce import AllReduce, group_size
from mpiddl.architecture.dcd import DCD
from mpiddl.architecture.ecd import ECD
from mpiddl.architecture.neighbours import GraphArchitecture
from mpiddl.architecture.parameter_server import ServerArchitecture
from mpiddl.architecture.scatter import nested_compressors, reduce_mode, uses_scatter
from mpiddl.arrays import ceil_div, is_builtin
from mpiddl.compression import Channel, Compressor, MessageKey, Unbiased
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.diana import Diana
from mpiddl.compression.direct import open_compressor
from mpiddl.compression.ecq import ErrorCompensation
from mpiddl.compression.qsgd import QSGD
from mpiddl.compression.threelc import ThreeLC
from mpiddl.compression.wrappers import StagedWrapper
from mpiddl.errors import ConfigurationError
from mpiddl.event_log import UNBOUNDED_ROUNDS
from mpiddl.system.traits import ChannelTraits
from mpiddl.system.validation import ConvergenceWarning, warn_at_users_line
from mpiddl.variant import Variant

SAMPLE_ENTRIES = 1 << 16  # enough to measure an error to about 1 %, in milliseconds
ASSUMED_ROUNDS = 10_000  # of a loop whose length only the user knows
MAX_DELAY = 30  # rounds by which scaled messages may trail; at 40 a loss was half as high again
MAX_NOISE = 100  # omega per worker; networks kept up at 76, and lagged at 170
# At this sparsity, 3LC doubled a loss with messages of 8,500 entries, and kept up with 600.
HIGH_SPARSITY = 1.5
MAX_SPARSE_ENTRIES = 2000
# ECD's relative variance times the rounds must stay below 1. A run of over LONG_RUN rounds comes
# near its noise floor, where 0.03 doubled the gap of two linear models.
LONG_RUN = 1000
MAX_LONG_RUN_ERROR = 0.03


def warn_if_unlikely_to_learn(variant: Variant, b: int, workers: int, rounds: int) -> None:
    """Warn of the first risk of `variant` for buckets of up to `b` entries, with its remedy."""
    try:
        risks = _risks(variant, b, workers, rounds)
    except ConfigurationError, NotImplementedError:  # the compressor has no constants
        return

    if risk := next(filter(None, risks), ""):
        message = f"{variant.architecture} / {variant.channel} {risk}"
        warn_at_users_line(ConvergenceWarning(message))


def refuse_default_gamma(variant: Variant, b: int, workers: int) -> None:
    """Raise ConfigurationError if gossip is likely to diverge with messages of `b` entries."""
    architecture = variant.architecture
    if not isinstance(architecture, GraphArchitecture) or isinstance(architecture, DCD):
        return
    try:
        risk = _gossip_risk(architecture, variant.channel, b, workers // group_size(architecture))
    except ConfigurationError, NotImplementedError:  # the compressor has no constants
        return

    if risk:
        raise ConfigurationError(
            f"{architecture} / {variant.channel} needs its option gamma. With the default it "
            f"{risk}. gamma=1 runs it all the same"
        )


def _risks(variant: Variant, b: int, workers: int, rounds: int) -> list[str]:
    """Return what each check that applies has to say; "" if it passes."""
    architecture = variant.architecture
    channel = variant.channel
    senders = workers // group_size(architecture)
    risks = []

    # A shard is compressed on its own.
    if isinstance(architecture, ServerArchitecture):
        b = ceil_div(b, architecture.servers or senders)
        risks.append(_delay_risk(parse_channel(architecture.down), b, "down=diff+int8"))
    elif isinstance(architecture, AllReduce) and isinstance(channel.compressor, QSGD):
        form = reduce_mode(architecture.reduce, architecture.collective)
        if uses_scatter(form, channel.compressor, (), b, np.float32, senders):
            b = ceil_div(b, senders)

    if isinstance(architecture, ECD):
        risks.append(_ecd_risk(channel.compressor, b, rounds))
    elif isinstance(architecture, DCD):
        risks.append(_dcd_risk(architecture, channel.compressor, b, workers))
    elif isinstance(architecture, GraphArchitecture):
        risks.append(_gossip_risk(architecture, channel, b, senders))
    else:
        risks.append(_single_norm_risk(channel, b, senders))
        risks.append(_overshoot_risk(channel.compressor, b))
    return risks


def _gossip_risk(architecture: GraphArchitecture, channel: Channel, b: int, workers: int) -> str:
    """Gossip overshoots if it moves a model faster than the messages can report the move."""
    bound = channel.compressor.error_bound(b)
    is_unbiased = isinstance(bound, Unbiased)
    if not (is_unbiased or channel.has_reference or channel.has_residual):
        return ""  # such a compressor only mixes less
    delta = bound.delta if is_unbiased else 1 - _typical_error(channel.compressor, b)
    if not 0 < delta < 1:
        return ""

    # The largest stable gamma (1 - W_ii), fitted to runs on rings and exponential graphs.
    if not channel.has_reference:
        max_weight = delta / sqrt(1 - delta) / 2
    elif is_unbiased:
        max_weight = delta / sqrt(1 - delta)
    else:  # a compressor that sends the largest differences first catches up sooner
        max_weight = sqrt(delta / (1 - delta)) / 2

    neighbours_weight = 1 - np.mean([w.diagonal() for w in architecture.matrices(workers)])
    if architecture.gamma * neighbours_weight <= max_weight:
        return ""
    safe_gamma = max_weight / neighbours_weight / 3
    return (
        f"is likely to diverge, because it mixes faster than messages with delta = {delta:.2g} "
        f"can follow: use gamma={safe_gamma:.1g}, or compress less"
    )


def _dcd_risk(architecture: DCD, compressor: Compressor, b: int, workers: int) -> str:
    """DCD adds noise in proportion to the models' disagreement, which that noise increases."""
    # A mode of I - W with the eigenvalue mu sends mu times its size, and shrinks by 1 - mu.
    eigenvalues = 1 - np.linalg.eigvals(architecture.matrix(workers))
    mu = architecture.gamma * np.sort(eigenvalues)[1:]  # without the 0 of the mean model
    gain = np.sum(abs(mu) ** 2 / (1 - abs(1 - mu) ** 2)) / workers

    error = _typical_error(compressor, b)
    if gain * error < 1:
        return ""
    return (
        f"is likely to diverge, because its messages of {b:,} entries have a relative variance of "
        f"about {error:.2g}, and this graph tolerates {1 / gain:.2g}: "
        f"use {_finer(compressor, b, max_error=1 / gain)}"
    )


def _ecd_risk(compressor: Compressor, b: int, rounds: int) -> str:
    """ECD compresses t / 2 times the step of round t, so its errors add up."""
    if rounds == UNBOUNDED_ROUNDS:
        rounds = ASSUMED_ROUNDS
    max_error = MAX_LONG_RUN_ERROR if rounds > LONG_RUN else 1
    if _typical_error(compressor, b) * rounds < max_error:
        return ""
    finer = "qsgd with levels=32767,bucket=512"
    if not isinstance(compressor, QSGD):
        finer = _as_option("qsgd:32767,bucket=512")
    return (
        f"is likely to diverge in a long run, because the errors of its messages of {b:,} entries "
        f"add up over the rounds: {finer} postpones that, and dcd_psgd avoids it"
    )


def _single_norm_risk(channel: Channel, b: int, workers: int) -> str:
    """The omega of a quantizer grows with the number of entries that share a norm."""
    compressor = channel.compressor
    if not isinstance(compressor, QSGD):
        return ""

    omega = compressor.error_bound(b).omega
    remedy = _finer(compressor, b, max_error=inf if ChannelTraits(channel).scaled else 1)
    if omega / workers <= MAX_NOISE:
        return _delay_risk(channel, b, remedy)
    return (
        f"is likely to learn slowly, because its messages of {b:,} entries have a relative "
        f"variance of up to {omega:.0f}: use {remedy}"
    )


def _overshoot_risk(compressor: Compressor, b: int) -> str:
    """3LC rounds a few entries up to `sparsity` times the largest, and must send the rest back."""
    is_sparse = isinstance(compressor, ThreeLC) and compressor.sparsity >= HIGH_SPARSITY
    if not is_sparse or b <= MAX_SPARSE_ENTRIES:
        return ""
    return (
        f"is likely to learn slowly, because it sends few of {b:,} entries, and overshoots those: "
        "use threelc:1, which is sparsity=1 in the recipe three_lc"
    )


def _unscaled_risk(channel: Channel, b: int, remedy: str) -> str:
    """The error of an unscaled difference is sent next, so it must be the smaller of the two."""
    if _typical_error(channel.compressor, b) < 1:
        return ""
    return f"is likely to diverge, because {channel} adds more error than it removes: use {remedy}"


def _delay_risk(channel: Channel, b: int, remedy: str) -> str:
    """A channel that scales its messages by 1 / (1 + omega) delivers them omega rounds late."""
    has_memory = channel.has_residual or channel.has_reference
    if not has_memory or isinstance(channel, Diana | ErrorCompensation):  # these do not scale
        return ""
    if not ChannelTraits(channel).scaled:
        return _unscaled_risk(channel, b, remedy)

    bound = channel.compressor.error_bound(b)
    if not isinstance(bound, Unbiased) or bound.omega <= MAX_DELAY:
        return ""
    return (
        f"is likely to learn slowly, because {channel} delivers only {bound.delta:.1%} of a change "
        f"of {b:,} entries per round: use {remedy}"
    )


def _finer(compressor: Compressor, b: int, max_error: float) -> str:
    """Return how to make the error of `compressor` small at any length, and below `max_error`."""
    if isinstance(compressor, QSGD) and not compressor.bucket:
        if max_error == inf or _typical_error(replace(compressor, bucket=512), b) < max_error:
            return f"the option bucket=512 of the recipe or of {compressor.name}"
    if isinstance(compressor, QSGD):
        return f"the options levels=127,bucket=512 of the recipe or of {compressor.name}"
    return f"a finer compressor, such as {_as_option('qsgd:127,bucket=512')}"


def _as_option(channel: str) -> str:
    """Return `channel` as it is typed in a variant string, and in a recipe."""
    value = f'"{channel}"' if "," in channel else channel
    return f"{channel} (in a recipe, compressor={value})"


def _typical_error(compressor: Compressor, b: int) -> float:
    """Estimate |C(v) - v|^2 / |v|^2 for a Gaussian v of `b` entries.

    The constants are worst cases: `sign` has delta = 1 / b, yet loses only a third of such a v.
    """
    worst_error = _worst_error(compressor, b)
    # A user's code is run only on the user's vectors.
    if not all(map(is_builtin, nested_compressors(compressor))) or not worst_error or not b:
        return worst_error

    while isinstance(compressor, StagedWrapper):  # its first messages are compressed less
        compressor = compressor.inner
    v = np.random.default_rng(0).standard_normal(min(b, SAMPLE_ENTRIES))
    state = open_compressor(compressor, v, MessageKey(seed=0, sender=0, bucket=0))
    state.encode_message(v)
    error = np.sum((state.decompressed() - v) ** 2) / np.sum(v**2)

    # Beyond the sample, assume that the error grows as its bound does.
    sample_bound = _worst_error(compressor, v.size)
    return float(error * worst_error / sample_bound) if sample_bound else worst_error


def _worst_error(compressor: Compressor, b: int) -> float:
    bound = compressor.error_bound(b)
    return bound.omega if isinstance(bound, Unbiased) else 1 - bound.delta
