"""The limits of `peers --only groups`, with given results."""

import pytest

pytest.importorskip("torch")

from mpiddl_extras.measuring.peers.groups import LOSS_PART, TIME_PART, Result, rows


@pytest.mark.parametrize(
    ("part", "seconds", "loss", "failed"),
    [
        (TIME_PART, 1.18, 2.0, []),
        (TIME_PART, 1.22, 2.0, ["int8 vs DDP's fp16 hook"]),
        (TIME_PART, 0.1, 2.1, ["loss difference after 5 steps"]),
        (LOSS_PART, 9.0, 2.019, []),
        (LOSS_PART, 1.0, 2.021, ["loss difference after 5 steps"]),
        ("fp16", 2.18, 2.009, []),
        ("fp16", 2.22, 2.0, ["fp16 vs DDP's fp16 hook"]),
        ("fp16-loss", 9.0, 2.011, ["loss difference after 5 steps"]),
    ],
)
def test_limits(part, seconds, loss, failed):
    warm_up = [10.0] * 3
    baseline = Result([*warm_up, 2.0, 2.0], loss=2.0)
    grouped = Result([*warm_up, seconds, seconds], loss)
    assert [row.label for row in rows(part, baseline, grouped) if not row.holds] == failed
