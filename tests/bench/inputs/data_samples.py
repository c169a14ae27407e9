"""Seeded data sets and graphs in many formats, each with the numbers that are right for it.

This file imports nothing of the project, so that it can also feed an earlier release.
"""

import gzip
import io
import random
from typing import NamedTuple

import numpy as np

NODES = 6


class Sample(NamedTuple):
    """The name and contents of a file, and the array that it stands for."""

    name: str
    data: bytes
    expected: np.ndarray


def data_set(seed):
    """Return a regression problem; the last column of the array has the labels."""
    rng = random.Random(seed)
    shape = (rng.randint(12, 30), rng.randint(3, 6))
    table = np.array([rng.randint(-999, 999) / 100 for _ in range(np.prod(shape))]).reshape(shape)
    names = [*(f"x{column}" for column in range(shape[1] - 1)), "target"]
    rows = [[str(value) for value in row] for row in table.tolist()]
    form = rng.choice(["csv", "csv", "csv", "libsvm", "arff", "npz"])
    if form == "npz":
        file = io.BytesIO()
        keys = rng.choice([("features", "labels"), ("X", "y"), ("data", "target")])
        np.savez(file, **dict(zip(keys, (table[:, :-1], table[:, -1]), strict=True)))
        return Sample("data.npz", file.getvalue(), table)
    if form == "libsvm":
        first = rng.choice([0, 1])
        lines = [
            " ".join(
                [row[-1], *(f"{index}:{value}" for index, value in enumerate(row[:-1], first))]
            )
            for row in rows
        ]
    elif form == "arff":
        attributes = [f"@attribute {name} numeric" for name in names]
        lines = ["@relation data", *attributes, "@data", *map(",".join, rows)]
    else:
        lines = _table_lines(rng, names, rows)
    return _saved(rng, f"data.{form}", lines, table)


def _table_lines(rng, names, rows):
    separator = rng.choice([",", ", ", ";", "\t", " ", "|"])
    if separator in ";\t" and rng.random() < 0.5:
        rows = [[cell.replace(".", ",") for cell in row] for row in rows]
    header = rng.choice(["none", "plain", "quoted", "comment", "index"])
    if header == "index" and separator in ",;":
        names = ["", *names]
        rows = [[str(number), *row] for number, row in enumerate(rows)]
    elif header == "quoted":
        names = [f'"{name}"' for name in names]
    first_line = ("# " if header == "comment" else "") + separator.join(names)
    return [*([] if header == "none" else [first_line]), *map(separator.join, rows)]


def graph(seed):
    """Return an edge list of a connected graph; the array is its adjacency matrix."""
    rng = random.Random(seed)
    edges = {(rng.randrange(node), node) for node in range(1, NODES)}
    edges |= {tuple(sorted(rng.sample(range(NODES), 2))) for _ in range(4)}
    adjacency = np.zeros((NODES, NODES), bool)
    for source, target in edges:
        adjacency[source, target] = adjacency[target, source] = True
    listed = sorted(edges)
    reverse = [(target, source) for source, target in listed]
    listed += rng.choice([[], [], reverse, reverse[:2], listed[:1], [(2, 2)]])
    rng.shuffle(listed)
    first = rng.choice([0, 1])
    header, form = rng.choice(
        [
            ("# FromNodeId\tToNodeId", "{}\t{}"),
            ("", "{} {}"),
            ("", "{} {} {{}}"),
            ("", "{} -- {}"),
            ("", "{} {} 1"),
            ("source,target", "{},{}"),
        ]
    )
    lines = [form.format(source + first, target + first) for source, target in listed]
    return _saved(rng, "graph.txt", [header, *lines], adjacency)


def _saved(rng, name, lines, expected):
    line_end = rng.choice(["\n", "\r\n"])
    text = line_end.join(lines) + line_end * rng.randint(0, 2)
    data = text.encode(rng.choice(["utf-8", "utf-8", "utf-8-sig", "utf-16"]))
    if rng.random() < 0.2:
        return Sample(f"{name}.gz", gzip.compress(data), expected)
    return Sample(name, data, expected)
