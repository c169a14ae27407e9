"""Warn if error feedback with a decay drops most of a layer's updates.

Idea    A worker sends C(d e + u) for its update u, and keeps the rest as the residual e. If nothing
        of a steady update were sent, e would be u (1 + d + ... + d^(t - 1)) after t rounds. The
        component of e along u, over that bound, is the part that has not been delivered. Noise
        that is left in e is not correlated with u, and does not count.
Cost    on worker 0, three passes over the model in every fourth round
Quality It sees only steady updates: a layer whose updates are mostly noise is not reported.
        In groups, the update of worker 0 stands in for the mean of its group.
"""

import warnings

import numpy as np

from mpiddl.architecture.allreduce import AllReduceExchange
from mpiddl.arrays import Array, namespace, on_host
from mpiddl.layout import Layout
from mpiddl.replica import BucketStates
from mpiddl.system.traits import OptimizerTraits

READING_INTERVAL = 4  # rounds
MIN_READINGS = 6  # a sparse message needs some rounds to get to every entry
MIN_DELIVERED = 0.3


class DeliveryWatch:
    """Watches the residuals of a synchronous all-reduce, which `variant` names in the warning."""

    def __init__(self, buckets: BucketStates, layout: Layout, decay: float, variant: str) -> None:
        self.buckets = buckets
        self.layout = layout
        self.decay = decay
        self.variant = variant
        # A fixed outer step above 1 makes up for part of what is dropped.
        outer_rate = OptimizerTraits(buckets.all[0].optimizers.outer).rate
        self.gain = max(outer_rate, 1) if isinstance(outer_rate, int | float) else 1
        self.is_active = decay < 1
        self.readings = 0
        self.undelivered = np.zeros(len(layout.names))  # the sum of <e, u> over the readings
        self.bounds = np.zeros(len(layout.names))  # its value if nothing were delivered

    def before_round(self, clock: int) -> None:
        """Take a reading, if one is due; x must hold the steps of round `clock`."""
        if not self.is_active or not clock or clock % READING_INTERVAL:
            return

        undelivered, squares = self._inner_products()
        self.undelivered += undelivered
        self.bounds += squares * (1 - self.decay**clock) / (1 - self.decay)
        self.readings += 1

        bounds = np.where(self.bounds > 0, self.bounds, np.inf)
        delivered = self.gain * (1 - self.undelivered / bounds)
        starved = np.count_nonzero(delivered < MIN_DELIVERED)
        if starved and self.readings >= MIN_READINGS:
            self.is_active = False
            name = self.layout.names[delivered.argmin()]
            warnings.warn(
                f"{self.variant} has delivered only {max(delivered.min(), 0):.0%} of the magnitude "
                f"of the updates of {name}. In all, {starved} of {delivered.size} parameters got "
                f"less than {MIN_DELIVERED:.0%}. To train them fully, use a variant that averages "
                "gradients, such as int8",
                stacklevel=1,
            )

    def _inner_products(self) -> Array:
        """Return <e, u> and <u, u> of each layer on the host, (2, layers)."""
        xp = namespace(self.buckets.all[0].x)
        products = xp.zeros((2, self.bounds.size))

        for bucket in self.buckets:
            exchange = bucket.unwrapped_exchange
            assert isinstance(exchange, AllReduceExchange)
            offset = bucket.span.start
            for layer in bucket.bucket.layers:
                span = self.layout.span(layer)
                in_bucket = slice(max(span.start - offset, 0), span.stop - offset)
                update = bucket.synced_x[in_bucket] - bucket.x[in_bucket]
                products[1, layer] += update @ update
                for part, residual in exchange.residuals(in_bucket):
                    products[0, layer] += residual @ update[part]

        return on_host(products)
