"""Every axiom's sampler gives its terms as numbers."""

import numpy as np
import pytest

from theory.verify.samplers import SAMPLERS, sample


@pytest.mark.slow
@pytest.mark.parametrize("name", SAMPLERS)
def test_a_random_instance_with_rounded_coefficients_can_be_evaluated(name):
    assert sum(sample(name, np.random.default_rng(0)).values()) >= -1e-9
