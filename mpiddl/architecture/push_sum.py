"""Stochastic gradient push: gossip on directed graphs, de-biased by a push-sum weight.

Source  Assran, Loizou, Ballas & Rabbat, "Stochastic gradient push for distributed deep learning",
        ICML 2019, Algorithm 1.  arXiv:1811.10792;  Nedic & Olshevsky, "Stochastic gradient-push for
        strongly convex functions on time-varying directed graphs", IEEE Trans. Autom. Control, 2016
Paper   X' = X - gam G(Z);   X <- P X';   w <- P w;   Z = X / w            w_0 = 1, Z_0 = X_0
Notation
        Z: `bucket.synced_x`, after a step `bucket.x`
        w: `weight` (1,)
        X = w Z, not stored
        P: the graph's mixing matrix, damped to (1 - gamma) I + gamma P
Cost    as gossip, plus one entry per message for w
Quality P is column-stochastic, so only gradient steps change sum X, and sum w = n. If P is doubly
        stochastic, w stays 1 and this is gossip
Differs from the paper: X may be compressed; w follows its payload uncompressed, in the model's
dtype. With an outer optimizer other than sgd:1, X is recomputed from the resulting Z. Local steps
are taken on Z.

The matrices P must:

- be column-stochastic, or the sum of the models drifts;
- be strongly connected over a cycle, or some updates never reach some ranks;
- have a positive diagonal, or values may circulate without mixing.
"""

from collections.abc import Generator, Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar, cast

import numpy as np

from mpiddl.architecture import ExchangeContext, architectures
from mpiddl.architecture.checks import require_model_exchange
from mpiddl.architecture.gossip_exchange import Mixer
from mpiddl.architecture.graph_file import FromFile
from mpiddl.architecture.neighbours import GraphArchitecture
from mpiddl.architecture.topology import Matrix, is_path
from mpiddl.architecture.weights import TOLERANCE, require_nonnegative
from mpiddl.arrays import Array, defensive_copy, namespace
from mpiddl.comm.engine import Handle, Wait
from mpiddl.comm.once import once_per_simulation
from mpiddl.compression import (
    Channel,
    ChannelState,
    Compressor,
    MessageKey,
    avoid_copies,
    open_state,
    restart_state,
)
from mpiddl.compression.base import MayBeSelf
from mpiddl.errors import ConfigurationError, ProtocolError
from mpiddl.optim import Optimizers, apply_optimizer
from mpiddl.replica import Exchange
from mpiddl.synchronization import Synchronization


def check_push_sum_weights(matrices: Sequence[Matrix], name: str) -> None:
    """Raise ConfigurationError unless the cycle `matrices` meets the module's conditions.

    Entry [i, j] is the fraction that rank j sends to rank i.
    """
    where = f"topology {name} on {len(matrices[0])} ranks"
    for p in matrices:
        _check_weights(p, where)

    reachable = sum(matrices[1:], matrices[0]) > 0
    for _ in range(len(reachable).bit_length()):  # reachability within 2, 4, 8, .. hops
        reachable = reachable.astype(float) @ reachable > 0
    if not reachable.all():
        i, j = np.argwhere(~reachable)[0]
        raise ConfigurationError(
            f"{where} is not strongly connected: rank {i} is unreachable from rank {j}; add a "
            f"directed path from {j} to {i}"
        )


def _check_weights(p: Matrix, where: str) -> None:
    require_nonnegative(p, where)

    wrong = np.flatnonzero(np.abs(p.sum(axis=0) - 1) > TOLERANCE)
    if wrong.size:
        hint = "column j holds rank j's outgoing weights: list the edges as i > j for equal ones"
        if (np.abs(p.sum(axis=1) - 1) <= TOLERANCE).all():
            hint = (
                "only its rows sum to 1: use the transpose if that was intended, or list the edges "
                "as i > j"
            )
        raise ConfigurationError(
            f"{where} is not column-stochastic: column {wrong[0]} sums to "
            f"{p[:, wrong[0]].sum():.13g}, so the sum of all models would drift; {hint}"
        )

    if not (np.diagonal(p) > 0).all():
        raise ConfigurationError(
            f"{where} gives rank {int(np.argmin(np.diagonal(p)))} no self-weight, so values may "
            "circulate without mixing: make the diagonal positive, or use weights=metropolis"
        )


@dataclass(frozen=True)
class WeightedChannel:
    """Channel that sends the last entry exactly and the others through the channel `inner`."""

    inner: Channel

    @property
    def compressor(self) -> Compressor:
        """The compressor of the wrapped channel."""
        return self.inner.compressor

    @property
    def has_residual(self) -> bool:
        """Whether the wrapped channel keeps a residual."""
        return self.inner.has_residual

    @property
    def has_reference(self) -> bool:
        """Whether the wrapped channel keeps reference vectors."""
        return self.inner.has_reference

    def open(self, like: Array, key: MessageKey, start: Array | None = None) -> WeightedState:
        """Return channel state for vectors like `like` (b + 1,), with reference `start` or 0."""
        inner_start = None if start is None else start[:-1]
        inner_key = key._replace(shapes=key.shapes[:-1])
        inner = open_state(self.inner, like[:-1], inner_key, inner_start)
        return WeightedState(avoid_copies(inner), like)


class WeightedState:
    """State of a `WeightedChannel`: the wrapped channel's state, and buffers."""

    allreducible = False
    single_phase = True
    compressor_state: Any = MayBeSelf()

    def __init__(self, inner: ChannelState, like: Array) -> None:
        xp = namespace(like)
        self.inner = inner
        self.weight_bytes = like.itemsize
        self.capacity = inner.capacity + self.weight_bytes
        self.payload = xp.empty(self.capacity, xp.uint8)
        self.sent_vector = xp.empty_like(like)
        self.received_vector = xp.empty_like(like)
        self.compressor_state = self
        if inner.compressor_state is not inner:
            self.compressor_state = WeightedState(inner.compressor_state, like)

    def encode_message(self, v: Array) -> Array:
        """Encode `v` (b + 1,); return the payload, uint8 (used,)."""
        body = self.inner.encode_message(defensive_copy(v[:-1], self.inner))
        payload = self.payload[: body.size + self.weight_bytes]
        payload[: body.size] = body
        payload[body.size :] = v[-1:].view("uint8")  # as bytes: the offset may be unaligned
        self.sent_vector[-1:] = v[-1:]
        return payload

    def decompressed(self) -> Array:
        """Return the last payload sent as receivers decode it, (b + 1,)."""
        self.sent_vector[:-1] = self.inner.decompressed()
        return self.sent_vector

    def decode_message(self, source: int, payload: Array) -> Array:
        """Decode the next payload from `source`; return a vector (b + 1,)."""
        body = payload.size - self.weight_bytes
        self.received_vector[:-1] = self.inner.decode_message(source, payload[:body])
        self.received_vector[-1:].view("uint8")[...] = payload[body:]
        return self.received_vector

    def average(self, v: Array) -> Generator[Array, Array, Array]:
        """Raise ProtocolError: payloads with a weight cannot be all-reduced."""
        raise ProtocolError("payloads with a push-sum weight cannot be all-reduced")


@architectures.register("push_sum")
@dataclass(frozen=True)
class PushSum(GraphArchitecture):
    """Distribute the model and the push-sum weight among the out-neighbours."""

    supports_in_place: ClassVar[bool] = True

    def check(
        self, channel: Channel, optimizers: Optimizers, sync: Synchronization, size: int
    ) -> None:
        """Require synchronous rounds, valid push-sum weights and an exchange of models."""
        self.require_synchronous(sync)
        check_push_sum_weights(self.matrices(size), self.graph)
        require_model_exchange(self, channel, optimizers)
        if is_path(str(self.graph)) and self.weights == "graph":
            FromFile(str(self.graph)).notify_of_one_way_edges(size)

    def open(self, context: ExchangeContext) -> Exchange:
        """Return the exchange of one bucket."""
        matrices = once_per_simulation(self.matrices, context.comm.size)
        return _Exchange(context, matrices, self.gamma)


class _Exchange(Exchange):
    def __init__(self, context: ExchangeContext, matrices: tuple[Array, ...], gamma: float) -> None:
        self.engine = context.engine
        self.bucket = context.bucket
        x = context.bucket.x
        self.message = namespace(x).ones(x.size + 1, x.dtype)  # message layout: X', then w
        self.message[:-1] = x
        self.numerator = self.message[:-1]  # a view of X'
        self.weight = self.message[-1:]  # a view of w
        weighted_context = replace(context, channel=WeightedChannel(context.channel))
        self.mixer = Mixer(weighted_context, self.message, matrices, gamma)
        self.clock = -1  # the last round sent
        self.handle: Handle[Array]

    def push(self, clock: int, is_finite: bool, /) -> None:
        bucket = self.bucket
        namespace(bucket.x).multiply(bucket.synced_x, self.weight, out=self.numerator)
        self.numerator -= bucket.delta
        self.clock = clock
        task = self.mixer.mix(clock, self.message, is_finite)
        self.handle = self.engine.start(task, f"push-sum of round {clock}")

    def pull(self, through_round: int, /) -> Generator[Wait]:
        yield self.handle
        bucket = self.bucket
        update = self.numerator
        self.weight[...] = self.handle.value[-1:]
        namespace(bucket.x).divide(self.handle.value[:-1], self.weight, out=update)
        update -= bucket.synced_x
        update *= -1
        apply_optimizer(bucket.outer, bucket.synced_x, update, self.clock)
        bucket.x[...] = bucket.synced_x

    def restart(self) -> None:
        self.weight[...] = 1
        for state in self.mixer.states:
            restart_state(cast(WeightedState, state).inner, self.bucket.synced_x)
