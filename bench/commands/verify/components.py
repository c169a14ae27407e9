"""Optimizers, noise, compressors and channels of trials, including deliberately faulty ones."""

from dataclasses import dataclass
from math import isclose
from typing import Any

import numpy as np

from bench.commands.verify.spec import Spec
from bench.harness.wrappers import ProblemWrapper
from mpiddl.arrays import Array
from mpiddl.compression import Channel, Compressor, Key
from mpiddl.compression.diana import Diana, DianaState
from mpiddl.compression.difference import Difference
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.error_feedback import ErrorFeedback, ErrorFeedbackState
from mpiddl.compression.identity import Identity
from mpiddl.compression.qsgd import QSGD
from mpiddl.compression.randk import RandK
from mpiddl.compression.sign import ScaledSign
from mpiddl.compression.signs import Signs
from mpiddl.compression.topk import TopK
from mpiddl.errors import ConfigurationError
from mpiddl.optim import OptimizerConfig
from mpiddl.optim.clipped import Clipped
from mpiddl.optim.momentum import Momentum
from mpiddl.optim.rates import Rate
from mpiddl.optim.sgd import SGD
from mpiddl.optim.signs import Signs as SignSGD
from theory import choices
from theory.dynamics.compressed import OVERSCALE, skew_noise


def optimizer(spec: Spec, rate: float | Rate) -> OptimizerConfig:
    """Return the trial's optimizer with step size `rate`; `spec.mom` is the momentum."""
    if spec.optimizer == "signs":
        return SignSGD(rate)
    if spec.optimizer == "clipped":
        return Clipped(rate, spec.clip)
    return Momentum(rate, beta=spec.mom) if spec.mom else SGD(rate)


class SkewedNoise(ProblemWrapper):
    """Zero-mean noise that usually points the wrong way, for homogeneous workers."""

    def batch(self, worker: int, step: int) -> Any:
        """Return noise of the same variance, (d,)."""
        std = np.sqrt(self.inner.noise2(self.start()) / self.layout.size)
        return skew_noise(self.inner.batch(worker, step), float(std))


@dataclass(frozen=True)
class DoubledResidual(ErrorFeedback):
    """Negative control: error feedback that adds the residual twice."""

    def open(self, like: Array, key: Key, start: Array | None = None) -> ErrorFeedbackState:
        """Return a channel state that adds its residual to every input an extra time."""
        state = super().open(like, key, start)
        send = state.send
        state.send = lambda v: send(v + state.residual)  # type: ignore[method-assign]
        return state


@dataclass(frozen=True)
class WrongStepDiana(Diana):
    """Negative control: DIANA with the wrong step size for its reference vectors."""

    reference_step: float = 1.0

    def open(self, like: Array, key: Key, start: Array | None = None) -> DianaState:
        """Return a channel state that updates its reference vectors by `reference_step`."""
        state = super().open(like, key, start)
        state.step_size = self.reference_step
        return state


@dataclass(frozen=True)
class AmplifiedTopK(TopK):
    """Negative control: top-k scaled up so that it is not contractive."""

    def decode(self, payload: Array, out: Array, key: Key) -> None:
        """Decode into `out` (b,) and multiply by `OVERSCALE`."""
        super().decode(payload, out, key)
        out *= OVERSCALE


def channel(spec: Spec, d: int) -> Channel:
    """Return the channel of a trial whose vectors have `d` entries."""
    compressor = _compressor(spec, d)
    if spec.reference_step:
        # 1 / (1 + omega) for an unbiased compressor of relative variance omega, and otherwise 1.
        correct_step = compressor.quality(d).contraction_scale
        if not isclose(correct_step, spec.reference_step):
            return WrongStepDiana(compressor, spec.reference_step)
        return Difference(compressor) if correct_step == 1 else Diana(compressor)
    if not sends_updates(spec):
        return MemorylessChannel(compressor)
    return {1: ErrorFeedback, 2: DoubledResidual}[spec.feedback](compressor)


def sends_updates(spec: Spec) -> bool:
    """Whether workers send model updates instead of gradients, as error feedback requires."""
    return spec.compressor != "identity" and spec.feedback > 0 and not spec.reference_step


def innovations(spec: Spec, g: Array, decompressed: Array) -> Array:
    """Return what was compressed: the gradients `g` minus the previous reference vectors.

    All arrays have the shape (seeds, steps, workers, parameters).
    """
    differences, reference = np.empty_like(g), np.zeros_like(g[:, 0])
    for t in range(spec.T):
        differences[:, t] = g[:, t] - reference
        reference += spec.reference_step * (decompressed[:, t] - reference)
    return differences


def _compressor(spec: Spec, d: int) -> Compressor:
    fraction = (spec.k - 0.5) / d  # rounded up: exactly k entries
    if spec.compressor == "topk":
        return TopK(fraction)
    if spec.compressor == choices.AMPLIFIED_TOP_K:
        return AmplifiedTopK(fraction)
    if spec.compressor == "randk":
        return RandK(fraction, "shared" if spec.masks == "shared" else "private")
    if spec.compressor == "qsgd":
        return QSGD(spec.k)
    plain: dict[str, Compressor] = {"identity": Identity(), "sign": ScaledSign(), "signs": Signs()}
    if spec.compressor not in plain:
        raise ConfigurationError(f"trials do not support the compressor {spec.compressor!r}")
    return plain[spec.compressor]
