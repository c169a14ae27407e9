"""Plain numbers are converted by column, and give what their cells say."""

from pathlib import Path

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs import tables


def table_of(cells):
    text = "x;y\n" + "".join(f"{cell};0\n" for cell in cells)
    return tables.parse_table(Path("table"), text, max_rows=10_000, max_cells=20_000)


@pytest.mark.parametrize("mark", ".,")
def test_a_plain_column_is_not_examined_cell_by_cell(mark, monkeypatch):
    values = np.random.default_rng(0).normal(size=2000)
    values[::7] = np.nan
    table = table_of(str(value).replace(".", mark) for value in values)
    calls = []
    for name in "is_missing", "_is_number_with":
        original = getattr(tables, name)
        monkeypatch.setattr(tables, name, lambda *x, f=original: calls.append(x) or f(*x))

    np.testing.assert_array_equal(table.optional_numbers(0), values)
    assert len(calls) < len(values) / 2


def test_every_marker_is_missing_in_any_letter_case():
    markers = [*tables.MISSING, *map(str.upper, tables.MISSING)]
    table = table_of(["1", "2", "nana", *(f'"{marker}"' for marker in markers)])
    assert table.missing(0).tolist() == [False] * 3 + [True] * len(markers)


@pytest.mark.parametrize("late", ["1.5", "1_2", "inf", "1,2,3"])
def test_a_late_cell_of_another_form_is_refused(late):
    with pytest.raises(ConfigurationError, match="line 202"):
        table_of(["0,5"] * 200 + [late]).numbers(0)
