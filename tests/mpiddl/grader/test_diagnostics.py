"""What the grader says about models that differ."""

import numpy as np

from mpiddl.grader.diagnostics import describe_difference


def test_ranks_that_stay_at_zero_are_said_to_agree():
    lines = describe_difference(np.zeros((2, 3)), expected=np.ones((2, 3)), rounds=1)
    assert any("agree" in line for line in lines)
