"""`from_arrays` with sparse matrices and data frames."""

import numpy as np
import pandas as pd
import pytest
from scipy import sparse

from mpiddl.errors import BufferMismatch, ConfigurationError
from mpiddl.problems.logistic import LogisticRegression

X = np.array([[0, 1, 2.5], [3, 0, 0], [1, 1, 0], [0, 0, 4], [7, 1, 1], [2, 0, 0]])
Y = np.array([1, 0, 0, 1, 1, 0])
FRAME = pd.DataFrame(X, columns=["count", "flag", "size"]).astype({"count": "Int64", "flag": bool})
COMPRESSORS = pd.Series(np.where(Y, "yes", "no"))


def gradient(features, labels):
    return LogisticRegression.from_arrays(features, labels, 2, 0).full_gradient(np.arange(4.0))


@pytest.mark.parametrize(
    ("features", "labels"),
    [
        (sparse.csr_matrix(X), Y),
        (sparse.coo_array(X), sparse.csr_matrix(Y)),
        (sparse.dok_array(X), list(Y)),
        (FRAME, COMPRESSORS),
        (FRAME.astype(object), COMPRESSORS.astype("category")),
        (FRAME.set_axis(["a"] * 3, axis=1), pd.DataFrame({"y": Y}, dtype="boolean")),
        (pd.DataFrame(X).astype(pd.SparseDtype(float, 0)), pd.Series(Y)),
    ],
)
def test_the_problem_is_that_of_the_dense_arrays(features, labels):
    assert np.array_equal(gradient(features, labels), gradient(X, Y))


def test_errors_name_the_column_or_the_limit():
    with pytest.raises(BufferMismatch, match="column 'answer': expected numbers"):
        gradient(FRAME.assign(answer=COMPRESSORS), Y)
    with pytest.raises(ConfigurationError, match="column 'count': .* position 0 is missing"):
        gradient(FRAME.shift(), Y)
    with pytest.raises(ConfigurationError, match="labels: .* position 0 is missing"):
        gradient(FRAME, COMPRESSORS.shift())
    with pytest.raises(ConfigurationError, match="sparse matrix .* exceeds the limit"):
        gradient(sparse.coo_array((10**6, 10**6)), Y)


def test_labels_in_another_order_draw_a_notice(caplog):
    gradient(FRAME, COMPRESSORS)
    assert not caplog.text
    gradient(FRAME, COMPRESSORS[::-1])
    assert "paired by position" in caplog.text
