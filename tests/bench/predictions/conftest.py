"""Share among tests what the bench computes once for all rows of a table."""

import pytest

from bench.predictions import planning

MISPREDICTED = {}  # by table and step size


@pytest.fixture(autouse=True)
def one_trial_of_each_step_size(monkeypatch):
    """Try BSP's prediction once for a table. A test that alters it needs a table of its own."""
    mispredicted = planning._mispredicted

    def cached(sampler, step_size):
        key = sampler.table, step_size
        if key not in MISPREDICTED:
            MISPREDICTED[key] = mispredicted(sampler, step_size)
        return MISPREDICTED[key]

    monkeypatch.setattr(planning, "_mispredicted", cached)
