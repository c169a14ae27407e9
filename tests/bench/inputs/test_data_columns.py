"""Tables with categories, identifiers and missing values; ARFF; the remedy for another label."""

import numpy as np
import pytest

from bench import cli
from bench.inputs import datasets
from bench.predictions.selection import read_sources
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
        (tmp_path / "data").write_text(text, "utf-8")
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


def test_a_refusal_names_the_column_that_was_taken_as_the_label(read):
    text = "".join(f"{i % 2}\t{i / 7}\t{i / 3}\n" for i in range(30))
    with pytest.raises(ConfigurationError, match="column 3 has 30 .* Check --label.* softmax"):
        read(text)
    assert read(text, label="1").labels.tolist() == [0, 1] * 15


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (ARFF + "1,green,a", "line 11: 'colour' does not declare 'green'"),
        (ARFF + "1,red", "line 11: expected 3 cells, found 2"),
        (ARFF + "1,red,a,4", "line 11: expected 3 cells, found 4"),
        (ARFF + "{0 1}", "line 11: sparse and weighted rows"),
        (ARFF + "1,red,a,{5}", "line 11: sparse and weighted rows"),
        (ARFF.replace("real", "relational"), "line 3: expected a numeric, nominal"),
        (ARFF.replace("blue}", "blue"), "line 4: expected a numeric, nominal"),
        ("@relation r\n", "no rows"),
    ],
)
def test_a_broken_arff_file_is_refused(read, text, cause):
    with pytest.raises(ConfigurationError, match=f"{cause}.*save the data as CSV"):
        read(text)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("{red, blue}", "{ red ,green,  blue\t} % a comment"),
        ("colour {", "colour{"),
        ("x real", "\t'x, in m'\tINTEGER [1, 6]"),
        ("{red, blue}", "string"),
        ("red", "r\u00f6d"),
        ("red", "'red, {50%}'"),
        ("red", '"red \\" \'s"'),
        ("red", "red's"),
        ("blue", "NA"),
        ("blue", "'?'"),
        ("blue", "1.5kg"),
        ("2,blue,b", " 2\t'blue' , b, % a comment"),
    ],
)
def test_arff_as_weka_reads_it(read, old, new):
    data = read(ARFF.replace(old, new))
    assert (data.features.tolist(), data.labels.tolist()) == (FEATURES, [0, 1, 1])


def test_an_arff_row_may_start_like_a_comment_of_other_formats(read):
    text = "@relation r\n@attribute y {#1,//2}\n@attribute x real\n@data\n#1,5\n,\n//2,7\n"
    assert read(text, label="y").features.tolist() == [[5], [7]]


def test_text_in_a_numeric_attribute_is_not_a_category(read):
    with pytest.raises(ConfigurationError, match="line 11: column 1 .* holds 'one'"):
        read(ARFF + "one,red,a\n" * 9)


DATED = "day,x,colour,y,note\n2020-01-01,1,red,a,\n2020-01-02,2,blue,b,?\n2020-01-03,6,red,b,ok\n"


@pytest.mark.parametrize("ignore", [["day", "note"], ["-1", "1"], ["DAY", "5", "note"]])
def test_columns_can_be_left_out(read, ignore):
    data = read(DATED, ignore=ignore, missing="drop")
    assert (data.features.tolist(), data.labels.tolist()) == (FEATURES, [0, 1, 1])
    assert data.notices[:2] == ("column 1 ('day') is left out", "column 5 ('note') is left out")
    assert read(ARFF, ignore=["colour"]).features.tolist() == [[1], [2], [6]]


@pytest.mark.parametrize(
    ("text", "options", "message"),
    [
        (DATED, {"ignore": ["note"]}, "not a finite number.* --ignore-column 1 leaves it out"),
        (DATED, {"ignore": ["night"]}, "there is no column 'night'"),
        (TABLE, {"ignore": ["3"], "label": "y"}, r"the label, column 3 \('y'\), is left out"),
        (TABLE, {"ignore": ["1", "2"]}, "there is no feature column"),
        ("1 1:2 2:1\n0 1:3 2:2\n", {"ignore": ["1"]}, "Remove --ignore-column"),
    ],
)
def test_leaving_out_a_column_is_suggested_and_checked(read, text, options, message):
    with pytest.raises(ConfigurationError, match=message):
        read(text, **options)


def test_the_command_line_leaves_out_columns(tmp_path):
    (tmp_path / "a.csv").write_text(DATED)
    ignore = "--ignore-column day --ignore-column -1".split()
    (data,) = read_sources(cli.parse(["--problem", str(tmp_path / "a.csv"), *ignore]))
    assert data.features.tolist() == FEATURES
    with pytest.raises(SystemExit):
        cli.parse(ignore)


@pytest.mark.parametrize(
    ("labels", "edges"), [(["Oslo", "Rome", "Rome"], [[0, 1], [1, 2]]), ("201", [[2, 0], [0, 1]])]
)
def test_gml_nodes_are_their_ids_unless_the_labels_are_ranks(tmp_path, labels, edges):
    pytest.importorskip("networkx")
    from mpiddl.system.inputs.graphs import read_graph

    nodes = "".join(f'node [ id {i} label "{label}" ]\n' for i, label in enumerate(labels))
    text = f"graph [\n{nodes}edge [ source 0 target 1 ]\nedge [ source 1 target 2 ]\n]"
    assert read_graph(tmp_path / "a.gml", text.encode()).values.tolist() == edges


@pytest.mark.parametrize("spelling", ["RED", "red.", "\uff52\uff45\uff44"])
def test_similar_spellings_stay_apart_with_a_notice(read, spelling):
    text = f"{TABLE}3,{spelling},a\n"
    data = read(text)
    assert data.features.shape == (4, 4)
    assert "spellings that differ are separate categories" in data.notices[-1]
    assert "are separate classes" in read(text, label="colour", loss="softmax").notices[-1]
    assert "separate" not in str(read(f"{TABLE}3,green,a\n").notices)
