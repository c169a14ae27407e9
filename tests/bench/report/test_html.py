import json
import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from html import escape
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest

from bench.curves.details import _details
from bench.curves.variants_table import all_figures, variants
from bench.output.schema import RowRecord
from bench.run.report import write_report
from mpiddl.errors import ConfigurationError
from tests.bench.report import html_sample
from tests.launcher import HANG, ROOT

pytestmark = pytest.mark.slow

pytest.importorskip("matplotlib")
VOID = {"br", "link", "meta"}
ODD = "<script>alert('x')</script> & \"co\""


class Checker(HTMLParser):
    """Collects a page's unmatched tags, duplicate ids and dangling references."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.wrong: list[str] = []
        self.ids: Counter[str] = Counter()
        self.tags: Counter[str] = Counter()
        self.references: set[str] = set()
        self.text = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.handle_startendtag(tag, attrs)
        if tag not in VOID:
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags[tag] += 1
        for name, value in attrs:
            if name == "id":
                self.ids[value or ""] += 1
            if name in ("href", "src", "xlink:href"):
                self.references.add(value or "")
            self.references.update(re.findall(r"url\(([^)]*)\)", value or ""))

    def handle_endtag(self, tag: str) -> None:
        if not self.open or self.open.pop() != tag:
            self.wrong.append(f"</{tag}> at {self.getpos()}")

    def handle_data(self, data: str) -> None:
        self.text += data

    def faults(self) -> list[str]:
        lost = [ref for ref in self.references if ref.removeprefix("#") not in self.ids]
        twice = [name for name, many in self.ids.items() if many > 1]
        return [*self.wrong, *self.open, *lost, *twice]


def check(page: str) -> Checker:
    checker = Checker()
    checker.feed(page)
    checker.close()
    return checker


def change(folder: Path, name: str, edit: Callable[[Any], Any]) -> None:
    content = json.loads((folder / name).read_text("utf-8"))
    edited = edit(content)
    (folder / name).write_text(json.dumps(content if edited is None else edited), "utf-8")


@pytest.fixture(scope="module")
def original(tmp_path_factory) -> Path:
    folder = tmp_path_factory.mktemp("bench")
    html_sample.make(folder)
    return folder


@pytest.fixture
def folder(original, tmp_path) -> Path:
    shutil.copytree(original, tmp_path / "out")
    return tmp_path / "out"


def written(folder: Path) -> str:
    return write_report(folder).read_text("utf-8")


@pytest.fixture(scope="module")
def unchanged(original, tmp_path_factory) -> str:
    """The page of the unmodified sample."""
    return written(shutil.copytree(original, tmp_path_factory.mktemp("page") / "out"))


@pytest.mark.parametrize(
    "page",
    [
        "<p><b></p></b>",
        "<p>",
        '<a href="#there">x</a>',
        '<img src="https://example.org/x.png">',
        '<p id="a"></p><p id="a"></p>',
        '<path style="clip-path: url(#there)"/>',
    ],
)
def test_a_broken_page_is_detected(page: str):
    assert check(page).faults()


def test_the_page_is_well_formed_and_self_contained(unchanged):
    page = unchanged
    assert not check(page).faults()
    assert "@import" not in page
    assert "<script" not in page
    assert 'lang="en"' in page
    assert 'name="viewport"' in page
    assert len(page) < 3e6


def test_a_rough_error_is_shown_with_its_interval_and_its_ties():
    def row(name, gap, half_width):
        values = {"gap": gap, "gap_low": gap - half_width, "gap_high": gap + half_width}
        values |= {"gap_over_bsp": gap / 2, "seconds_to_target": 3.0}
        return RowRecord("p", name, "bsp", "bsp", "allreduce", "identity", 4, 8, **values)

    precise = [row("near", 2.1, 0.1), row("close", 2.0, 0.1), row("far", 4, 0.1)]
    assert "~" not in variants(precise, "p", "f")

    page = variants([row("mine", 1.74, 0.4), *precise], "p", "f")
    assert "~0.87<small>[0.67, 1.1]" in page
    assert "~3" in page
    (note,) = re.findall('class="note">([^<]*)', page)
    assert re.findall("mine|near|close|far", note) == ["mine", "near", "close"]


def test_every_variant_verdict_and_plot_is_shown(folder, unchanged):
    page = check(unchanged)
    for row in json.loads((folder / "table.json").read_text("utf-8")):
        assert row["name"] in page.text
    verdicts = json.loads((folder / "verdicts.json").read_text("utf-8"))
    for verdict in verdicts:
        assert verdict["claim"] in page.text
        assert verdict["outcome"] in page.text
        for series in verdict["series"]:
            assert series["title"] in page.text
            assert all(line["label"] in page.text for line in series["lines"])
    for graph in ("ring", "path", "torus", "hypercube", "complete", "star", "exponential"):
        assert graph in page.text
    assert page.tags["figure"] >= 3 + 2 + 7 + 2  # architectures, claims, graphs, replays
    assert page.text.count("marks a tie for the lowest") == 1


def test_every_plot_has_alternative_text(unchanged):
    pictures = re.findall(r"<svg\b[^>]*>(?:\s*<title>)?", unchanged)
    assert pictures
    for start in pictures:
        assert ('aria-label="' in start and "<title>" in start) or 'aria-hidden="true"' in start


def test_markup_in_names_is_escaped(folder):
    def odd(rows: list[dict[str, Any]]) -> None:
        rows[0] |= {
            "name": ODD,
            "problem": ODD,
            "variant": ODD,
            "synchronization": ODD,
            "architecture": ODD,
        }

    def odd_claims(verdicts: list[dict[str, Any]]) -> None:
        verdicts[0] |= {"claim": ODD, "theorem": ODD, "reason": ODD, "outcome": ODD}
        verdicts[0]["series"][0] |= {"title": ODD, "x_label": ODD, "y_label": ODD}
        verdicts[0]["series"][0]["lines"][0]["label"] = ODD

    change(folder, "table.json", odd)
    change(folder, "curves.json", odd)
    change(folder, "verdicts.json", odd_claims)
    change(folder, "machine.json", lambda machine: machine.update(processor=ODD, mpi=ODD))
    page = written(folder)
    assert not check(page).faults()
    assert "<script" not in page
    assert ODD in check(page).text
    assert escape(ODD) in page


def test_without_matplotlib_there_are_tables_and_a_remedy(folder, monkeypatch):
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    monkeypatch.setitem(sys.modules, "matplotlib.figure", None)
    page = check(written(folder))
    assert not page.faults()
    assert "matplotlib is not installed" in page.text
    assert 'pip install "mpiddl[report]"' in page.text
    assert page.tags["table"] == 2
    assert "HOLDS" in page.text


def test_with_matplotlib_there_is_no_notice(unchanged):
    assert "matplotlib is not installed" not in unchanged


def test_empty_results_give_a_valid_page(folder):
    for name in ("table.json", "curves.json", "verdicts.json"):
        change(folder, name, lambda _: [])
    change(folder, "machine.json", lambda _: {})
    shutil.rmtree(folder / "replays")
    page = check(written(folder))
    assert not page.faults()
    assert "0 variants on 0 problems, 0 claims" in page.text


def test_missing_values_get_placeholders(folder):
    optional = ("gap", "gap_low", "gap_high", "accuracy", "bytes_formula", "staleness", "identical")
    optional += ("seconds_to_target", "bytes_to_target", "step_size", "simulated_seconds")

    def forget(rows: list[dict[str, Any]]) -> None:
        rows[0] |= dict.fromkeys(optional)
        for name in optional:
            del rows[1][name]

    def diverge(curves: list[dict[str, Any]]) -> None:
        for curve in curves:
            if curve["name"] == curves[0]["name"]:
                curve["diverged"] = True
                curve["loss"][2:] = [None] * len(curve["loss"][2:])

    change(folder, "table.json", forget)
    change(folder, "curves.json", diverge)
    page = check(written(folder))
    assert not page.faults()
    assert page.text.count("diverged") == 4  # two rows, in the table and in their details
    assert page.text.count("never") >= 4
    assert not re.search(r"\bnan\b", page.text.lower())
    assert "None" not in page.text


def test_an_empty_column_is_left_out(folder, monkeypatch):
    for name in ("matplotlib", "matplotlib.figure"):  # tables need no plots
        monkeypatch.setitem(sys.modules, name, None)

    def heads() -> list[str]:
        return re.findall(r'<th scope="col" title="[^"]*">([^<]*)<', written(folder))

    before = heads()
    assert ">lead over slowest</dt>" in written(folder)
    empty = {"step_size": None, "at_grid_edge": False, "staleness": None}
    change(folder, "table.json", lambda rows: [row | empty for row in rows])
    assert [name for name in before if name != "step"] == heads() != before
    assert ">lead over slowest</dt>" not in written(folder)


def test_runs_without_snapshots_or_events_are_left_out(folder):
    def shorten(curves: list[dict[str, Any]]) -> None:
        for curve in curves:
            for name, column in curve.items():
                if isinstance(column, list):
                    curve[name] = []

    change(folder, "curves.json", shorten)
    for path in (folder / "replays").glob("*.json"):
        change(path.parent, path.name, lambda replay: replay.update(event_log={}))
    page = check(written(folder))
    assert not page.faults()
    assert "No curves were written" in page.text


def test_the_loss_is_shown_if_the_minimum_is_unknown(folder):
    def forget(machine: dict[str, Any]) -> None:
        for facts in machine["run"]["problems"].values():
            facts["f_star"] = None

    change(folder, "machine.json", forget)
    assert "f* unknown" in check(written(folder)).text


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["machine.json", "table.json", "curves.json"])
@pytest.mark.parametrize("content", [None, "{", '"text"', "[3]", '[{"problem": 3}]'])
def test_a_missing_or_broken_file_is_named(folder, name, content):
    (folder / name).unlink()
    if content is not None:
        (folder / name).write_text(content)
    with pytest.raises(ConfigurationError, match=name):
        write_report(folder)
    assert not (folder / "report.html").exists()


@pytest.mark.parametrize(
    ("name", "field", "value"),
    [
        ("table.json", "gap", "0.1"),
        ("table.json", "is_best", 1),
        ("table.json", "n", None),
        ("curves.json", "loss", ["0.1"]),
        ("curves.json", "loss", [0.1]),
        ("verdicts.json", "series", [{"title": "x"}]),
        ("verdicts.json", "low", True),
    ],
)
def test_a_field_of_the_wrong_type_is_named(folder, name, field, value):
    change(folder, name, lambda entries: entries[0].update({field: value}))
    with pytest.raises(ConfigurationError, match="run bench again") as caught:
        write_report(folder)
    assert field in str(caught.value)


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("ranks", "four"),
        ("hosts", {"host": {"ranks": 4}}),
        ("run", 3),
        ("run", {"problems": {"x": {"f_star": "0"}}}),
        ("run", {"network": {"alpha": []}}),
        ("run", {"gradient_seconds": 3e-5}),
    ],
)
def test_a_machine_field_of_the_wrong_type_is_named(folder, field, value):
    change(folder, "machine.json", lambda machine: machine.update({field: value}))
    with pytest.raises(ConfigurationError, match="run bench again") as caught:
        write_report(folder)
    assert field in str(caught.value)


@pytest.mark.parametrize("content", ["{", "[]", '{"variant": "x", "problem": "y"}'])
def test_a_broken_replay_is_named(folder, content):
    path = next((folder / "replays").glob("*.json"))
    path.write_text(content)
    with pytest.raises(ConfigurationError, match=re.escape(path.name)):
        write_report(folder)


@pytest.mark.parametrize("content", [None, "[{]"])
def test_the_command_prints_one_error_line_and_exits_with_2(folder, content):
    (folder / "table.json").unlink()
    if content is not None:
        (folder / "table.json").write_text(content)
    run = subprocess.run(
        [sys.executable, "-m", "mpiddl.bench", "report", str(folder)],
        capture_output=True, text=True, timeout=HANG,
    )  # fmt: skip
    assert run.returncode == 2
    assert str(folder / "table.json") in run.stderr
    assert len(run.stderr.strip().splitlines()) == 1


def test_the_command_prints_the_path_of_the_page(folder):
    run = subprocess.run(
        [sys.executable, "-m", "mpiddl.bench", "report", str(folder)],
        capture_output=True, text=True, timeout=HANG,
    )  # fmt: skip
    assert run.returncode == 0, run.stderr
    assert "report.html" in run.stdout
    assert not check((folder / "report.html").read_text("utf-8")).faults()


@pytest.mark.parametrize(("gap", "marks"), [(1.03, ["=", "="]), (1.05, ["★"])])
def test_only_a_clear_lead_gets_the_star_and_every_mark_has_a_legend(gap, marks):
    def row(name, gap):
        values = {"gap": gap, "gap_low": gap - 0.02, "gap_high": gap + 0.02, "is_best": gap == 1}
        return RowRecord("p", name, "bsp", "bsp", "allreduce", "identity", 4, 8, **values)

    page = variants([row("a", 1), row("b", gap), row("c", 2)], "p", "f")
    assert re.findall('class="star">(.)', page) == marks
    assert f'class="note">{marks[0]} ' in page


def test_every_cell_of_the_table_stands_under_its_heading():
    values = {"gap_over_bsp": 1.5, "accuracy": 0.25, "total_bytes": 7e6, "simulated_seconds": 9.0}
    values |= {
        "seconds_to_target": 0.002,
        "bytes_to_target": 3e3,
        "wait_fractions": {"simulator": 0.5},
    }
    row = RowRecord("p", "bsp", "bsp", "bsp", "allreduce", "identity", 4, 8, 0.5, **values)
    page = variants([row], "p", "f - f*")
    titles, cells = re.findall(r'scope="col"[^>]*>([^<]*)', page), re.findall("<td>([^<]*)", page)
    shown = dict(zip(titles[1:], (cell.split()[0] for cell in cells), strict=True))
    expected = {"workers": "4", "relative to bsp": "1.5", "time to target": "2"}
    expected |= {"MPI bytes": "7", "bytes to target": "3", "accuracy": "25.0"}
    assert expected.items() <= shown.items()
    assert re.findall("<small>(.*?)</small>", page) == ["bsp / allreduce"]  # no figure has a note

    details = all_figures(row, "f - f*")
    shown = dict(re.findall(r">([^<]*)</dt><dd>([^<\s]*)", details))
    assert (expected | {"simulated time": "9", "time waiting": "50"}).items() <= shown.items()
    assert re.findall('href="#(.*?)"', page) == re.findall(' id="(.*?)"', details)


@pytest.mark.parametrize(
    ("values", "is_open"),
    [
        ({"identical": True, "bytes_per_round": 8, "bytes_formula": 8}, False),
        ({"bytes_per_round": 8}, False),
        ({"identical": False}, True),
        ({"bytes_per_round": 8, "bytes_formula": 9}, True),
    ],
)
def test_a_mismatch_opens_the_details_of_a_row_without_a_verdict(values, is_open):
    row = RowRecord("p", "bsp", "bsp", "bsp", "allreduce", "identity", 4, 8, 0.5, **values)
    assert (" open>" in _details(row, (), "loss", ())) == is_open


@pytest.mark.parametrize("evidence", ["theory", "reference"])
def test_the_method_of_prediction_follows_the_results_if_it_was_used(folder, monkeypatch, evidence):
    monkeypatch.setattr("bench.run.page.can_draw", lambda: False)
    change(folder, "table.json", lambda rows: [row | {"evidence": evidence} for row in rows])
    opening, _, rest = written(folder).partition('class="summary"')
    assert "docs/" not in opening
    pages = re.findall(r"docs/\S+\.md", rest.partition("<nav")[0])
    assert [(ROOT / page).exists() for page in pages] == [True] * (evidence == "theory")
