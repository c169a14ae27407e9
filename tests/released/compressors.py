"""A user's compressors of each kind, for the checkpoints that training.py stores."""

from dataclasses import dataclass

import numpy as np

import mpiddl.examples.my_compressor  # noqa: F401 - it registers my_random_k
from mpiddl.compression import BaseCompressor, Contractive, compressors
from mpiddl.compression.identity import Identity
from mpiddl.compression.topk import TopK
from mpiddl.compression.wire import WireFormat


@compressors.register("rounded_topk")
@dataclass(frozen=True)
class RoundedTopK(TopK):
    """A subclass that inherits `decode`."""

    def encode(self, v, payload, key):
        return super().encode(v.round(3), payload, key)


class Halving(Identity):
    """A subclass that inherits its state, and even its name."""

    def decode(self, payload, out, key):
        out[...] = payload.view(out.dtype) / 2


compressors.register("halving")(lambda: Halving())


@compressors.register("fading")
@dataclass(eq=False)
class Fading(BaseCompressor):
    """It is not frozen, so a checkpoint stores its attributes."""

    def __post_init__(self):
        self.share = 1.0

    def wire_format(self, b, dtype):
        return WireFormat(values=(dtype, b))

    def error_bound(self, b):
        return Contractive(0.5)

    def encode(self, v, payload, key):
        self.share *= 0.99
        payload[: v.nbytes] = (self.share * v).view(np.uint8)
        return v.nbytes

    def decode(self, payload, out, key):
        out[...] = payload.view(out.dtype)


@compressors.register("smoothing")
@dataclass(frozen=True)
class Smoothing(BaseCompressor):
    """It has a state of its own."""

    def wire_format(self, b, dtype):
        return WireFormat(values=(dtype, b))

    def error_bound(self, b):
        return Contractive(0.5)

    def open(self, like, key, contractive):
        return SmoothingState(like)


class SmoothingState:
    allreducible = False
    single_phase = True
    compressor_state = property(lambda self: self)

    def __init__(self, like):
        self.capacity = like.nbytes
        self.mean = np.zeros_like(like)

    def encode_message(self, v):
        self.mean = (self.mean + v) / 2
        return self.mean.view(np.uint8)

    def decompressed(self):
        return self.mean

    def decode_message(self, source, payload):
        return payload.view(self.mean.dtype).copy()
