"""A table that one-hot encoding makes too wide is told which column to leave out."""

import pytest

from bench.inputs import datasets
from mpiddl.errors import ConfigurationError


def test_the_column_with_the_most_texts_is_named(tmp_path):
    rows = (f"{'ab'[k % 2]},name{k // 3},{k % 7},{k % 2}\n" for k in range(6300))
    path = tmp_path / "people.csv"
    path.write_text("group,name,age,label\n" + "".join(rows))
    with pytest.raises(ConfigurationError, match=r"2,100 texts in .*'name'.*--ignore-column 2"):
        datasets.read(path)
    assert datasets.read(path, ignore=["2"]).features.shape == (6300, 3)
