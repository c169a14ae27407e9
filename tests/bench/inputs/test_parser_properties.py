"""Seeded random input for the parsers of tables, graphs and variants, and what fuzzing found.

A parser returns what was written or raises ConfigurationError; it never fails in another way.
"""

import csv
import io
import random
import re
import zipfile
from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest

from bench.inputs import datasets
from mpiddl.architecture.topology import matrices_of
from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.graphs import read_graph
from mpiddl.system.inputs.times import read_times
from mpiddl.variant import Variant
from mpiddl_extras.planning.advise import layers

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")

PIECES = [*"\n\t ,;:=/*+>@%#?'\"{}[]()-.e0\0\u00b2\u0663\u2212", "nan", "inf", "1e308", "9" * 30]
TABLES = [
    "id;x;colour;y\n1;1,5;red;a\n2;2;blue;b\n3;;red;b\n",
    "@relation r\n@attribute x real\n@attribute y {a,'b c'}\n@data\n1,a\n2,'b c'\n?,a\n",
    "+1 1:0.5 3:1\n-1 2:1e-3\n",
    "name,shape,ms\nstem,64x3,1.5\nhead,(10),2\n",
    '[{"name": "a", "shape": [2, 3], "flop": 5}]',
    "[0.1, 0.2, 0.3]",
]
GRAPHS = [
    "0 > 1 0.5\n1 > 2 0.5\n2 > 0 0.5\n",
    "0 1 {'weight': 0.25}\n1 2 {'weight': 0.25}\n",
    "source,target,type\n0,1,Directed\n1,2,Undirected\n",
    ",0,1,2\n0,0.333,0.333,0.333\n1,0.333,0.333,0.333\n2,0.333,0.333,0.333\n",
    "%%MatrixMarket matrix coordinate real symmetric\n3 3 2\n2 1 1\n3 2 1\n",
    "[[0, 1], [1, 2]]",
]
VARIANTS = [
    "BSP/All-Reduce / EF + Top-K: 1% / fused:25 MiB / SGD:LR=0.1",
    "local:4 / gossip:random_regular:4;seed=1,gamma=0.2 / diff+topk:0.2*sign / whole / adam:0.01",
    "ssp:2,period=3 / ps:servers=1,down=ef+sign / qsgd:4 / layerwise / sgd:0.1@cosine:50>sgd:1",
    'bsp / gossip:"a b/c.txt" / identity / merged:times.csv,alpha=1e-4,beta=1e-9',
]


def mutations(samples, count):
    """Yield the samples with up to three tokens inserted, replaced, repeated or removed."""
    rng = random.Random(0)
    for _ in range(count):
        tokens = re.findall(r"\w+|\W", rng.choice(samples))
        for _ in range(rng.randint(1, 3)):
            start = rng.randrange(len(tokens))
            tokens[start : start + rng.randint(0, 1)] = [rng.choice([*PIECES, *tokens, ""])]
        yield "".join(tokens)


def accepted(parse, texts):
    """Return the results for the texts that are not refused; some must be, and some must not."""
    results, count = [], 0
    for count, text in enumerate(texts, 1):  # noqa: B007
        with suppress(ConfigurationError):
            results.append(parse(text))
    assert 0.02 * count < len(results) < count
    return results


@pytest.fixture
def file(tmp_path):
    def write(contents, name="file.txt"):
        (tmp_path / name).write_bytes(contents.encode() if isinstance(contents, str) else contents)
        return tmp_path / name

    return write


@pytest.mark.slow
def test_damaged_tables(file):
    texts = [*mutations(TABLES, 300)]
    for data in accepted(lambda text: datasets.read(file(text), None, "softmax", "fill"), texts):
        assert np.isfinite(data.features).all()
        assert len(data.features) == len(data.labels)
    assert all(model.layers for model in accepted(lambda text: layers.read(file(text)), texts))
    for times in accepted(lambda text: read_times(Path("times"), text.encode()), texts):
        assert times.seconds.ndim == 1


def test_random_tables_are_read_exactly(file):
    rng = np.random.default_rng(0)
    for _ in range(40):
        shape = rng.integers(4, 9), rng.integers(1, 5)
        features = rng.normal(size=shape) * 10.0 ** rng.integers(-8, 8, shape[1])
        rows = [[*row, "ab"[k % 2]] for k, row in enumerate(features.tolist())]
        text, quoting = io.StringIO(), int(rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]))
        writer = csv.writer(text, delimiter=rng.choice([*",;\t| "]), quoting=quoting)
        writer.writerows([[*"pqrs"[: shape[1]], "y"], *rows])
        np.testing.assert_array_equal(datasets.read(file(text.getvalue())).features, features)


@pytest.mark.slow
def test_damaged_graphs(file):
    def matrix(text):
        return matrices_of(str(file(text)), "graph", 3)[0]

    assert all(w.shape == (3, 3) for w in accepted(matrix, mutations(GRAPHS, 400)))


def test_random_edge_lists_are_read_exactly():
    rng = np.random.default_rng(0)
    for form in ["{} {}", "{},{}", "{}\t{}", "{} -> {}", "{};{} # a comment", "{} {} {{}}"] * 5:
        edges = rng.integers(0, 50, (rng.integers(4, 20), 2)).tolist()
        text = "\n".join(form.format(*edge) for edge in edges)
        assert read_graph(Path("graph"), text.encode()).values.tolist() == edges


@pytest.mark.slow
def test_damaged_variants_print_as_they_parse():
    for variant in accepted(Variant.parse, mutations(VARIANTS, 1000)):
        try:
            assert Variant.parse(str(variant)) == variant
        except ConfigurationError as error:
            pytest.fail(f"{variant}: {error}")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("bsp/ps/" + "each*" * 17 + "sign", "17 asterisks in a variant exceed the limit of 16"),
        ("bsp/gossip:" + "a/" * 1000, "characters in a variant exceed the limit of 2,000"),
        ("bsp/sgd:" + "9" * 400, "inf"),
    ],
    ids=["nesting", "length", "integer"],
)
def test_oversized_variants_are_refused(text, message):
    with pytest.raises(ConfigurationError, match=message):
        Variant.parse(text)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("array real general\n0 3\n1\n1\n1\n", "square matrix"),  # SciPy divides by zero
        ("array real general\n0 0\n", "square matrix"),
        ("array real symmetric\n2 50\n" + "1\n" * 90, "square matrix"),  # writes out of bounds
        ("array real symmetric\n2 50\n1\n1\n1\n", "square matrix"),
        ("array real skew-symmetric\n1 1\n1\n", "negative"),
        ("array real symmetric\n3 3\n1\n1\n", "match the entries"),
        ("coordinate real general\n2 2 1\n1 1 1e\n", "line 3: expected 3 cells"),
        ("coordinate real general\n2 2 1\n1 2.5 3\n", "line 3: expected 3 cells"),
        ("coordinate integer general\n2 2 1\n1 2 0.5\n", "line 3: .* coordinate integer"),
        ("coordinate real general\n2,5 2 1\n1 2 1\n", "cannot be read"),
        ("coordinate real general\n2 2 1\n1 1 1-2\n", "line 3: expected 3 cells"),
    ],
)
def test_matrix_market_files_that_scipy_crashes_on_or_misreads(text, message):
    with pytest.raises(ConfigurationError, match=message):
        read_graph(Path("graph.mtx"), f"%%MatrixMarket matrix {text}".encode())


@pytest.mark.filterwarnings("error")
def test_a_sparse_matrix_market_file_is_read_without_a_warning():
    text = b"%%MatrixMarket matrix coordinate pattern symmetric\n2 2 1\n2 1\n"
    assert read_graph(Path("graph.mtx"), text).values.tolist() == [[0, 1], [1, 0]]


def test_a_symmetric_matrix_market_array_lists_one_triangle():
    text = b"%%MatrixMarket matrix array real symmetric\n2 2\n.75\n2.5E-1\n7.5e-1\n"
    assert read_graph(Path("graph.mtx"), text).values.tolist() == [[0.75, 0.25], [0.25, 0.75]]


@pytest.mark.parametrize("method", [zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA])
def test_an_archive_with_a_damaged_stream_is_refused_whatever_its_compression(method):
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", method) as archive, archive.open("a.npy", "w") as member:
        np.save(member, np.eye(9))
    data = file.getvalue()
    with pytest.raises(ConfigurationError, match="cannot be read"):
        read_graph(Path("graph.npz"), data[:45] + b"\xff" * 20 + data[65:])
