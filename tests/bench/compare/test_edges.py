"""The table of edge-case inputs in the compression package's README."""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import pytest

from bench.compare.edges import COLUMNS, LENGTH, classify_error
from mpiddl.compression import compressors
from mpiddl.compression.qsgd import QSGD

PAGE = Path(__file__).resolve().parents[3] / "mpiddl/compression/README.md"
ROWS = [line.strip("| ").split(" | ") for line in PAGE.read_text("utf-8").splitlines()]
CELLS = [dict(zip(["name", *COLUMNS], row, strict=False)) for row in ROWS if row[0].startswith("[")]


def test_finite_inputs_stay_finite_and_non_finite_ones_propagate():
    assert len(CELLS) > 30
    for cells in CELLS:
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
