"""GPT-2 models of any size, and the bandwidth of the link that they are trained over."""

from functools import partial
from importlib.util import find_spec
from typing import Any

import numpy as np

from mpiddl.comm.mpi import MPICommunicator
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.reduction import allreduce
from mpiddl_extras.measuring.speed.measure import Measurement, summarize, time_in_turn

PROBE_BYTES = 4 << 20  # bytes of the all-reduce that measures the link


def import_transformers() -> Any:
    """Return the transformers package, without its warnings."""
    if find_spec("transformers") is None:
        raise ConfigurationError("this part needs transformers: pip install transformers")
    import transformers

    transformers.logging.set_verbosity_error()
    return transformers


def gpt2(**config: Any) -> Any:
    """Return a GPT-2 language model with random weights and tied embeddings."""
    transformers = import_transformers()
    return transformers.GPT2LMHeadModel(transformers.GPT2Config(**config))


def measure_link(comm: MPICommunicator, mbit: int) -> tuple[Measurement, bool]:
    """Return the measured bandwidth, and whether these are two ranks joined by `mbit` Mbit/s."""
    probe = partial(allreduce, np.zeros(PROBE_BYTES // 8), comm, collective="auto")
    timings = comm.allgather(time_in_turn(comm, {"probe": probe}, 3))[0]
    bandwidth = summarize("all-reduce of 4 MB", "Mbit/s", PROBE_BYTES * 8e-6 / timings["probe"])
    return bandwidth, comm.size == 2 and mbit / 2 < bandwidth.median < mbit * 1.1
