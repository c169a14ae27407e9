"""Read a graph file into an array of numbers: a matrix, or one row for each edge.

Its meaning can depend on the number of ranks; see `mpiddl.architecture.graph_file`.
"""

import ast
import io
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from itertools import islice
from pathlib import Path
from typing import Any, Literal

import numpy as np
lazy from scipy.io import mminfo, mmread

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs import tables
from mpiddl.system.inputs.arrays import check_entries, is_numpy, read_array
from mpiddl.system.inputs.errors import check_size, file_error, quoted, quoted_list
from mpiddl.system.inputs.fields import field_key, match_fields, parse_json
from mpiddl.system.inputs.loading import notify
from mpiddl.system.inputs.tables import Array, Table

MAX_ENTRIES = 4096**2
MAX_EDGES = 1_000_000
MAX_DOCUMENT_BYTES = 20_000_000  # XML, GML and JSON parsers need many times as much memory
SAMPLE_WEIGHTS = 10_000  # weights from which the printed precision is detected
SOURCES = ("src", "from", "fromnodeid", "sender", "u", "i", "node1", "row")
TARGETS = ("dst", "dest", "destination", "to", "tonodeid", "receiver", "v", "j", "node2", "col")
EDGE_FIELDS = {  # with their synonyms
    "source": SOURCES,
    "target": TARGETS,
    "weight": ("weights", "w", "value"),
    "type": (),  # Gephi writes Directed or Undirected
}
NETWORKX_FORMATS = {".graphml": "graphml", ".gml": "gml", ".gexf": "gexf", ".net": "pajek"}
RANK_LABEL = re.compile(r"n?\d{1,9}")  # igraph writes n0, n1, ...
DECIMAL = re.compile(r"\+?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d{1,3})?")
NODE_COUNT = re.compile(r"\s*(\d{1,9})[\s,;]*")  # a first line, as decentralizepy writes it
ARROW = re.compile(r"(\s*-?\d+)\s*(-?>|--|<->)\s*(-?\d.*)")


@dataclass(frozen=True, eq=False)
class GraphFile:
    """The numbers in a graph file.

    `values`, float64 (m, k), is a matrix, or rows of source, target and optionally weight; `kind`
    is None if the format does not tell which. `decimals` and `digits` are the most decimal places
    and significant digits of a written weight. `lines` numbers the rows, if the file has lines.
    `maybe_header` marks a first row 0,1 or 0,1,2, which are also pandas' default column names.
    `states_direction` is whether the format says if edges are directed. `nodes` is their number,
    if the first line gives it.
    """

    path: Path
    values: Array
    kind: Literal["matrix", "edges"] | None = None
    decimals: int = 0
    digits: int = 0
    lines: Sequence[int] = ()
    directed_rows: frozenset[int] = frozenset()
    maybe_header: bool = False
    states_direction: bool = False
    nodes: int | None = None

    def error(self, row: int, cause: str, remedy: str) -> ConfigurationError:
        """Return the error for a row of `values`."""
        return file_error(self.path, self.lines[row] if self.lines else None, cause, remedy)


def read_graph(path: Path, data: bytes) -> GraphFile:
    """Parse a graph file; ConfigurationError if it is malformed, ambiguous or too large."""
    if is_numpy(path, data):
        return _from_array(path, read_array(path, data, MAX_ENTRIES))

    text = tables.decode(path, data)
    start = text.lstrip()[:1000].lower()
    suffixes = map(str.lower, reversed(path.suffixes))
    suffix = next((suffix for suffix in suffixes if suffix not in tables.OPENERS), "")

    if start.startswith("%%matrixmarket"):
        return _matrix_market(path, text.lstrip())
    if re.match(r"(strict\s+)?(di)?graph\b.*\{", start):
        raise file_error(path, 1, "the DOT format is not supported", "Save an edge list or GraphML")
    if start.startswith("{") or suffix in NETWORKX_FORMATS and re.match("[<*a-z]", start):
        return _networkx(path, text, NETWORKX_FORMATS.get(suffix, "json"))

    if start.startswith("["):  # JSON, or a printed list or array
        check_size(path, sum(map(text.count, "[(")) - 1, MAX_EDGES, "rows")
        if not re.fullmatch(r"(?:[\[(][^\[\]()]*+[\])]|[\s,\[\]])*+", text):
            raise file_error(path, None, "expected a list of rows", "Write [[0, 1], [1, 2]]")
        rows = re.findall(r"[\[(]([^\[\]()]*+)[\])]", text)
        text = "\n".join(row.replace(",", " ").replace("\n", " ") for row in rows)
        return replace(_from_text(path, text), lines=())

    if suffix == ".adjlist" or re.match(r"#.*\n# gmt .*\n#", start):  # NetworkX's heading
        return _adjacency_list(path, text)
    return _from_text(path, text)


def _precision(cells: Iterable[object]) -> tuple[int, int]:
    """Return the most decimal places and significant digits among printed numbers."""
    texts = {str(cell).replace(",", ".") for cell in islice(cells, SAMPLE_WEIGHTS)}
    numbers = [Decimal(text).as_tuple() for text in texts if DECIMAL.fullmatch(text)]
    decimals = max((-int(number.exponent) for number in numbers), default=0)
    return decimals, max((len(number.digits) for number in numbers), default=0)


def _from_array(path: Path, array: Array) -> GraphFile:
    if array.ndim != 2:
        cause = f"the array has shape {array.shape}"
        raise file_error(path, None, cause, "Save a matrix (n, n) or edges (m, 2)")
    if array.dtype.kind in "iu" and len(array) == 2 and array.shape[1] > 2:  # an edge index
        array = array.T
    return GraphFile(path, array.astype(np.float64), None, *_precision(array[array != 0]))


def _matrix_market(path: Path, text: str) -> GraphFile:
    check_entries(path, (text.count("\n"),), 2 * MAX_EDGES)
    tables.split_lines(path, text, 2 * MAX_EDGES)  # refuses long lines
    lines = [" ".join(line.split()) for line in text.split("\n")]
    data = "\n".join([*lines, ""]).encode()
    try:
        rows, columns, entries, layout, field, symmetry = mminfo(io.BytesIO(data))
        check_entries(path, (rows, columns), MAX_ENTRIES)
        if field == "complex" or symmetry == "skew-symmetric":
            raise ValueError("the weights are complex or negative")
        weight = r"-?\d+" if "integer" in field else f"-?{DECIMAL.pattern}"
        cells = [r"\d+"] * 2 * (layout == "coordinate") + [weight] * (field != "pattern")
        entry = re.compile(" ".join(cells), re.ASCII)
        body = [(k, line) for k, line in enumerate(lines, 1) if line and line[0] != "%"][1:]
        for number, line in body:
            if not entry.fullmatch(line):  # SciPy reads 0,5 as 0, and 1-2 as 1
                cause = f"expected {len(cells)} cells for {layout} {field}, found {quoted(line)}"
                remedy = "Correct this line or the first one, and use decimal points"
                raise file_error(path, number, cause, remedy)
        if layout == "array" and symmetry != "general":
            entries = rows * (rows + 1) // 2
        if not rows == columns > 0 or len(body) != entries:  # SciPy would crash, or fill in zeros
            raise ValueError("the size line must give a square matrix, and match the entries")

        matrix = mmread(io.BytesIO(data), spmatrix=False)
    except (ValueError, OverflowError) as error:
        cause = f"the Matrix Market file cannot be read ({error})"
        raise file_error(path, None, cause, "Save it with scipy.io.mmwrite") from error
    values = np.asarray(matrix.toarray() if layout == "coordinate" else matrix, np.float64)
    if field == "pattern":  # SciPy adds up an entry that is listed twice
        values = np.minimum(values, 1)
    return GraphFile(path, values, "matrix", *_precision(line.split()[-1] for _, line in body))


def _networkx(path: Path, text: str, file_format: str) -> GraphFile:
    if len(text) > MAX_DOCUMENT_BYTES:
        cause = f"the contents exceed the limit of {MAX_DOCUMENT_BYTES / 1e6:g} MB for this format"
        raise file_error(path, None, cause, "Save an edge list")

    try:
        import networkx as nx
    except ImportError as error:
        remedy = "Run pip install networkx, or save an edge list"
        raise file_error(path, None, "this format needs NetworkX", remedy) from error

    document = parse_json(path, text) if file_format == "json" else {}
    try:
        if file_format == "gml":
            graph = nx.parse_gml(text.strip().split("\n"), label="id")
            labels = dict(graph.nodes(data="label"))
            if all(RANK_LABEL.fullmatch(str(label)) for label in labels.values()):
                graph = nx.parse_gml(text.strip().split("\n"))  # NetworkX's ids are only positions
        elif file_format != "json":
            graph = getattr(nx, f"read_{file_format}")(io.BytesIO(text.strip().encode()))
        elif "adjacency" in document:
            graph = nx.adjacency_graph(document)
        else:
            graph = nx.node_link_graph(document, edges="links" if "links" in document else "edges")
    except Exception as error:  # each parser has its own exceptions
        cause = f"NetworkX cannot read the graph ({type(error).__name__}: {error})"
        raise file_error(path, None, cause, "Correct the file, or save an edge list") from error

    for node in nx.isolates(graph) if len(graph) > 1 else ():
        raise file_error(path, None, f"node {quoted(node)} has no edge", "Connect or remove it")

    unused: set[str] = set()
    rows = []
    for source, target, attributes in graph.edges(data=True):
        ends = _node(path, None, source), _node(path, None, target)
        rows.append([*ends, *_weight(path, None, attributes, unused)])
    if len({*map(len, rows)}) > 1:
        raise file_error(path, None, "only some edges have a weight", "Give all or none a weight")
    _notify_attributes(path, unused - {"id"})

    directed_rows = frozenset(range(len(rows)) if graph.is_directed() else ())
    values = np.array(rows, np.float64) if rows else np.empty((0, 2))
    edges = _from_array(path, values)
    return replace(edges, kind="edges", directed_rows=directed_rows, states_direction=True)


def _not_a_rank(path: Path, line: int | None, label: object) -> ConfigurationError:
    cause = f"the node {quoted(label)} is not a rank"
    return file_error(path, line, cause, "Number the nodes from 0, as the ranks are")


def _node(path: Path, line: int | None, label: object) -> int:
    if not RANK_LABEL.fullmatch(str(label)):
        raise _not_a_rank(path, line, label)
    return int(str(label).removeprefix("n"))


def _weight(path: Path, line: int | None, attributes: Any, unused: set[str]) -> list[float]:
    """Return the weight among an edge's attributes, if any; add the other names to `unused`."""
    names = list(map(str, attributes))
    position = match_fields(path, line, names, {"weight": ("weights",)}).get("weight")
    unused.update(name for j, name in enumerate(names) if j != position)
    try:
        return [] if position is None else [float(list(attributes.values())[position])]
    except (TypeError, ValueError, OverflowError) as error:
        raise file_error(path, line, "the weight is not a number", "Correct it") from error


def _notify_attributes(path: Path, unused: set[str]) -> None:
    if unused:
        notify(path, f"the edge attributes {quoted_list(sorted(unused))} are not used")


def _adjacency_list(path: Path, text: str) -> GraphFile:
    """Read lines of a node and its neighbours. Unlike NetworkX, keep lines and repeated edges."""
    edges = []
    lines = []
    for number, line in tables.split_lines(path, text, MAX_EDGES)[0]:
        cells = re.findall(r"[^\s,;:]+", tables.without_comments(line))
        nodes = [_node(path, number, cell) for cell in cells]
        edges += [(nodes[0], neighbour) for neighbour in nodes[1:]]
        lines += [number] * len(nodes[1:])
        check_entries(path, (len(edges),), MAX_EDGES)
    return GraphFile(path, np.array(edges, np.float64).reshape(-1, 2), "edges", lines=lines)


def _from_text(path: Path, text: str) -> GraphFile:
    """Rewrite arrows and NetworkX's attribute dictionaries as cells, then read the table."""
    rewritten = []
    previous = 1
    arrows = set[int]()
    unused = set[str]()
    has_edge_syntax = False
    has_arrows = False

    lines, _ = tables.split_lines(path, text, MAX_EDGES)
    count = NODE_COUNT.fullmatch(tables.without_comments(lines[0].text)) if lines[1:] else None
    for number, line in lines[1:] if count else lines:
        if attributes := re.fullmatch(r"([^{#]*?[\s,;])(\{.*\})\s*(#.*)?", line):
            try:
                literal = re.sub(r"np\.\w+\(([^()]*)\)", r"\1", attributes[2])
                found = dict(ast.literal_eval(literal))
            except (ValueError, TypeError, SyntaxError, RecursionError, MemoryError) as error:
                cause = f"the edge attributes {quoted(attributes[2])} cannot be read"
                raise file_error(path, number, cause, "Write {'weight': 0.25}") from error
            line = attributes[1] + "".join(map(repr, _weight(path, number, found, unused)))

        line = tables.without_comments(line)
        if arrow := ARROW.fullmatch(line):
            line = f"{arrow[1]} {arrow[3]}"
            has_arrows = True
            if arrow[2] in (">", "->"):
                arrows.add(number)

        has_edge_syntax = has_edge_syntax or bool(attributes or arrow)
        rewritten.append("\n" * (number - previous) + line)  # keeps the file's line numbers
        previous = number

    if not rewritten:
        return GraphFile(path, np.empty((0, 2)), "edges")
    table = tables.parse_table(
        path, "".join(rewritten), max_rows=MAX_EDGES, max_cells=MAX_ENTRIES, numeric_header=False
    )
    notify(path, *table.notices)
    _notify_attributes(path, unused)

    nodes = int(count[1]) if count else None
    graph = replace(_from_table(table), nodes=nodes)
    if not has_edge_syntax:
        numbered = re.fullmatch(r"\s*0([,;\t])1(\1[2])?\s*", rewritten[0].replace('"', ""))
        return replace(graph, maybe_header=bool(numbered) and not count)
    directed_rows = frozenset(row for row, line in enumerate(table.lines) if line in arrows)
    return replace(graph, kind="edges", directed_rows=directed_rows, states_direction=has_arrows)


def _from_columns(table: Table, columns: Sequence[int]) -> GraphFile:
    for j in columns[:2] if len(columns) <= 3 else ():  # the ends of edges, such as two hosts
        labels = table.cells[:, j]
        if len(labels) and labels[0] and not any(map(tables.is_numeric, labels)):
            raise _not_a_rank(table.path, table.lines[0], labels[0])
    values = np.column_stack([table.numbers(j) for j in columns])
    cells = (table.cells[i, columns[k]] for i, k in zip(*np.nonzero(values % 1), strict=True))
    return GraphFile(table.path, values, None, *_precision(cells), table.lines)


def _from_table(table: Table) -> GraphFile:
    path = table.path
    rows, width = table.cells.shape
    columns = [j for j in range(width) if (table.cells[:, j] != "").any()]
    header = [table.header[j] for j in columns] if table.header else []

    if {"source", *SOURCES} & {*map(field_key, header[:8])}:
        named = match_fields(path, table.header_line, table.header, EDGE_FIELDS)
        if "source" in named and "target" in named:
            return _named_edges(table, named)

    # The first column may name the rows.
    index: list[str] = []
    if header and len(columns) > 1:
        first = table.cells[:, columns[0]].tolist()
        if table.is_index(columns[0]) or (rows > 2 and sorted(first) == sorted(header[1:])):
            index = first
            columns = columns[1:]
            header = header[1:]

    graph = _from_columns(table, columns)
    if not header and rows == len(columns) + 1 > 3:  # perhaps a matrix under its node numbers
        first = table.cells[0, columns].tolist()
        if _rank_order(first) is not None and graph.values[1:].max() <= 1:
            notify(path, f"line {table.lines[0]} is read as column names")
            header = first
            graph = replace(graph, values=graph.values[1:], lines=table.lines[1:])

    if header and len(graph.values) == len(columns):
        if len(columns) > 3 or graph.values.max() <= 1:  # otherwise two or three edges
            return _in_rank_order(graph, index, header)
    if len(header) == 3 and field_key(header[2]) not in ("2", "v3", "weight", "weights", "w"):
        cause = f"cannot tell what the columns {quoted_list(header)} mean"
        raise file_error(path, table.header_line, cause, "Name them source, target and weight")
    return graph


def _named_edges(table: Table, named: dict[str, int]) -> GraphFile:
    types = np.strings.lower(table.cells[:, named["type"]]).tolist() if "type" in named else []
    if not {*types} <= {"directed", "undirected"}:
        del named["type"]
        types = []
    notify(table.path, *table.unused_notices(named.values()))
    graph = _from_columns(table, [column for field, column in named.items() if field != "type"])
    directed_rows = frozenset(row for row, kind in enumerate(types) if kind == "directed")
    return replace(graph, kind="edges", directed_rows=directed_rows, states_direction=bool(types))


def _rank_order(labels: list[str]) -> Array | None:
    """Return the permutation that sorts `labels` if they number the ranks from 0 or 1."""
    numbered = any({*labels} == {str(k + i) for i in range(len(labels))} for k in (0, 1))
    return np.argsort([int(label) for label in labels]) if labels and numbered else None


def _in_rank_order(graph: GraphFile, index: list[str], header: list[str]) -> GraphFile:
    """Sort a labelled matrix: NetworkX and pandas list the nodes in their order of insertion."""
    values = graph.values
    if len({*index}) == len(index) and {*index} == {*header}:
        rows = {label: row for row, label in enumerate(index)}
        values = values[[rows[label] for label in header]]
    if (order := _rank_order(header)) is not None:
        values = values[np.ix_(order, order)]
    return replace(graph, values=values, kind="matrix")
