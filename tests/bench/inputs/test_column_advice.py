"""Notices and refusals name the column that they are about."""

import pytest

from bench.inputs import datasets
from mpiddl.errors import ConfigurationError


@pytest.fixture
def read(tmp_path):
    def write_and_read(header, row, **options):
        (tmp_path / "data").write_text("\n".join([header, *map(row, range(30))]))
        return datasets.read(tmp_path / "data", **options)

    return write_and_read


@pytest.mark.parametrize(("name", "notices"), [("ID", 1), ("patient_id", 1), ("acid", 0)])
def test_a_repeated_identifier_stays_a_feature_with_a_notice(read, name, notices):
    data = read(f"x,{name},y", lambda k: f"{k % 7},{k // 2},{k % 2}")
    assert data.features.shape == (30, 2)
    assert sum(name in text and "--ignore-column 2" in text for text in data.notices) == notices


def test_a_refusal_counts_columns_as_the_file_does(read):
    with pytest.raises(ConfigurationError, match=r"column 2 \('id'\) reaches .* --ignore-column"):
        read("kind,id,y", lambda k: f"{'abc'[k % 3]},{10**12 + k // 2},{k % 2}", scaling="raw")


@pytest.mark.parametrize(("classes", "loss"), [(2, "logistic"), (3, "softmax")])
def test_a_refused_label_lists_the_columns_that_fit(read, classes, loss):
    def row(k):
        return f"{k % classes},{k / 7},{k / 3}"

    with pytest.raises(ConfigurationError, match=f"label: column 1. Try --label 1 --loss {loss}"):
        read("", row)
    assert read("", row, label="1", loss=loss).labels.max() == classes - 1


@pytest.mark.parametrize(
    ("options", "is_named"), [({}, True), ({"label": "sex"}, False), ({"ignore": ["1"]}, False)]
)
def test_an_unused_class_column_is_named_unless_the_user_chose(read, options, is_named):
    data = read("Class,x,sex", lambda k: f"{k % 3},{k / 7},{k % 2}", **options)
    assert any("pass --label 1" in text for text in data.notices) == is_named
