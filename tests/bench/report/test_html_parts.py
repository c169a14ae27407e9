import re
import warnings
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from bench.curves.comparison import MeanCurve, overlapping
from bench.output import numbers, schema
from bench.report import costs, evidence, graphs, pictures
from bench.report.markup import Markup, element, join
from bench.report.pictures import MODE_COLOURS
from mpiddl.architecture.topology import contraction, find_topology, matrix_cycle, topologies


def test_text_is_escaped_once_and_markup_never():
    inner = element("b", "a < b")
    assert element("p", inner, "&", None) == "<p><b>a &lt; b</b>&amp;</p>"
    assert join(["<", Markup("<br>")]) == "&lt;<br>"


def test_attributes_are_quoted_and_unset_ones_omitted():
    made = element("td", class_='a"b', aria_label="x", hidden=True, title=None, open=False)
    assert made == '<td class="a&quot;b" aria-label="x" hidden></td>'
    assert element("br") == "<br>"


@pytest.mark.parametrize("value", [1e-12, 3.96e-4, 0.02, 1.0, 17.5, 999.6, 1234.0, 4.2e9, -5e-3])
def test_formatted_numbers_round_trip(value):
    raised = str.maketrans("⁻⁰¹²³⁴⁵⁶⁷⁸⁹", "-0123456789")
    for show in (numbers.format_plain, numbers.scientific):
        text = show(value).replace(",", "").replace("·10", "e").translate(raised)
        assert float(text) == pytest.approx(value, rel=5e-3)


@pytest.mark.parametrize("value", [1e-9, 999e-9, 4.2e-3, 0.9996, 1.0, 75.0, 7200.0])
def test_formatted_units_round_trip(value):
    text, unit = numbers.seconds(value).split()
    assert float(text) * dict(map(reversed, numbers.TIME_UNITS))[unit] == pytest.approx(
        value, rel=5e-3
    )
    text, unit = numbers.size(value * 1e9).split()
    size = dict(map(reversed, numbers.BYTE_UNITS))[unit]
    assert float(text) * size == pytest.approx(value * 1e9, rel=5e-3)


@pytest.mark.parametrize(
    "show", [numbers.format_plain, numbers.scientific, numbers.size, numbers.seconds]
)
def test_a_non_finite_value_is_a_dash(show):
    assert show(None) == show(float("nan")) == show(float("inf")) == numbers.DASH
    assert show(0.0).startswith("0")


def test_every_graph_is_drawn_with_all_its_edges():
    drawn = graphs.graphs(6)
    figures = re.findall(r"<figure>.*?</figure>", drawn)
    assert len(figures) == len(graphs.LAYOUTS)
    assert {text.partition(":")[0] for text in graphs.LAYOUTS} == set(topologies)
    for name, figure in zip(graphs.LAYOUTS, figures, strict=True):
        turn = matrix_cycle(find_topology(name), graphs.RANKS)
        w = sum(turn)
        linked = np.triu((w + w.T) != 0, 1)
        assert name in figure
        assert figure.count("<circle") == graphs.RANKS
        assert figure.count("M") == linked.sum()
        if len(turn) == 1 and "directed" not in name:
            assert numbers.format_plain(1 - contraction(w), 3) in figure
    assert "1 - λ = 1 in 4 rounds" in drawn
    assert "on 6 ranks: none" in drawn  # a hypercube


def test_graph_nodes_do_not_overlap_or_leave_the_figure():
    for name, layout in graphs.LAYOUTS.items():
        points = np.array(layout(graphs.RANKS))
        apart = np.linalg.norm(points[:, None] - points, axis=2) + 100 * np.eye(len(points))
        assert apart.min() > 2 * graphs.DOT_RADIUS, name
        assert np.abs(points).max() < 54 - graphs.DOT_RADIUS


def stroke(label: str, y: list[float], **more: object) -> pictures.PlotLine:
    return pictures.PlotLine(label, np.arange(1.0, len(y) + 1), np.array(y), "blue", **more)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("least", "most"), [(1.0, 5.0), (1.0, 1.9), (0.3, 0.9), (1e-9, 1.0), (3e4, 4e7)]
)
def test_a_logarithmic_axis_has_ticks_however_much_it_spans(least, most):
    axes = pictures.Axes("x", "y", log_y=True)
    texts = re.findall(r">([^<>]+)</text>", pictures.panel([stroke("a", [most, least])], axes, ""))
    raised = str.maketrans("⁻⁰¹²³⁴⁵⁶⁷⁸⁹", "-0123456789")
    values = [text.replace("·10", "e") for text in texts if text not in "xy"]
    heights = [float(re.sub("^10(?=[⁻⁰¹²³⁴⁵⁶⁷⁸⁹])", "1e", v).translate(raised)) for v in values]
    assert sum(least / 2 <= height <= most * 2 for height in heights) >= 2


def test_line_labels_are_at_the_line_ends_and_do_not_overlap():
    strokes = [stroke(str(k), [9.0, height], number=k) for k, height in enumerate((1, 1, 1, 7))]
    drawn = pictures.panel(strokes, pictures.Axes("x", "y"), "")
    spots = re.findall(r'x="([\d.]+)" y="([\d.]+)"[^>]*>([0-3])</text>', drawn)
    found = {name: (float(x), float(y)) for x, y, name in spots}
    heights = sorted(y for _, y in found.values())
    assert len(heights) == 4
    assert min(np.diff(heights)) >= 9
    assert heights[0] == found["3"][1] < found["0"][1] - 60


def test_labels_of_many_lines_stay_inside_the_plot():
    strokes = [stroke(str(k), [1.0, 9.0], number=k) for k in range(10, 25)]
    drawn = pictures.panel(strokes, pictures.Axes("x", "y"), "")
    spots = re.findall(r'y="([\d.]+)"[^>]*>(?:1\d|2[0-4])</text>', drawn)
    heights = sorted(float(y) for y in spots if y)
    box = re.search(r'viewBox="0 0 [\d.]+ ([\d.]+)"', drawn)
    assert len(heights) == len(strokes)
    assert heights[0] > 9
    assert heights[-1] < float(box[1]) - 9
    assert min(np.diff(heights)) > 8.5


@pytest.mark.parametrize(
    ("wanted", "found"),
    [
        ([1.0, 5.0], [1.0, 5.0]),
        ([5.0, 5.0], [4.0, 6.0]),
        ([0.0, 0.0, 9.0], [0.0, 2.0, 9.0]),
        ([10.0, 10.0, 10.0], [6.0, 8.0, 10.0]),
        ([3.0] * 11, list(range(11))),  # more than there is room for
    ],
)
def test_labels_are_separated_with_minimal_displacement(wanted, found):
    assert pictures.spread_out(np.array(wanted), 2.0, 0.0, 10.0) == pytest.approx(np.array(found))


def test_long_tick_labels_widen_the_margin():
    def end(*heights: float) -> float:
        drawn = pictures.panel([stroke("a", [*heights])], pictures.Axes("x", "y"), "")
        return min(float(x) for x in re.findall(r'text-anchor: end[^>]* x="([\d.]+)"', drawn))

    assert end(1.2e-3, 3.1e-3) > end(1.0, 3.0)  # 2.5·10⁻³ is longer than 2.5


@pytest.mark.parametrize(
    ("x", "ticks"), [((2, 8, 32), ["2", "8", "32"]), ((2, 2.5, 32), ["2", "5", "10", "20"])]
)
def test_a_few_integer_values_become_ticks(x, ticks):
    line = pictures.PlotLine("a", np.array(x), np.array([0.1, 0.2, 0.3]), "blue")
    drawn = pictures.panel([line], pictures.Axes("x", "y", log_x=True), "")
    assert re.findall(r">(\d+)</text>", drawn) == ticks


def test_zeros_are_left_out_of_a_logarithmic_axis():
    """A run that sends no bytes is omitted; other runs are still drawn."""
    axes = pictures.Axes("x", "y", log_x=True, x_range=(1.0, 100.0), y_range=(0.5, 4.0))
    band = {"low": np.array([0.9, 0.9]), "high": np.array([2.1, 2.1]), "number": 1}
    silent, other = stroke("a", [1.0, 2.0], **band), stroke("b", [1.0, 2.0], **band)
    silent = replace(silent, x=np.zeros(2))
    other = replace(other, x=np.array([0.0, 50.0]))
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert pictures.panel([silent], axes, "")
        assert pictures.panel([silent, other], axes, "") != pictures.panel([silent], axes, "")


def test_formulas_get_symbols_and_other_text_is_unchanged():
    assert numbers.typeset("|grad f(xbar)|^2, sigma2 = 5") == "|∇f(x̄)|², σ² = 5"
    for text in ("ring,delta=0.3", "a gradient", "lambda", "gossip:ring"):
        assert numbers.typeset(text) == text


def test_an_interval_below_zero_reaches_the_bottom_of_a_logarithmic_axis():
    axes = pictures.Axes("x", "y", log_y=True)
    band = {"low": np.array([-1.0, -1.0]), "high": np.array([2.0, 2.0])}
    drawn = pictures.panel([stroke("a", [1.0, 1.0], **band)], axes, "")
    assert "nan" not in drawn.lower()


@pytest.mark.parametrize(("many", "numbered"), [(3, 6), (6, 6)])
def test_every_line_of_a_claim_is_named_however_many_there_are(many, numbered):
    kinds = [(f"{kind}-{k}", kind) for k in range(many) for kind in ("measured", "theory")]
    lines = [schema.LineData(name, [1.0, 2.0], [1.0, 3.0], kind=kind) for name, kind in kinds]
    series = schema.Plot("t", "x", "y", lines)
    page = evidence.claims([schema.VerdictRecord("c", "t", "HOLDS", "r", series=[series])])
    assert all(f">{name}" in page or f", {name}" in page for name, _ in kinds)
    assert page.count("<b ") == numbered


def test_curve_colours_are_distinct():
    assert len(set(MODE_COLOURS.values())) == len(MODE_COLOURS)
    assert set(MODE_COLOURS.values()) <= set(pictures.COLOURS)


def test_every_colour_is_defined_for_a_light_and_a_dark_page():
    style = (Path(pictures.__file__).parent / "style.css").read_text("utf-8")
    for colour in pictures.COLOURS:
        assert style.count(f"--{colour}: ") == 2


@pytest.mark.parametrize("ranks", [2, 6, 32])
def test_collectives_share_a_colour_only_if_their_times_are_equal(monkeypatch, ranks):
    drawn = []
    monkeypatch.setattr(costs, "panel", lambda lines, *_: drawn.extend(lines))
    figure = costs.costs(ranks, schema.NetworkRecord("", alpha=2e-5, beta=8e-10, gamma=1e-10))
    assert all(name in figure for name in costs.ALLREDUCE)
    for line in drawn:
        for other in drawn:
            assert (line.colour == other.colour) == np.allclose(line.y, other.y)


@pytest.mark.slow
def test_a_number_that_is_moved_aside_stays_joined_to_its_line():
    axes = pytest.importorskip("matplotlib.figure").Figure().add_subplot()
    lines = [pictures.PlotLine("", [0, 1], [0, 0.5], "blue", number=number) for number in (1, 2)]
    pictures.number_lines(axes, lines)

    leaders = [line.get_xydata() for line in axes.lines if len(line.get_xdata()) > 1]
    for leader, label in zip(leaders, axes.texts, strict=True):
        assert leader[0] == pytest.approx([1, 0.5])
        assert leader[-1] == pytest.approx(label.get_position())


def test_curves_that_hide_each_other_are_named():
    def curve(name, period, factor):
        steps = np.arange(0, 65, period)
        return MeanCurve(
            SimpleNamespace(name=name, method=None), {"step": steps}, factor / (1 + steps)
        )

    curves = [curve("bsp", 1, 1), curve("far", 1, 1.5), curve("near", 16, 1.02)]
    assert overlapping(curves) == [["bsp", "near"]]
