"""Base class for schedules that depend on computation and communication times.

A plan is fixed before step 0 and identical on all ranks, so times are not measured during the run.
They are given in the schedule string or in a file that rank 0 reads. Measured layer times, alpha
and beta can be reused for every run of the same model on the same machines.
"""

from dataclasses import dataclass
from math import inf

import numpy as np

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.registry import ComponentSpec, is_number
lazy from mpiddl.system.inputs.loading import load
lazy from mpiddl.system.inputs.times import read_times, seconds_by_layer


@dataclass(frozen=True)
class TimedSchedule(ComponentSpec):
    """A schedule parameterized by backward and communication times.

    `backward` is the duration of the backward pass in seconds, split equally among the layers; or a
    file with the seconds of each layer, one per line in forward order; see
    `mpiddl.system.inputs.times`.
    `alpha` and `beta` are the seconds per exchange and per byte of the vector. For a ring of n
    ranks, these are 2 (n-1) latencies and 2 (n-1)/n divided by the bandwidth.
    """

    backward: float | str
    alpha: float
    beta: float

    def __post_init__(self) -> None:
        numbers = {"alpha": self.alpha, "beta": self.beta}
        if not isinstance(self.backward, str):
            numbers["backward"] = self.backward
        for name, value in numbers.items():
            if not is_number(value) or not 0 <= value < inf:
                raise ConfigurationError(
                    f"{self.name} needs {name} in seconds, finite and at least 0, got {value!r}: "
                    f"write for example {self.name}:0.1,alpha=1e-4,beta=1e-9"
                )

    def backward_times(self, layout: Layout) -> Array:
        """Return how long the backward pass takes in each layer, (L,) in seconds."""
        count = len(layout.names)
        if not isinstance(self.backward, str):
            return np.full(count, self.backward / count)
        return seconds_by_layer(load(read_times, self.backward), tuple(layout.names)).copy()

    def ready_times(self, layout: Layout) -> Array:
        """Return when each gradient is ready, (L,) in seconds after the backward pass began."""
        return np.cumsum(self.backward_times(layout)[::-1])[::-1]
