"""Warnings about the rounds of local steps. Each states what was measured."""

import warnings
from math import sqrt

from mpiddl.core import Core
from mpiddl_extras.pytorch.algorithm import Algorithm

RATE_TOLERANCE = 0.01  # of the standard deviation of the workers' learning rates, over their mean
MIN_EXACT_ROUNDS = 4  # with an exact average; fewer are a load or a rollback, and no habit
MAX_EXACT_BYTES = 0.5  # of exact averages, over the variant's own bytes


class RoundWarnings:
    """Warns of the rounds of `core`, once for each cause."""

    def __init__(self, algorithm: Algorithm, core: Core) -> None:
        self.variant = algorithm.text
        self.core = core
        self.rates_differ = False
        self._exact_rounds = 0
        self._has_reported_bytes = False
        self._has_reported_write = False

    def compare_rates(self, count: float, total: float, squares: float) -> None:
        """Warn if the `count` learning rates with this sum and sum of squares differ."""
        if self.rates_differ or not total:
            return
        spread = sqrt(max(count * squares / total**2 - 1, 0))
        if spread > RATE_TOLERANCE:
            self.rates_differ = True
            warnings.warn(
                f"the workers' learning rates differ by {spread:.0%} of their mean. Under "
                f"{self.variant} each has its own model and gradients: all-reduce the validation "
                "loss that a scheduler reads, and step the scheduler also when a step is skipped",
                stacklevel=1,
            )

    def compare_drops(self, total: float, squares: float) -> None:
        """Warn if the counts of dropped gradients, with this sum and sum of squares, differ."""
        if self.core.workers * squares != total**2:
            warnings.warn(
                "only some workers have dropped a gradient without calling step(). If they skipped "
                f"a step, their rounds of {self.variant} now end a batch later: to skip a bad "
                "gradient, call zero_grad() and then step()",
                stacklevel=1,
            )

    def count_exact_round(self, exact_bytes: int) -> None:
        """Note a round with an exact average; warn if the `exact_bytes` of all so far are many."""
        traffic = self.core.comm.traffic
        own_bytes = traffic.sent.bytes + traffic.native_bytes
        self._exact_rounds += 1

        is_costly = exact_bytes > MAX_EXACT_BYTES * own_bytes
        if is_costly and self._exact_rounds >= MIN_EXACT_ROUNDS and not self._has_reported_bytes:
            self._has_reported_bytes = True
            warnings.warn(
                "the script changes weights outside the optimizer's step(), so "
                f"{self._exact_rounds} rounds have averaged them without compression or outer "
                f"optimizer. That took {exact_bytes:,} bytes, beside {own_bytes:,} for "
                f"{self.variant}. If the change is part of the update, as weight decay is, make it "
                "in step(); otherwise use a variant that averages gradients, such as int8",
                stacklevel=1,
            )

    def report_lone_write(self) -> None:
        """Warn that a write of this worker is sent as an update."""
        if not self._has_reported_write:
            self._has_reported_write = True
            warnings.warn(
                f"rank {self.core.comm.rank} changed weights outside the optimizer's step() when "
                f"others did not, so {self.variant} sends the change with its update. That suits "
                "a clamp; to set exact values, call load_state_dict() on all workers",
                stacklevel=1,
            )
