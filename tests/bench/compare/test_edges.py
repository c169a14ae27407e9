"""The table of edge-case inputs that `bench edges` prints."""

import re

import numpy as np
import pytest

from bench.compare.compressors.builtin import builtin_names
from bench.compare.edges import COLUMNS, LENGTH, classify_error, page
from mpiddl.compression import compressors
from mpiddl.compression.qsgd import QSGD


@pytest.mark.slow
def test_finite_inputs_stay_finite_and_non_finite_ones_propagate():
    lines = page(builtin_names()).splitlines()
    rows = [line.strip("| ").split(" | ") for line in lines if line.startswith("| `")]
    assert [row[0].strip("`") for row in rows] == list(builtin_names())
    assert len(rows) > 30

    for row in rows:
        cells = dict(zip(["name", *COLUMNS], row, strict=False))
        for name in ("one entry", "constant", "ties", "outlier", "tiny"):
            assert cells[name] != "not finite", cells
        for name in ("NaN", "infinity"):
            assert re.fullmatch(rf"[1-{LENGTH}] of {LENGTH}", cells[name]), cells


@pytest.mark.parametrize(
    ("text", "x", "outcome"),
    [
        ("identity", [1.0, -2.0], "itself"),
        ("topk:0.5", [1.0, -2.0], "1 of 2"),
        ("topk:0.5", [0.0, 0.0], "itself"),
        ("sign", [1.0, -3.0], "partly"),
        ("randk:0.5", [1.0, -2.0], "noise"),
        ("bf16", [1.001, 0.999], "nearly"),
        ("sign", [1.0, np.nan], "not finite"),
    ],
)
def test_round_trip_outcomes_are_classified(text, x, outcome):
    assert classify_error(compressors.parse(text), np.array(x)) == outcome


def test_division_by_a_zero_scale_is_detected(monkeypatch):
    """Negative control."""
    monkeypatch.setattr(QSGD, "decode", lambda self, payload, out, key: out.fill(np.nan))
    assert classify_error(compressors.parse("qsgd"), np.zeros(3)) == "not finite"
