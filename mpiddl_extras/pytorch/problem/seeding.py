"""Seed the global random generators that modules, data sets and samplers draw from."""

import random
from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np
import torch

from mpiddl.arrays import Purpose, random_stream


@contextmanager
def seeded(seed: int, *key: int) -> Iterator[None]:
    """Seed the generators of PyTorch, NumPy and `random`, and restore their states on exit."""
    generator = torch.default_generator
    np_generator = np.random.mtrand._rand
    torch_state = generator.get_state()
    python_state = random.getstate()
    np_state = np_generator.get_state(False)
    if np_state["bit_generator"] == "MT19937":  # set_state reads a list much faster than an array
        np_state["state"]["key"] = np_state["state"]["key"].tolist()
    value = int(random_stream(seed, Purpose.NOISE, *key).integers(2**63))
    # torch.manual_seed would also queue a call, with its stack, for every absent device
    generator.manual_seed(value)
    np.random.seed(value >> 31)  # noqa: NPY002 - other bits, since both use the Mersenne Twister
    random.seed(value)
    try:
        yield
    finally:
        generator.set_state(torch_state)
        np_generator.set_state(np_state)
        random.setstate(python_state)
