"""The separator fits the header and the rows, whatever the cells hold."""

import csv
import io
from pathlib import Path

import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.tables import SEPARATORS, parse_table


def parsed(text):
    table = parse_table(Path("table"), text, max_rows=100, max_cells=1000)
    return list(table.header), table.cells.tolist()


@pytest.mark.parametrize("title", ["", "Patients\n", "Patients, May; 2020\n"])
@pytest.mark.parametrize("has_header", [True, False])
@pytest.mark.parametrize("separator", SEPARATORS)
def test_another_mark_in_every_row_changes_nothing(separator, has_header, title):
    header = ["age", "dose", "weight", "finding"] * has_header
    for cell in "lesion; grows", "Action|Comedy", "a, b", "a;b|c,d e":
        rows = [[f"{k}0", "1.5", f"{k}", cell] for k in range(1, 6)]
        text = io.StringIO()
        csv.writer(text, delimiter=separator, lineterminator="\n").writerows([header, *rows])

        assert parsed(title * has_header + text.getvalue()) == (header, rows)


@pytest.mark.parametrize("header", ["", "x;y\n", "Times, Monday\n", "Times, Monday\nx, in m;y\n"])
@pytest.mark.parametrize("separator", ";\t|")
@pytest.mark.parametrize("row", [["1,5", "2"], ["a", "0,5"], ["1,5", "2,5"]])
def test_decimal_commas_part_no_cells(row, separator, header):
    header = header.replace(";", separator)
    _, rows = parsed(header + f"{separator.join(row)}\n" * 5)
    assert rows[-5:] == [row] * 5


def test_aligned_columns_may_have_text_and_decimal_commas():
    assert parsed("name  ms\n" + "conv  0,5\n" * 3) == (["name", "ms"], [["conv", "0,5"]] * 3)


def test_a_table_of_text_is_split_as_its_header():
    assert parsed("a,b\n" + "x,p;q\n" * 3) == (["a", "b"], [["x", "p;q"]] * 3)


@pytest.mark.parametrize("separator", ",;\t|")
def test_the_words_of_a_title_are_no_header(separator):
    assert (
        parsed("My run\n" + f"conv 1{separator}5{separator}6\n" * 3)[1]
        == [["conv 1", "5", "6"]] * 3
    )


@pytest.mark.parametrize("separator", ", ")
def test_a_title_that_is_wider_than_the_rows_is_skipped(separator):
    text = "Results of May 2020\nward dose\nnorth 1.5\nsouth 2.5\n".replace(" ", separator)
    assert parsed(text) == (["ward", "dose"], [["north", "1.5"], ["south", "2.5"]])


@pytest.mark.parametrize("top", ["Patients, May\nward,y", "Run 3, 2024\nward,y", "ward,y\n-,mg"])
def test_two_lines_that_fit_as_the_header_are_refused_until_one_is_a_comment(top):
    rows = "\nnorth,1\nsouth,2\n"
    with pytest.raises(ConfigurationError, match="line 1.*line 2"):
        parsed(top + rows)
    mended = "\n".join(x if x == "ward,y" else f"# {x}" for x in top.split("\n"))
    assert parsed(mended + rows) == (["ward", "y"], [["north", "1"], ["south", "2"]])


@pytest.mark.parametrize(
    ("top", "first"),
    [("name ms", ["conv", "1,5"]), ("name,ms", ["conv 1", "5"]), ("sep=,", ["conv 1", "5"])],
)
def test_rows_that_spaces_and_commas_both_split_need_a_header(top, first):
    rows = "conv 1,5\nconv 2,25\npool 3,5\n"
    for title in "", "Times, May\n":
        with pytest.raises(ConfigurationError, match="column names"):
            parsed(title + rows)
    assert parsed(f"{top}\n{rows}")[1][0] == first


def test_a_title_with_a_comma_is_no_header_between_spaces():
    with pytest.raises(ConfigurationError, match="surplus"):
        parsed("Patients, May\n" + "b,fc 1,5\n" * 3)


@pytest.mark.parametrize("header", [[], ["from", "to"]])
@pytest.mark.parametrize("separator", [", ", " ,", " , "])
def test_a_comma_beside_a_space_parts_whole_numbers(separator, header):
    rows = [["1", "2"], ["2", "0"], ["0", "1"]]
    assert parsed("\n".join(map(separator.join, [header, *rows]))) == (header, rows)


@pytest.mark.parametrize("header", [[], ["loan term", "home", "loan status"], ["a", "b", "c"]])
@pytest.mark.parametrize("separator", ",;\t|")
def test_a_number_within_a_category_does_not_make_the_space_the_separator(separator, header):
    rows = [["36 months", "RENT", "Fully Paid"], ["60 months", "OWN", "Charged Off"]] * 3
    text = "".join(separator.join(row) + "\n" for row in [header, *rows])
    assert parsed(text) == (header, rows)


def test_spaces_part_numbers_from_a_name_with_a_comma():
    assert parsed("conv(3,3) 100 2.5\n" * 3) == ([], [["conv(3,3)", "100", "2.5"]] * 3)
