"""The picture of the loss curves that a run saves beside its report."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
from matplotlib.figure import Figure

from bench.curves import slide
from bench.curves.comparison import mean_curves
from bench.run.report import read
from tests.released.samples import unpack


@pytest.mark.parametrize("losses", [(0.69, 0.66), (0.5, 0.11), (0.9, 0.02), (1.0, 1e-6)])
def test_the_axis_of_the_loss_has_two_numbers_however_little_it_falls(losses, monkeypatch):
    monkeypatch.setattr(slide, "method_and_variant", lambda row: "a method")
    curve = SimpleNamespace(x={"step": [0, 1]}, y=np.array(losses), predicted=None)
    curve.row = SimpleNamespace(name="bsp")
    axes = Figure().subplots()
    slide._draw_panel(axes, [curve])

    low, high = axes.get_ylim()
    assert sum(low <= tick <= high for tick in axes.get_yticks()) >= 2


@pytest.mark.slow
def test_given_variants_share_one_panel_and_keep_their_predictions(tmp_path):
    default = read(unpack("0.18.0/results", tmp_path))
    run = replace(default.machine.run, has_given_variants=True)
    given = replace(default, machine=replace(default.machine, run=run))
    assert len(dict(slide.slides(default))["loss-curves.svg"].axes) > 1

    (axes,) = dict(slide.slides(given))["loss-curves.svg"].axes
    curves = [*mean_curves(given, given.problems[0])]
    predicted = [curve.predicted for curve in curves if curve.predicted is not None]
    assert len(predicted) > 1
    drawn = [[*line.get_ydata()] for line in axes.lines]
    assert sorted(drawn) == sorted([*y] for y in predicted + [curve.y for curve in curves])

    handles, _ = axes.get_legend_handles_labels()
    assert len({(line.get_color(), line.get_linestyle()) for line in handles}) == len(curves)
