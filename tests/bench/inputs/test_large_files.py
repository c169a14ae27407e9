"""Files that are small on disk but costly to a careless reader: each is read or refused by name."""

import subprocess
import sys
import tracemalloc

import numpy as np
import pytest

from bench.inputs import datasets
from bench.perfmodel import cluster
from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.frames import dense_arrays
from mpiddl.system.inputs.graphs import read_graph
from mpiddl.system.inputs.tables import parse_table
from mpiddl.system.inputs.times import read_times
from mpiddl_extras.planning.advise import layers
from tests.launcher import environment

LONG = "z" * 10_000
ARFF = "@relation r\n@attribute kind {{{}}}\n@attribute y {{0,1}}\n@data\n"


def graph(path):
    return read_graph(path, path.read_bytes())


def times(path):
    return read_times(path, path.read_bytes())


def peak_bytes(work):
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("header", ["kind,y\n", ARFF.format(f"p,q,{LONG}")], ids=["CSV", "ARFF"])
def test_one_long_cell_does_not_widen_the_others(header, tmp_path):
    path = tmp_path / "data"
    path.write_text(header + "p,0\nq,1\n" * 500 + f"{LONG},1\n")
    assert datasets.read(path).features.sum(axis=0).tolist() == [500, 500, 1]
    assert peak_bytes(lambda: datasets.read(path)) < 100 * path.stat().st_size


def test_one_long_label_of_a_data_frame_does_not_widen_the_others():
    labels = pytest.importorskip("pandas").Series(["p"] * 1000 + [LONG])
    assert dense_arrays(np.ones((1001, 1)), labels)[1].tolist() == [0] * 1000 + [1]
    assert peak_bytes(lambda: dense_arrays(np.ones((1001, 1)), labels)) < 100 * len(LONG)


def test_filling_a_column_does_not_copy_the_table(tmp_path):
    text = ("1," * 199 + "1\n") * 200 + "?," * 199 + "1\n"
    table = parse_table(tmp_path, text, max_rows=201, max_cells=10**5)
    assert np.isnan(table.optional_numbers(3)).tolist() == [False] * 200 + [True]
    assert peak_bytes(lambda: table.optional_numbers(4)) < table.cells.nbytes / 10


def sparse_columns():
    columns = ",".join(f'"c{k}": {{"{k}": 1}}' for k in range(3000))
    return f'{{"shape": {{}}, {columns}}}'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "text", "limit"),
    [
        (datasets.read, lambda: "1," * 100_000 + "1\n", "100,000 columns"),
        (datasets.read, lambda: f"kind,y\np,0\n{LONG}z,1", "10,000 characters.*--ignore-column 1"),
        (datasets.read, lambda: ARFF.format("a," * 500_000), "1,000,000 characters"),
        (layers.read, lambda: "[" + "{}," * 2_500_000 + "{}]", "5,000,000 JSON values"),
        (layers.read, sparse_columns, "5,000,000 cells"),
        (layers.read, lambda: "name,shape\na," + "(" * 100_000, "400 characters in a shape"),
        (times, lambda: "[" + "{}," * 2_500_000 + "{}]", "5,000,000 JSON values"),
        (times, lambda: "11#\n" * 1_000_001, "100,000 rows"),
        (times, lambda: "11#\n" * 40_000_001, "160,000,000 bytes"),
        (graph, lambda: "[" + "[]," * 1_000_001 + "]", "1,000,000 rows"),
        (graph, lambda: "[[" + "10," * 400_000 + "]]", "1,000,000 characters"),
        (graph, lambda: "%%MatrixMarket\n" + "10 " * 400_000, "1,000,000 characters"),
        (cluster.read, lambda: "a." * 3000 + "a = 1", "2,000 dots"),
    ],
)
def test_a_stated_limit_refuses_the_file_before_it_is_expanded(read, text, limit, tmp_path):
    path = tmp_path / "file"
    path.write_text(text())

    def refuse():
        with pytest.raises(ConfigurationError, match=f"exceeds the limit of {limit}"):
            read(path)

    assert peak_bytes(refuse) < 20 * path.stat().st_size + 5_000_000


LONG_LINES = """
import resource
from pathlib import Path
from bench.inputs import datasets
from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.graphs import read_graph
resource.setrlimit(resource.RLIMIT_CPU, (60, 60))  # quadratic time would be many minutes
values = [f"v{k}" for k in range(100_000)]
header = "@relation r\\n@attribute x real\\n@attribute kind {%s}\\n@attribute y {0,1}\\n@data\\n"
rows = "".join(f"{k},{values[-1 - k % 2]},{k % 2}\\n" for k in range(30_000))
Path("a.arff").write_text(header % ", ".join(values) + rows)
print(datasets.read(Path("a.arff")).features.shape)
edges = "".join(f"0 1 {'0' * 120_000}{k}e\\u22121\\n" for k in range(1, 10))
print(read_graph(Path("g.txt"), edges.encode()).values[-1])
"""


@pytest.mark.slow
def test_long_lines_and_large_categories_are_read(tmp_path):
    command = [sys.executable, "-c", LONG_LINES]
    done = subprocess.run(command, cwd=tmp_path, env=environment(), capture_output=True, text=True)
    assert done.stdout == "(30000, 3)\n[0.  1.  0.9]\n", done.stderr
