"""Read tables of throughput by model, network, method and GPU count.

calibration.csv holds the survey's results for 1, 4 and 8 GPUs; other files use the same format.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import numpy as np

from mpiddl.registry import fold_name, unknown_message
from mpiddl.system.inputs import tables
from mpiddl.system.inputs.errors import file_error, quoted
from mpiddl.system.inputs.fields import field_key, match_fields
from mpiddl.system.inputs.loading import notify
from mpiddl.system.validation import MAX_WORKERS
from mpiddl_extras.planning.named_table import parse_named_table

CALIBRATION = Path(__file__).parent / "calibration.csv"
COLUMNS = ("model", "batch_size", "network", "method", "gpus", "samples_per_s")
# column -> other accepted spellings
FIELDS = {
    **dict.fromkeys(COLUMNS, ()),
    "batch_size": ("batch",),
    "gpus": ("numgpus", "ngpus"),
    "samples_per_s": ("samplespersec", "samplespersecond", "throughput"),
    "std": ("sd", "stdev", "stddev", "standarddeviation"),
}
# A larger file is refused, so that naming the wrong one cannot exhaust the memory.
MAX_ROWS = 100_000
MAX_BYTES = 50_000_000
BASELINE_GPUS = 8  # two hosts
# Relative difference below which two rows count as measured on the same network.
SAME_NETWORK_TOLERANCE = 0.03
RowKey = tuple[str, str, str, int]  # model, network, method, GPUs


@dataclass(frozen=True)
class Throughput:
    """One throughput measurement."""

    model: str
    network: str
    method: str
    gpus: int
    batch: int  # per GPU
    throughput: float  # total samples per second
    relative_std: float = 0.0  # of the repetitions; 0 if not given

    @property
    def key(self) -> RowKey:
        """The model, network, method and GPU count."""
        return self.model, self.network, self.method, self.gpus

    @property
    def seconds(self) -> float:
        """Step time."""
        return self.batch * self.gpus / self.throughput


def read(
    path: Path, known: Mapping[str, Collection[str]] | None = None
) -> dict[RowKey, Throughput]:
    """Return the rows of the CSV file `path`, in file order.

    `known` restricts the columns model, network and method to given names, in any letter case.
    """
    remedy = f"Use the columns {','.join(COLUMNS)} and optionally std"
    text = tables.read_text(path, MAX_BYTES)
    keys = {*map(field_key, FIELDS)}
    table = parse_named_table(path, text, keys, remedy, max_rows=MAX_ROWS, max_cells=50 * MAX_ROWS)
    columns = match_fields(path, table.header_line, table.header, FIELDS)
    if absent := [name for name in COLUMNS if name not in columns]:
        cause = f"this is not a table of results: it lacks {', '.join(absent)}"
        raise file_error(path, table.header_line, cause, remedy)

    gpus = _positive_column(table, columns["gpus"], MAX_WORKERS)
    batches = _positive_column(table, columns["batch_size"], MAX_WORKERS)
    rates = _positive_column(table, columns["samples_per_s"])
    deviations = np.zeros(len(rates))
    if "std" in columns:
        deviations = np.nan_to_num(table.optional_numbers(columns["std"]))
    models, networks, methods = (
        _names(table, columns[kind], kind, (known or {}).get(kind))
        for kind in ("model", "network", "method")
    )

    rows: dict[RowKey, Throughput] = {}
    for k, line in enumerate(table.lines):
        row = Throughput(
            model=models[k],
            network=networks[k],
            method=methods[k],
            gpus=int(gpus[k]),
            batch=int(batches[k]),
            throughput=rates[k],
            relative_std=abs(float(deviations[k])) / rates[k],
        )
        if rows.setdefault(row.key, row) is not row:
            raise file_error(path, line, "this setting is a duplicate", "Remove it")

    notify(path, *table.notices, *table.unused_notices(columns.values()))
    return rows


def _positive_column(table: tables.Table, column: int, max_count: int | None = None) -> list[float]:
    values: list[float] = table.numbers(column).tolist()
    for row, value in enumerate(values):
        if value <= 0 or max_count and (value % 1 or value > max_count):
            cause = f"{table.describe(column)} holds {quoted(table.cells[row, column])}"
            wanted = f"an integer from 1 to {max_count:,}" if max_count else "a number above 0"
            raise file_error(table.path, table.lines[row], cause, f"Use {wanted}")
    return values


def _names(table: tables.Table, column: int, kind: str, known: Collection[str] | None) -> list[str]:
    names = table.texts(column)
    if known is None:
        return names
    spelling = {fold_name(name): name for name in known}
    for line, name in zip(table.lines, names, strict=True):
        if fold_name(name) not in spelling:
            cause = unknown_message(kind, name, known)
            raise file_error(table.path, line, cause, "Correct or remove the row")
    return [spelling[fold_name(name)] for name in names]


@cache
def calibration_table() -> Mapping[RowKey, Throughput]:
    """Return the bundled calibration table."""
    return read(CALIBRATION)


def find_mislabelled(
    rows: Mapping[RowKey, Throughput], slow: str, fast: str
) -> set[tuple[str, str]]:
    """Return the (model, PS method) pairs whose `fast` rows appear to be measured on `slow`.

    Communication adds more than 10% to their step time, yet that time is the same on both networks.
    """
    pairs = set()
    for (model, network, method, gpus), row in rows.items():
        on_slow = rows.get((model, slow, method, gpus))
        single_gpu = rows.get((model, slow, method, 1))
        if (network, gpus) != (fast, BASELINE_GPUS) or not (on_slow and single_gpu):
            continue
        waits = method.endswith("-PS") and row.seconds > 1.1 * single_gpu.seconds
        if waits and abs(row.seconds / on_slow.seconds - 1) < SAME_NETWORK_TOLERANCE:
            pairs.add((model, method))
    return pairs
