"""The times of one model's training, for `auto` and for the closing line."""

import time
from itertools import pairwise

from mpiddl.devices import device_of
from mpiddl_extras.launch.auto import TIMED_STEPS
from mpiddl_extras.pytorch.exchange import ModelExchange
from mpiddl_extras.pytorch.tensors import on_stream


def busy_time(exchange: ModelExchange) -> float:
    """Return the time of a clock that stops for waits, once the device has done its work."""
    if (device := device_of(exchange.core.replica.x)) is not None:
        with on_stream(exchange.flat.device):
            device.synchronize()
    return time.perf_counter() - exchange.driver.wait_seconds


class Timings:
    """The times since `exchange` was opened."""

    def __init__(self, exchange: ModelExchange) -> None:
        self._busy_times = [busy_time(exchange)]  # at the start, and after the first steps
        self.started = time.perf_counter()
        self.script_calls = 0  # of collectives
        self.script_seconds = 0.0  # in them

    def end_step(self, exchange: ModelExchange) -> None:
        """Note the end of a step."""
        if len(self._busy_times) <= TIMED_STEPS:
            self._busy_times.append(busy_time(exchange))

    def leave_out(self, seconds: float) -> None:
        """Do not count the last `seconds` as part of a step."""
        self._busy_times = [moment + seconds for moment in self._busy_times]

    def compute_seconds(self) -> float:
        """Return the least time of the first steps, without the waiting."""
        return min((end - start for start, end in pairwise(self._busy_times)), default=0.0)
