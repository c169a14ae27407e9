"""Plot data, subsampled so that it can be stored with a verdict or a row."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np

from bench.output.schema import Line, Series

__all__ = ["MOST", "Line", "Series", "line", "measured", "met"]

MOST = 60  # maximum points per line


def line(label: str, x: Any, y: Any, kind: str = "measured") -> Line:
    """Return a line through x, y (m,), subsampled to `MOST` points; a scalar y is broadcast."""
    positions = np.asarray(x, dtype=np.float64)
    keep = _subsample(len(positions))
    values = np.broadcast_to(np.asarray(y, dtype=np.float64), positions.shape)
    return Line(label, _floats(positions[keep]), _floats(values[keep]), kind)


def met(title: str, told: str, label: str, points: Iterable[tuple[float, float]]) -> Series:
    """Plot (predicted, simulated) times with the diagonal; `told` names the prediction."""
    x, y = zip(*sorted(points), strict=True)
    lines = line(label, x, y), line("equal", x, x, "theory")
    return Series(title, f"{told}, seconds", "simulated, seconds", lines, log_x=True, log_y=True)


def measured(label: str, x: Any, samples: Sequence[Any]) -> Line:
    """Return the mean and interval of samples (S, m) over x (m,), subsampled to `MOST` points."""
    from theory.empirical.statistics import mean

    positions, rows = np.asarray(x, dtype=np.float64), np.asarray(samples, dtype=np.float64)
    keep = _subsample(len(positions))
    estimates = [mean(column) for column in rows[:, keep].T]
    values, lows, highs = (
        tuple(getattr(one, part) for one in estimates) for part in ("value", "low", "high")
    )
    return Line(label, _floats(positions[keep]), values, "measured", lows, highs)


def _subsample(count: int) -> Any:
    """Return at most `MOST` evenly spaced indices below `count`, including the first and last."""
    return np.unique(np.linspace(0, count - 1, min(count, MOST)).round().astype(np.intp))


def _floats(values: Any) -> tuple[float, ...]:
    return tuple(float(value) for value in values)
