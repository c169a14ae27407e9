"""Seed the global random generators that modules, data sets and samplers draw from."""

import random
from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np
import torch

from mpiddl.arrays import Purpose, stream


@contextmanager
def seeded(seed: int, *key: int) -> Iterator[None]:
    """Seed the generators of PyTorch, NumPy and `random`, and restore their states on exit."""
    generator, legacy = torch.default_generator, np.random.mtrand._rand
    of_torch, of_python = generator.get_state(), random.getstate()
    of_numpy = legacy.get_state(False)
    if of_numpy["bit_generator"] == "MT19937":  # set_state reads a list much faster than an array
        of_numpy["state"]["key"] = of_numpy["state"]["key"].tolist()
    value = int(stream(seed, Purpose.NOISE, *key).integers(2**63))
    # torch.manual_seed would also queue a call, with its stack, for every absent device
    generator.manual_seed(value)
    np.random.seed(value >> 31)  # noqa: NPY002 - other bits, since both use the Mersenne Twister
    random.seed(value)
    try:
        yield
    finally:
        generator.set_state(of_torch)
        legacy.set_state(of_numpy)
        random.setstate(of_python)
