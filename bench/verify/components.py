"""Optimizers, noise, compressors and channels of trials, including deliberately faulty ones.

A trial is an algorithm and a problem on which a theorem is tested. A faulty part serves as a
negative control: with it, a check of the theorem must fail.
"""

from dataclasses import dataclass
from math import isclose
from typing import Any

import numpy as np

from bench.harness.wrappers import ProblemWrapper
from mpiddl.arrays import Array
from mpiddl.compression import Channel, Compressor, MessageKey
from mpiddl.compression.diana import Diana, DianaState
from mpiddl.compression.difference import Difference
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.error_feedback import ErrorFeedback, ErrorFeedbackState
from mpiddl.compression.identity import Identity
from mpiddl.compression.qsgd import QSGD
from mpiddl.compression.randk import RandK
from mpiddl.compression.sign import ScaledSign
from mpiddl.compression.signs import UnscaledSign
from mpiddl.compression.topk import TopK
from mpiddl.errors import ConfigurationError
from mpiddl.optim import OptimizerConfig
from mpiddl.optim.clipped import Clipped
from mpiddl.optim.momentum import Momentum
from mpiddl.optim.rates import Rate
from mpiddl.optim.sgd import SGD
from mpiddl.optim.signs import Signs as SignSGD
from theory.common import choices
from theory.testbed import algorithms
from theory.testbed.recursions.compressed import OVERSCALE, skew_noise
from theory.testbed.trial import Trial


def optimizer(trial: Trial, rate: float | Rate) -> OptimizerConfig:
    """Return the trial's optimizer with step size `rate`."""
    if trial.optimizer == choices.SIGN_SGD:
        return SignSGD(rate)
    if trial.optimizer == "clipped":
        return Clipped(rate, trial.clip)
    return Momentum(rate, beta=trial.momentum) if trial.momentum else SGD(rate)


class SkewedNoise(ProblemWrapper):
    """Zero-mean noise that usually points the wrong way, for homogeneous workers."""

    def batch(self, worker: int, step: int) -> Any:
        """Return noise of the same variance, (d,)."""
        std = np.sqrt(self.inner.noise2(self.start()) / self.layout.size)
        return skew_noise(self.inner.batch(worker, step), float(std))


@dataclass(frozen=True)
class DoubledResidual(ErrorFeedback):
    """Negative control: error feedback that adds the residual twice."""

    def open(self, like: Array, key: MessageKey, start: Array | None = None) -> ErrorFeedbackState:
        """Return a channel state that adds its residual to every input an extra time."""
        state = super().open(like, key, start)
        encode = state.encode_message
        state.encode_message = lambda v: encode(v + state.residual)  # type: ignore[method-assign]
        return state


@dataclass(frozen=True)
class WrongStepDiana(Diana):
    """Negative control: DIANA with the wrong step size for its reference vectors."""

    shift_step_size: float = 1.0

    def open(self, like: Array, key: MessageKey, start: Array | None = None) -> DianaState:
        """Return a channel state that updates its reference vectors by `shift_step_size`."""
        state = super().open(like, key, start)
        state.step_size = self.shift_step_size
        return state


@dataclass(frozen=True)
class AmplifiedTopK(TopK):
    """Negative control: top-k scaled up so that it is not contractive."""

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Decode into `out` (b,) and multiply by `OVERSCALE`."""
        super().decode(payload, out, key)
        out *= OVERSCALE


def channel(trial: Trial, d: int) -> Channel:
    """Return the channel of a trial whose vectors have `d` entries."""
    inner = compressor(trial, d)
    if step := shift_step_size(trial):
        # 1 / (1 + omega) for an unbiased compressor of relative variance omega, and otherwise 1.
        correct_step = inner.error_bound(d).contraction_scale
        if not isclose(correct_step, step):
            return WrongStepDiana(inner, step)
        return Difference(inner) if correct_step == 1 else Diana(inner)

    if not sends_updates(trial):
        return MemorylessChannel(inner)
    return {1: ErrorFeedback, 2: DoubledResidual}[trial.residual_weight](inner)


def sends_updates(trial: Trial) -> bool:
    """Whether workers send model updates instead of gradients, as error feedback requires."""
    has_feedback = "residual_weight" in trial.algorithm.options and trial.residual_weight > 0
    return has_feedback and trial.compressor != "identity"


def shift_step_size(trial: Trial) -> float:
    """Return the step size of the reference vector that a message is relative to; 0 without one."""
    match trial.algorithm:
        case algorithms.MeanGradient(step):
            return step
        case algorithms.Choco(sends_differences):
            return float(sends_differences)
    return 0.0


def innovations(trial: Trial, g: Array, decompressed: Array) -> Array:
    """Return what was compressed: the gradients `g` minus the previous reference vectors.

    All arrays have the shape (seeds, steps, workers, parameters).
    """
    differences = np.empty_like(g)
    reference = np.zeros_like(g[:, 0])
    for t in range(trial.T):
        differences[:, t] = g[:, t] - reference
        reference += shift_step_size(trial) * (decompressed[:, t] - reference)
    return differences


def compressor(trial: Trial, d: int) -> Compressor:
    """Return the library's compressor for the name that the theory uses."""
    fraction = (trial.k - 0.5) / d  # rounded up: exactly k entries
    if trial.compressor == "topk":
        return TopK(fraction)
    if trial.compressor == choices.AMPLIFIED_TOP_K:
        return AmplifiedTopK(fraction)
    if trial.compressor == "randk":
        return RandK(fraction, "shared" if trial.masks == "shared" else "private")

    if trial.compressor == "qsgd":
        return QSGD(trial.k)
    if trial.compressor == choices.SCALED_SIGN:
        return ScaledSign()
    if trial.compressor == choices.UNSCALED_SIGN:
        return UnscaledSign()

    if trial.compressor != "identity":
        raise ConfigurationError(f"trials do not support the compressor {trial.compressor!r}")
    return Identity()
