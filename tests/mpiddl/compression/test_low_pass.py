"""Low-pass filtered error feedback: its recursion, and plain error feedback at beta = 1."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError

KEY = MessageKey(seed=3, sender=0, bucket=0)


@pytest.mark.parametrize("beta", [1, 0.5, 0.1])
def test_residual_is_a_moving_average_of_compression_errors(beta):
    rng, e = np.random.default_rng(5), np.zeros(8)
    state, usual = (
        parse_channel(f"{memory}+topk:0.25").open(np.zeros(8), KEY)
        for memory in (f"lp:{beta}", "ef")
    )
    for v in rng.standard_normal((20, 8)):
        state.encode_message(v)
        usual.encode_message(v)
        p = e + v
        lost = np.where(np.abs(p) >= np.sort(np.abs(p))[-2], 0, p)
        e = (1 - beta) * e + beta * lost
        assert np.allclose(state.residual, e, rtol=0, atol=1e-14)
    assert np.allclose(state.residual, usual.residual, rtol=0, atol=1e-14) == (beta == 1)


@pytest.mark.parametrize("beta", ["0", "1.5", "much"])
def test_invalid_beta_is_rejected(beta):
    with pytest.raises(ConfigurationError, match=r"use lp:0.1\+topk"):
        parse_channel(f"lp:{beta}+topk")
