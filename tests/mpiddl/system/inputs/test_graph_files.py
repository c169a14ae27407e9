"""Graphs as NumPy, SciPy, pandas, NetworkX and editors save them."""

import json

import networkx as nx
import numpy as np
import pandas as pd
import pytest
import scipy.io
import scipy.sparse

import mpiddl
from mpiddl.architecture.graph_file import FromFile
from mpiddl.architecture.topology import find_topology, matrices_of
from mpiddl.architecture.weights import check_mixing
from mpiddl.errors import ConfigurationError

# Irregular, with nodes out of order, so that a permutation or a lost edge changes the matrix.
EDGES = [(0, 1), (3, 1), (1, 2), (2, 3), (3, 4)]
GRAPH = nx.Graph(EDGES)
ADJACENCY = nx.to_numpy_array(GRAPH, range(5))
METROPOLIS = ADJACENCY / 4 + np.diag(1 - ADJACENCY.sum(axis=0) / 4)
WEIGHTED = nx.Graph([(i, j, {"weight": (i + j) / 32}) for i, j in EDGES])
W = nx.to_numpy_array(WEIGHTED, range(5))
W += np.diag(1 - W.sum(axis=0))


def edges(form, head="", encoding="utf-8", first=0):
    text = head + "".join(form.format(i + first, j + first) for i, j in EDGES)
    return lambda path: path.write_bytes(text.encode(encoding))


UNWEIGHTED_FORMS = {
    "networkx.txt": lambda p: nx.write_edgelist(GRAPH, p),
    "networkx.csv": lambda p: nx.write_edgelist(GRAPH, p, delimiter=","),
    "networkx.txt.gz": lambda p: nx.write_edgelist(GRAPH, p),
    "g.adjlist": lambda p: nx.write_adjlist(GRAPH, p),
    "adjacency_list.txt": lambda p: nx.write_adjlist(GRAPH, p),
    "g.net": lambda p: nx.write_pajek(GRAPH, p),
    "savetxt.txt": lambda p: np.savetxt(p, EDGES),
    "edges.npy": lambda p: np.save(p, EDGES),
    "edge_index.npy": lambda p: np.save(p, np.transpose(EDGES)),
    "edges.json": lambda p: p.write_text(json.dumps(EDGES)),
    "pandas.csv": lambda p: nx.to_pandas_edgelist(GRAPH).to_csv(p),
    "unnamed.csv": lambda p: pd.DataFrame(EDGES).to_csv(p),
    "unnamed_no_index.csv": lambda p: pd.DataFrame(EDGES).to_csv(p, index=False),
    "unnamed_reversed.csv": edges("{1},{0}\n", "0,1\n"),
    "unnamed_one_based.csv": edges("{};{}\n", "0;1\n", first=1),
    "no_header.csv": edges("{},{}\n"),
    "both_ways.csv": edges("{0},{1}\n{1},{0}\n"),
    "unnamed.tsv": lambda p: pd.DataFrame(EDGES).to_csv(p, sep="\t"),
    "labelled.csv": lambda p: nx.to_pandas_adjacency(GRAPH).to_csv(p),
    "no_index.csv": lambda p: nx.to_pandas_adjacency(GRAPH).to_csv(p, index=False),
    "adjacency.txt": lambda p: np.savetxt(p, ADJACENCY, "%d"),
    "pattern.mtx": lambda p: scipy.io.mmwrite(
        p, scipy.sparse.coo_array(ADJACENCY), field="pattern"
    ),
    "one_based.txt": edges("{} {}\n", first=1),
    "both_ways.txt": edges("{0}\t{1}\n{1} {0}\n", "# FromNodeId\tToNodeId\n"),
    "excel.csv": edges("{};{};\r\n", "Our lab;;\r\n;;\r\n Source ;TARGET;\r\n", "utf-16"),
    "indented.txt": edges("{}\t{}\n", "\t"),
    "bom.txt": edges("{} {}\r", encoding="utf-8-sig"),
    "gephi.csv": edges("{},{},Undirected,1\n", "Source,Target,Type,Weight\n"),
}
WEIGHTED_FORMS = {
    "dictionaries.txt": lambda p: nx.write_edgelist(WEIGHTED, p),
    "weighted.txt": lambda p: nx.write_weighted_edgelist(WEIGHTED, p),
    "loops.txt": lambda p: nx.write_edgelist(nx.from_numpy_array(W), p),
    "w.graphml": lambda p: nx.write_graphml(WEIGHTED, p),
    "w.gml": lambda p: nx.write_gml(WEIGHTED, p),
    "w.gexf": lambda p: nx.write_gexf(WEIGHTED, p),
    "w.json": lambda p: p.write_text(json.dumps(nx.node_link_data(WEIGHTED, edges="links"))),
    "unnamed_weights.csv": lambda p: pd.DataFrame(WEIGHTED.edges(data="weight")).to_csv(
        p, index=False
    ),
    "german.csv": lambda p: nx.to_pandas_edgelist(WEIGHTED).to_csv(p, sep=";", decimal=","),
    "w.csv": lambda p: np.savetxt(p, W, delimiter=","),
    "w.tsv": lambda p: pd.DataFrame(W).to_csv(p, sep="\t"),
    "commas.txt": lambda p: pd.DataFrame(W).to_csv(p, sep=" ", decimal=",", index=False),
    "printed.txt": lambda p: p.write_text(str(W)),
    "w.npz": lambda p: np.savez(p, W=W),
    "sparse.npz": lambda p: scipy.sparse.save_npz(p, scipy.sparse.csr_array(W)),
    "dense.mtx": lambda p: scipy.io.mmwrite(p, W),
    "sparse.mtx": lambda p: scipy.io.mmwrite(p, scipy.sparse.coo_array(W)),
}


@pytest.fixture
def read(tmp_path):
    def matrix(text, n):
        (tmp_path / "g.txt").write_text(text)
        return find_topology(str(tmp_path / "g.txt")).matrix(n)

    return matrix


@pytest.mark.slow
@pytest.mark.parametrize("name", [*UNWEIGHTED_FORMS, *WEIGHTED_FORMS])
def test_a_saved_graph_gives_its_matrix(tmp_path, name):
    (UNWEIGHTED_FORMS | WEIGHTED_FORMS)[name](tmp_path / name)
    expected = W if name in WEIGHTED_FORMS else METROPOLIS
    assert np.array_equal(find_topology(str(tmp_path / name)).matrix(5), expected)


def test_edges_are_one_based_only_if_they_name_n_and_not_zero(read):
    assert read("1 2\n2 3\n", 3)[0, 1] > 0
    assert read("1 2\n2 3\n", 4)[0, 0] == 1
    with pytest.raises(ConfigurationError, match="line 3: the edge 2 3 is out of range"):
        read("0 1\n1 2\n2 3\n", 3)


def test_an_edge_that_could_be_a_header_draws_a_notice(read, caplog):
    assert read("0,1\n1,2\n2,3\n3,0\n", 4)[0, 1] == 1 / 3
    assert "line 1 is read as the edge 0 1" in caplog.text


@pytest.mark.parametrize("path", ["a\0.txt", "~a\0/g.txt", "\ud800.txt", "~\ud800/g", "a" * 5000])
def test_an_impossible_path_is_refused(path):
    with pytest.raises(ConfigurationError, match="the file cannot be read"):
        FromFile(path).matrix(4)


def test_three_rows_of_three_are_edges_or_a_matrix(read):
    expected = (1 + np.eye(3)) / 4
    assert np.array_equal(read("0 1 .25\n0 2 .25\n1 2 .25\n", 3), expected)
    assert np.array_equal(read(".5 .25 .25\n.25 .5 .25\n.25 .25 .5\n", 3), expected)
    assert np.array_equal(read("0 1 0\n1 0 1\n0 1 0\n", 3), find_topology("path").matrix(3))


def test_directed_edges_go_from_column_to_row(read, tmp_path):
    shift = np.roll(np.eye(3), 1, axis=0)
    assert np.array_equal(read("0 > 1\n1->2\n2>0\n", 3), (np.eye(3) + shift) / 2)
    assert np.array_equal(read("0>1 .25\n1>2 .25\n2>0 .25\n", 3), (3 * np.eye(3) + shift) / 4)
    nx.write_graphml(nx.cycle_graph(3, nx.DiGraph), tmp_path / "g.graphml")
    assert np.array_equal(
        find_topology(str(tmp_path / "g.graphml")).matrix(3), (np.eye(3) + shift) / 2
    )


@pytest.mark.parametrize(
    ("graph", "n"), [("ring", 4), ("star", 14), ("exponential", 4), ("erdos_renyi:0.3", 24)]
)
@pytest.mark.parametrize(
    ("form", "error"), [("%.2f", 0.03), ("%.3g", 2e-3), ("%.8f", 1e-7), ("%.18e", 1e-7)]
)
def test_rounded_weights_are_repaired_with_one_notice(tmp_path, caplog, graph, n, form, error):
    exact, path = find_topology(graph).matrix(n), str(tmp_path / "w.txt")
    np.savetxt(path, exact.astype(np.float32), form)
    check_mixing([find_topology(path).matrix(n)], path)
    w = find_topology(path).matrix(n)
    assert np.abs(w - exact).max() < error
    assert np.array_equal(w > 0, exact > 0)
    assert np.array_equal(w, w.T) == np.array_equal(exact, exact.T)
    assert caplog.text.count("rescaled") == 1


def test_a_rounded_column_stochastic_matrix_stays_one(read):
    exact = np.array([[2, 0, 3], [2, 3, 0], [2, 3, 3]]) / 6
    assert np.allclose(read(".333 0 .5\n.333 .5 0\n.333 .5 .5\n", 3), exact, rtol=1e-15)


@pytest.mark.parametrize("weight", ["0.330", "0.332", "0.300", "0.333333330000"])
def test_an_error_beyond_the_printed_precision_is_not_repaired(read, weight):
    with pytest.raises(ConfigurationError, match="not doubly stochastic"):
        check_mixing([read(f"{weight} {weight} {weight}\n" * 3, 3)], "g")


def test_other_weights_need_the_metropolis_option(read, tmp_path):
    with pytest.raises(ConfigurationError, match="weights=metropolis"):
        check_mixing([read("".join(f"{i} {j} 25\n" for i, j in EDGES), 5)], "g")
    assert np.array_equal(*matrices_of(str(tmp_path / "g.txt"), "metropolis", 5), METROPOLIS)


@pytest.mark.parametrize("text", ["0 1 {'cable': 2}\n", "source,target,cable\n0,1,2\n"])
def test_an_unused_attribute_draws_a_notice(read, caplog, text):
    assert (read(text, 2) == 0.5).all()
    assert "'cable'" in caplog.text


MARKET = "%%MatrixMarket matrix coordinate real general\n"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("0 1\n1 2 3\n2 3\n", "line 2: expected 2 cells, found 3"),
        ("0 1 .2\n1 2\n2 3 .2\n", "line 2: column 3 has a missing value"),
        ("#REF!,1\n1,2\n2,3\n", "line 1: column 1 holds '#REF!'"),
        (",1\n1,2\n2,3\n", "line 1: column 1 has a missing value"),
        ("0 l\n1 2\n2 3\n", "line 1: column 2 holds 'l'"),
        ("source,target\nada,bob\nbob,cy\n", "line 2: the node 'ada' is not a rank. Number the"),
        ("gpu0 gpu1\ngpu1 gpu2\ngpu2 gpu0\n", "the node 'gpu.' is not a rank"),
        ("ada,bob,0.5\nbob,cy,0.5\n", "the node '(ada|bob)' is not a rank"),
        ("ada -- bob\nbob -- cy\ncy -- ada\n", "the node '(ada|bob)' is not a rank"),
        ("0 1\n1 2.5\n2 3\n", "line 2: the edge 1 2.5"),
        ("0 1 .2\n1 0 .3\n", "line 1: .*opposite direction"),
        ("0 1 -.2\n", "line 1: .*the weight -0.2"),
        ("a,b,latency\n0,1,.1\n", "line 1: cannot tell what the columns"),
        (f"{MARKET}4 4 1\n1 2 0,5\n", "line 3: expected 3 cells.* decimal points"),
        (f"{MARKET}4 4 1\n1 2 0.5 7\n", "line 3: expected 3 cells"),
        (f"{MARKET}4 4 2\n1 2 0.5\n", "cannot be read"),
        (f"{MARKET}1000000 1000000 1\n1 2 1\n", "exceeds the limit"),
    ],
)
def test_an_ambiguous_or_invalid_file_is_refused(read, text, message):
    with pytest.raises(ConfigurationError, match=f"g.txt.*{message}"):
        read(text, 4)


def test_the_first_line_may_give_the_number_of_nodes(read):
    both_ways = "".join(f"{i} {j}\n{j} {i}\n" for i, j in EDGES)
    assert read(f"5\n{both_ways}", 5) == pytest.approx(METROPOLIS)
    assert read("5\n" + "".join(f"{i},{j}\n" for i, j in EDGES), 5) == pytest.approx(METROPOLIS)
    with pytest.raises(ConfigurationError, match="gives 6 nodes, but there are 5 ranks"):
        read(f"6\n{both_ways}", 5)
    with pytest.raises(ConfigurationError, match="the neighbours of each node"):
        read("5\n1 4\n0 2\n1 3\n2 4\n0 3\n", 5)


@pytest.mark.parametrize(
    ("variant", "line", "notices"),
    [
        ("push_sum:{}", "{0} {1}", 1),
        ("push_sum:{}", "{0} {1} {{}}", 1),
        ("push_sum:{}", "{0} > {1}", 0),
        ("push_sum:{}", "{0} -- {1}", 0),
        ("push_sum:{}", "{0} {1}\n{1} {0}", 0),
        ("push_sum:{},weights=metropolis", "{0} {1}", 0),
        ("gossip:{}", "{0} {1}", 0),
    ],
)
def test_push_sum_says_if_it_uses_edges_both_ways(tmp_path, caplog, variant, line, notices):
    path = tmp_path / "ring.txt"
    path.write_text("\n".join(line.format(i, (i + 1) % 4) for i in range(4)))
    problem = mpiddl.problem("least_squares", workers=4)
    mpiddl.simulate(mpiddl.Run(f"bsp / {variant.format(path)}", problem, rounds=1))
    assert caplog.text.count("i > j") == notices
