"""Tables with categories, identifiers and missing values; ARFF; the remedy for another label."""

from __future__ import annotations

import numpy as np
import pytest

from bench import cli
from bench.inputs import datasets
from mpiddl.errors import ConfigurationError

TABLE = "x,colour,y\n1,red,a\n2,blue,b\n6,red,b\n"
ARFF = (
    "% a comment\n@RELATION r\n@attribute x real\n@attribute colour {red, blue}\n"
    "@attribute y {a, b}\n@data\n1,red,a\n% another\n2,blue,b\n6,red,b\n"
)
FEATURES = [[1, 0, 1], [2, 1, 0], [6, 0, 1]]


@pytest.fixture
def read(tmp_path):
    def write_and_read(text, **options):
        (tmp_path / "data").write_text(text)
        return datasets.read(tmp_path / "data", **options)

    return write_and_read


@pytest.mark.parametrize("text", [TABLE, ARFF, ARFF.replace("\n", "\r\n")])
def test_categories_and_missing_values(read, text):
    data = read(text)
    assert (data.features.tolist(), data.labels.tolist()) == (FEATURES, [0, 1, 1])
    assert "'colour') has 2 categories ('blue', 'red') and is one-hot" in data.notices[0]
    text += "?,?,a\n5,red,?\n"
    line = len(text.splitlines()) - 1
    with pytest.raises(ConfigurationError, match=f"line {line}: .*--missing drop.*--missing fill"):
        read(text)
    assert read(text, missing="drop").features.tolist() == FEATURES
    filled = read(text, missing="fill")
    assert filled.features.tolist() == [[1, 0, 0, 1], [2, 0, 1, 0], [6, 0, 0, 1], [3, 1, 0, 0]]
    assert "1 of 5 rows miss a value" in filled.notices[0]


def test_the_command_line_takes_missing():
    assert cli.parse(["--problem", "a.csv", "--missing", "drop"]).missing == "drop"


def rows(first):
    return "first,x,y\n" + "".join(f"{first(i)},{i * i},{i % 2}\n" for i in range(30))


def test_identifiers_are_left_out_and_counts_with_words_are_categories(read):
    data = read(rows(lambda i: f"P{i:03}"))
    assert data.features.tolist() == [[i * i] for i in range(30)]
    assert "like an identifier" in data.notices[0]
    for values in (("2", "3", "5more"), ("10-19", "20-29", "30-39")):
        data = read(rows(lambda i, values=values: values[i % 3]))
        np.testing.assert_array_equal(data.features[:3, :3], np.eye(3))


@pytest.mark.parametrize("form", ["{} kg", "{}.5kg", "({})", "${}", "{}%", "2020-01-{:02}", "{}"])
def test_quantities_and_typing_errors_are_not_categories(read, form):
    with pytest.raises(ConfigurationError, match="not a finite number"):
        read(rows(lambda i: "oops" if i == 7 else form.format(i)))


def test_a_refusal_names_the_column_that_looks_like_the_label(read):
    text = "".join(f"{i % 2}\t{i / 7}\t{i / 3}\n" for i in range(30))
    with pytest.raises(ConfigurationError, match="for column 1, pass --label 1"):
        read(text)
    assert read(text, label="1").labels.tolist() == [0, 1] * 15
    with pytest.raises(ConfigurationError, match="Pass --loss softmax"):
        read("".join(f"{i / 7}\t{i / 3}\n" for i in range(30)))


@pytest.mark.parametrize(
    "text",
    [ARFF + "1,green,a", ARFF + "1,red", ARFF + "1,red,a,4", ARFF + "{0 1}", "@relation r\n"],
)
def test_a_broken_arff_file_is_refused(read, text):
    with pytest.raises(ConfigurationError, match="save the data as CSV"):
        read(text)


@pytest.mark.parametrize(
    ("labels", "edges"), [(["Oslo", "Rome", "Rome"], [[0, 1], [1, 2]]), ("201", [[2, 0], [0, 1]])]
)
def test_gml_nodes_are_their_ids_unless_the_labels_are_ranks(tmp_path, labels, edges):
    pytest.importorskip("networkx")
    from mpiddl.inputs.graphs import read_graph

    nodes = "".join(f'node [ id {i} label "{label}" ]\n' for i, label in enumerate(labels))
    text = f"graph [\n{nodes}edge [ source 0 target 1 ]\nedge [ source 1 target 2 ]\n]"
    assert read_graph(tmp_path / "a.gml", text.encode()).values.tolist() == edges
