"""The picture of the loss curves that a run saves beside its report."""

from types import SimpleNamespace

import numpy as np
import pytest
from matplotlib.figure import Figure

from bench.html import slides


@pytest.mark.parametrize("losses", [(0.69, 0.66), (0.5, 0.11), (0.9, 0.02), (1.0, 1e-6)])
def test_the_axis_of_the_loss_has_two_numbers_however_little_it_falls(losses, monkeypatch):
    monkeypatch.setattr(slides, "method_and_variant", lambda row: "a method")
    curve = SimpleNamespace(x={"step": [0, 1]}, y=np.array(losses), predicted=None, row=None)
    axes = Figure().subplots()
    slides._draw_panel(axes, [(curve, "ink")])

    low, high = axes.get_ylim()
    assert sum(low <= tick <= high for tick in axes.get_yticks()) >= 2
