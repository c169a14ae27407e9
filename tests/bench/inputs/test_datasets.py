"""Data files in their common forms give the right arrays, problems and errors."""

import bz2
import gzip
import json
import pickle
import zipfile

import numpy as np
import pytest
from numpy.testing import assert_allclose, assert_array_equal
from scipy.optimize import minimize
from scipy.special import logsumexp

from bench.inputs import datasets
from bench.inputs.dataset import LOSSES, Dataset
from mpiddl.errors import ConfigurationError

X = np.array([[1.5, -2], [0, 1234.5], [0.25, 3], [4, 0]])
Y = np.array([1.0, 0, 0, 1])
ROWS = ["1.5,-2,yes", "0,1234.5,no", "0.25,3,no", "4,0,yes"]
BODY = "\n".join(ROWS) + "\n"
CSV = "größe,b,Is Ill\n" + BODY
NUMERIC = BODY.replace("yes", "7").replace("no", "-1")
INDEXED = "".join(f"{i},{row}\n" for i, row in enumerate(ROWS, 1))
GERMAN = CSV.replace(",", ";").replace(".", ",")
LIBSVM = "+1 1:1.5 2:-2\n-1 2:1234.5\n-1 2:3 1:.25 # unsorted\n1 1:4\n"
ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252")


@pytest.fixture
def read(tmp_path):
    def write_and_read(content, name="data", **options):
        path = tmp_path / name
        if isinstance(content, dict):
            with path.open("wb") as file:
                np.savez(file, **content)
        else:
            path.write_bytes(content.encode() if isinstance(content, str) else content)
        return datasets.read(path, **options)

    return write_and_read


FORMS = {
    **{encoding: (CSV.encode(encoding), None) for encoding in ENCODINGS},
    **{f"separator {s!r}": (CSV.replace(",", s), None) for s in ("\t", ";", "|", " , ")},
    **{f"line end {s!r}": (CSV.replace("\n", s), None) for s in ("\r\n", "\r", ",\n", "\n\n,,\n")},
    "spaces in labels": (CSV.replace("no", "n\xa0o", 1).replace("no", "n o"), None),
    "no header": (BODY, None),
    "spaces": (NUMERIC.replace(",", "   "), None),
    "booleans": (CSV.replace("yes", "True").replace("no", "FALSE"), None),
    "decimal commas": (GERMAN, None),
    "thousands": (GERMAN.replace("1234", "1.234"), None),
    "quoted thousands": (CSV.replace("1234.5", '"1,234.5"'), None),
    "minus sign": (CSV.replace("-", "\u2212"), None),
    "excel": ("sep=;\n" + GERMAN, None),
    "comments": ('# 5" disks\n' + CSV + "# end\n", None),
    "commented row": (CSV + "#1,2,no\n", "line 6"),
    "title": ("Patients, 2020\n\n" + CSV, "title"),
    "pandas index": (",a,b,y\n" + INDEXED, "row index"),
    "pandas index read back": ("Unnamed: 0,a,b,y\n" + INDEXED, "row index"),
    "pandas default names": ("0,1,2\n" + NUMERIC, "as column names"),
    "r": ('"a" "b" "y"\n' + INDEXED.replace(",", " "), "row index"),
    "label elsewhere": ("label,a,b\n" + BODY, "pass --label 1"),
    "libsvm": (LIBSVM, None),
    "libsvm from 0": (LIBSVM.replace("1:", "0:").replace("2:", "1:"), None),
    "libsvm qid": (LIBSVM.replace("1 ", "1 qid:3 "), "qid"),
    "npz": ({"X": X.astype(">f4"), "y": Y[:, None] * 2 - 1}, None),
    "npz text": ({"data": X, "target": np.array([*"baab"]), "weights": Y}, "weights"),
}


@pytest.mark.slow
@pytest.mark.parametrize(("content", "notice"), FORMS.values(), ids=FORMS)
def test_every_form_gives_the_same_arrays(read, content, notice):
    data = read(content)
    assert_array_equal(data.features, X, strict=True)
    assert_array_equal(data.labels, Y, strict=True)
    assert (data.name, data.loss) == ("data", "logistic")
    assert [notice in text for text in data.notices] == ([True] if notice else [])


def test_compressed_files_are_read(read):
    assert_array_equal(read(bz2.compress(LIBSVM.encode()), "a.bz2").features, X)


@pytest.mark.parametrize("label", ["größe", " GRÖSSE", "1", "-3"])
@pytest.mark.parametrize("header", ["größe,b,c\n", "# größe,b,c\n"])
def test_the_label_is_selected_by_name_or_number(read, header, label):
    data = read(header + NUMERIC, label=label, loss="least_squares")
    assert_array_equal(data.labels, X[:, 0])
    assert_array_equal(data.features, np.column_stack((X[:, 1], 8 * Y - 1)))


@pytest.mark.parametrize(
    ("encoding", "name"), [("cp1252", "größe"), ("cp1251", "рост"), ("shift_jis", "ポイント")]
)
def test_another_code_page_gives_its_numbers_but_not_its_names(read, encoding, name):
    content = (f"{name},b,y\n" + BODY.replace("yes", name).replace("no", 2 * name)).encode(encoding)
    assert_array_equal(read(content).features, X)
    with pytest.raises(ConfigurationError, match="as UTF-8"):
        read(content, label=name)
    with pytest.raises(ConfigurationError, match=r"no column(?!.*UTF-8)"):
        read(CSV, label="c")


@pytest.mark.parametrize("form", ["{} €", "{},50\xa0€"])
def test_numbers_with_a_byte_of_another_code_page_are_no_categories(read, form):
    rows = "".join(f"{form.format(k + 1)};{k};{k % 2}\n" for k in range(8))
    with pytest.raises(ConfigurationError, match="as UTF-8"):
        read(f"a;b;y\n{rows}".encode("cp1252"))


@pytest.mark.parametrize("encoding", ["cp1252", "cp1251", "latin-1"])
def test_a_no_break_space_of_a_code_page_groups_digits(read, encoding):
    rows = "".join(f"{k + 1}\xa0000,5;{k}\xa0;{k % 2}\n" for k in range(8))
    data = read(f"a;b;y\n{rows}".encode(encoding))
    assert data.features.tolist() == [[1000 * k + 1000.5, k] for k in range(8)]


ERRORS = [
    ("", {}, "no data rows"),
    ("a,b\n", {}, "no data rows"),
    ("1\n2\n", {}, "no feature column"),
    (b"\x89PNG\0\0\0\rIHDR", {}, "not a text file"),
    (b"\x93NUMPY\1\0", {}, r"Save an \.npz"),
    (CSV + "\0\0\0" + BODY, {}, "line 6: .* zero bytes"),
    (CSV + "\n1,,no", {}, r"line 7: column 2 \('b'\) has a missing value"),
    (CSV + "1,NaN,no", {}, "line 6: .* missing"),
    (CSV + "#N/A,1,no", {}, "line 6: column 1 .* missing"),
    (CSV + "1,2", {}, "line 6: column 3 .* missing"),
    (CSV + "1,2,no,4", {}, "line 6: expected 3 cells, found 4"),
    (CSV + '1,2,"no\n' + BODY, {}, "line 6: .* quotes"),
    (CSV + "1,\x1b[31m,no", {}, r"line 6: .*\\x1b.* not a finite number"),
    (CSV + "1,1_2,no", {}, "line 6: .* not a finite number"),
    (CSV + "1,1e999,no", {}, "line 6: .* overflows"),
    (CSV + "1,1e200,no", {}, "line 6: .* out of range"),
    (CSV + '1,"2,5",no', {}, "line 6: .* mixes decimal"),
    ("1,oops,7\n" + NUMERIC, {}, "line 1: .*'oops'"),
    ("400,410,kind\n" + 3 * BODY, {"loss": "softmax"}, "line 1: .* may be a header"),
    ("a;y\n1,234;0\n5;1", {}, "line 2: .* decimals or thousands"),
    (CSV + "1,2,maybe", {}, "line 6: .*'maybe'.*--loss softmax"),
    (CSV.replace("yes", "no"), {}, "line 2: .* single value 'no'"),
    ("5,0\n5,1", {}, "constant"),
    (CSV, {"loss": "least_squares"}, "line 2: .*'yes'"),
    (CSV, {"label": "0"}, "no column '0'.* 1 to 3"),
    ("a,a,b\n" + BODY, {"label": "a"}, "2 columns are named"),
    (LIBSVM + "1 2:", {}, "line 5: expected INDEX:VALUE"),
    (LIBSVM + "1 -2:1", {}, "line 5: expected INDEX:VALUE"),
    (LIBSVM + "1 2:1 2:3", {}, "line 5: index 2 occurs twice"),
    (LIBSVM + "1:1 2:3", {}, "line 5: expected one label"),
    (LIBSVM + "1 2:nan", {}, "line 5: feature 2 is missing"),
    (LIBSVM, {"label": "1"}, "Leave out --label"),
    (LIBSVM + "1 99999999999:1", {}, "line 5: .* limit of 2,000"),
    (LIBSVM + "1 2001:1", {}, "2,001 features"),
    (LIBSVM + "2 2000:1\n3 1:1\n4 1:1", {"loss": "softmax"}, "10,005 model parameters"),
    ("1 1999:1\n" * 31_000, {}, "line 1: .* limit of 60,000,000"),
    ("1,2\n" * 201_000, {}, "limit of 200,000 rows"),
    ({"X": X, "y": Y[:3]}, {}, "do not match"),
    ({"X": X, "y": [0, 1, np.nan, 1]}, {}, "row index 2, .* missing"),
    ({"X": X.astype(object), "y": Y}, {}, "dtype object"),
    ({"p": X, "q": Y}, {}, "cannot identify"),
    (b"PK\x03\x04 cut off", {}, "not a valid .npz"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("content", "options", "message"), ERRORS, ids=[e[2] for e in ERRORS])
def test_bad_input_gets_one_line_with_file_and_cause(read, tmp_path, content, options, message):
    with pytest.raises(ConfigurationError, match=message) as caught:
        read(content, **options)
    assert str(caught.value).startswith(str(tmp_path / "data"))
    assert str(caught.value).isprintable()


def test_the_size_limit_applies_before_and_after_decompression(read, monkeypatch):
    monkeypatch.setattr(datasets, "MAX_BYTES", 1000)
    for content, name in ((BODY * 99, "a.csv"), (gzip.compress(BODY.encode() * 99), "a.csv.gz")):
        with pytest.raises(ConfigurationError, match="limit of 0.001 MB"):
            read(content, name)


@pytest.mark.parametrize("features", [np.broadcast_to(1.0, (10**6, 10**6)), [[1.0] * 9] * 10**6])
def test_large_arrays_are_refused_before_they_are_copied(features):
    with pytest.raises(ConfigurationError, match="1,000,000 rows exceed"):
        datasets.from_arrays(features, [0, 1])


def test_a_wide_libsvm_file_is_refused_with_its_whole_width(read):
    with pytest.raises(ConfigurationError, match="20,000 features exceed"):
        read("1 1:1 2005:1\n-1 3:1 20000:1 # 30000:1\n", "a.libsvm")


def test_a_large_array_is_refused_from_its_header(tmp_path):
    with zipfile.ZipFile(tmp_path / "a.npz", "w") as archive:
        for name, shape in ("X.npy", (10**9, 1000)), ("y.npy", (10**9,)):
            header = {"descr": "<f8", "fortran_order": False, "shape": shape}
            with archive.open(name, "w") as file:
                np.lib.format.write_array_header_1_0(file, header)
    with pytest.raises(ConfigurationError, match="1,000,000,000 rows exceed"):
        datasets.read(tmp_path / "a.npz")


def sample(loss: str, rows: int = 60) -> Dataset:
    """Return random data whose last two columns are collinear."""
    random = np.random.default_rng(0)
    a = random.normal(3, 2, (rows, 2))
    y = a[:, 0] + random.normal(size=rows)
    labels = {"logistic": y > 3, "softmax": np.digitize(y, [2, 4]), "least_squares": y}[loss]
    return Dataset("a.csv", np.column_stack((a, 2 * a[:, 1])), 1.0 * labels, loss, ("a notice",))


@pytest.mark.parametrize("loss", LOSSES)
def test_the_optimum_is_that_of_the_documented_objective(loss):
    data = sample(loss)
    a, y = (data.features - data.features.mean(0)) / data.features.std(0), data.labels
    biased = np.column_stack((a, np.ones(len(a))))

    def objective(x):
        if loss == "logistic":
            losses = np.logaddexp(0, (1 - 2 * y) * (biased @ x))
        elif loss == "least_squares":
            losses = (a @ x - (y - y.mean()) / y.std()) ** 2 / 2
        else:
            z = biased @ x.reshape(4, 3)
            losses = logsumexp(z, axis=1) - z[np.arange(len(y)), y.astype(int)]
        return losses.mean() + 0.005 * x @ x

    problem = data.problem(4, 0, sharding="disjoint", sort=True, batch=2)
    best, constants = minimize(objective, problem.start(), tol=1e-8), problem.constants
    assert constants.f_star == pytest.approx(best.fun, abs=1e-10)
    assert_allclose(problem.optimum, best.x, atol=1e-4)
    assert constants.mu == pytest.approx(0.01)
    curvature = max(np.linalg.norm(hessian(problem, problem.start(), i), 2) for i in range(4))
    assert 0.6 * constants.L < curvature < constants.L * (1 + 1e-6)


def hessian(problem, x, worker=None):
    gradient, steps = problem.full_gradient, 1e-5 * np.eye(x.size)
    return np.array([gradient(x + h, worker) - gradient(x - h, worker) for h in steps]) / 2e-5


def test_the_softmax_hessian_covers_all_chunks():
    problem, x = sample("softmax", 4500).problem(1, 0), np.linspace(-1, 1, 12)
    assert_allclose(problem._hessian(x), hessian(problem, x), atol=1e-8)


@pytest.mark.parametrize("loss", LOSSES)
def test_saving_and_pickling_preserve_every_field(tmp_path, loss):
    data = sample(loss)
    options = json.dumps(data.problem(2, 0, dtype=np.float32).options)
    data.save(tmp_path / "copy.npz")
    for copy in (datasets.read(tmp_path / "copy.npz"), pickle.loads(pickle.dumps(data))):
        assert (copy.name, copy.loss, copy.notices) == (data.name, loss, data.notices)
        assert copy.features.tobytes() == data.features.tobytes()
        assert copy.labels.tobytes() == data.labels.tobytes()
        assert json.dumps(copy.problem(2, 0, dtype=np.float32).options) == options
    other = Dataset(data.name, data.features, data.labels[::-1], loss)
    assert other.problem(2, 0).options != data.problem(2, 0).options
    assert data.problem(2, 0)._rows is data.problem(3, 1)._rows
