"""The rows of a JSON document, at whatever depth its curves are.

A curve is a list of values, or a list of records. The lists of values in one object are the columns
of the same rows. If several objects hold curves, the column `list` has their paths:

>>> from pathlib import Path
>>> from mpiddl_extras.logs.reading.documents import json_rows
>>> runs = {"config": {"layers": [8, 4]}, "sgd": {"loss": [2.5]}, "adam": {"loss": [1.5]}}
>>> list(json_rows(Path("runs.json"), runs, {}))
[{'list': 'sgd', 'epoch': 1, 'loss': 2.5}, {'list': 'adam', 'epoch': 1, 'loss': 1.5}]
"""

from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise, zip_longest
from pathlib import Path
from typing import Any

from mpiddl.system.inputs.errors import check_size, escaped
from mpiddl.system.inputs.tables import normalized
from mpiddl_extras.logs.reading.names import QUANTITIES, is_counter, is_held_out, is_loss, role_of

type Lists = dict[str, list[Any]]  # those of one object, by name
type NameTest = Callable[[str], bool]

MAX_ROWS = 2_000_000
MAX_LENGTH = 400  # of a name or a cell in records, which can repeat one many times
SAMPLE_RECORDS = 10  # that show what a list holds


def flat(record: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield the scalars of a nested record as text, under names such as "train/loss"."""
    for key, value in record.items():
        name = (prefix + key)[:MAX_LENGTH]
        if isinstance(value, dict):
            yield from flat(value, prefix if key in ("metrics", "data") else f"{name}/")
        elif not isinstance(value, list):
            yield name, "" if value is None else escaped(str(value)[:MAX_LENGTH])


def json_rows(path: Path, document: Any, chosen: Mapping[str, str]) -> Iterator[Any]:
    """Yield the rows of a document's curves. `chosen` has the names from --column, by role."""
    step = chosen.get("step")

    # Seek the chosen names, then the known ones, and then any, for a refusal to offer.
    keys = {normalized(chosen[role]) for role in QUANTITIES if role in chosen}
    tests: list[NameTest] = [lambda name: normalized(name) in keys, _is_quantity, lambda _: True]
    columns = [*_names({"": document})] if isinstance(document, list) else []
    for is_wanted in tests:
        holders = dict(_holders(document, "", is_wanted, step))
        if holders or any(map(is_wanted, columns)):
            break

    for place, lists in holders.items():
        yield from _rows(path, lists, place if len(holders) > 1 else "")
    if holders:
        return
    if isinstance(document, list):  # TensorBoard writes triples
        names = ("Wall time", "Step", "Value")
        for row in _consume(document):
            yield dict(zip(names, row, strict=False)) if isinstance(row, list) else row
    else:
        yield document


def _is_quantity(name: str) -> bool:
    return role_of(name) in QUANTITIES or (is_loss(name) and not is_held_out(name))


def _joined(place: str, name: object) -> str:
    return f"{place}/{name}" if place else str(name)


def _holders(
    value: Any, place: str, is_wanted: NameTest, step: str | None
) -> Iterator[tuple[str, Lists]]:
    """Yield the path and the lists of each object with a wanted curve, but none within a loss's."""
    if isinstance(value, list) and _are_runs(value, is_wanted, step):
        for number, run in enumerate(value, 1):
            yield from _holders(run, _joined(place, number), is_wanted, step)
    elif isinstance(value, dict):
        lists = {
            name: rows
            for name, rows in value.items()
            if isinstance(rows, list) and rows and not _are_runs(rows, is_wanted, step)
        }
        wanted = [*filter(is_wanted, _names(lists))]
        if wanted:
            yield place, lists
        if not any(map(_is_quantity, wanted)):
            for name in (name for name in value if name not in lists):
                yield from _holders(value[name], _joined(place, name), is_wanted, step)


def _records(rows: list[Any]) -> list[dict[str, Any]]:
    """Return the first and the last records of a list."""
    sample = rows if len(rows) <= SAMPLE_RECORDS else [*rows[:SAMPLE_RECORDS], rows[-1]]
    return [row for row in sample if isinstance(row, dict)]


def _names(lists: Lists) -> Iterator[str]:
    """Yield the names of the columns that the lists would give."""
    for name, rows in lists.items():
        records = _records(rows)
        yield from (key for row in records for key, _ in flat(row)) if records else [name]


def _are_runs(rows: list[Any], is_wanted: NameTest, step: str | None) -> bool:
    """Whether records hold curves that are longer than their list, and have no rising counter.

    `step` is the counter that the user has chosen. Beside a record's own loss, that of its batches
    is no curve. Beside curves with their own steps, a float such as the final epoch is no counter.
    """
    records = _records(rows)
    numbers = (key for row in records for key, value in row.items() if isinstance(value, float))
    has_loss = any(role_of(key) == "loss" and is_wanted(key) for key in numbers)

    def is_curve(name: str) -> bool:
        return is_wanted(name) and not (has_loss and "batch" in name.lower())

    def is_count(name: str) -> bool:
        return is_counter(name) or (step is not None and normalized(name) == normalized(step))

    held = [[lists for _, lists in _holders(record, "", is_curve, step)] for record in records]
    holders = [lists for own in held for lists in own]
    has_steps = any(role_of(name) == "step" for lists in holders for name in _names(lists))
    kinds = (int, float) if has_loss and not has_steps else int
    for name in filter(is_count, records[0] if len(records) > 1 else ()):
        counts: list[Any] = [record.get(name) for record in records]
        rises = all(isinstance(x, kinds) for x in counts) and counts[0] < counts[-1]
        if rises and not _are_lengths(counts, held, is_count):
            return False
    return any(len(curve) > len(rows) for lists in holders for curve in lists.values())


def _are_lengths(counts: list[float], held: list[list[Lists]], is_count: NameTest) -> bool:
    """Whether each record's curve starts anew, and is longer where its count is larger.

    The counts then give the lengths of separate runs, in any unit, and are not the steps of one.
    """
    if not all(held):
        return False
    starts, ends = zip(*(_span(own[0], is_count) for own in held), strict=True)
    grow_alike = all(
        (end < next_end) == (count < next_count)
        for (count, end), (next_count, next_end) in pairwise(zip(counts, ends, strict=True))
    )
    return grow_alike and bool(max(starts) < min(ends))


def _span(lists: Lists, is_count: NameTest) -> tuple[float, float]:
    """Return the first and the last value of a rising counter, or else of the lists' positions."""
    for name, rows in lists.items():
        first, last = (row if isinstance(row, dict) else {name: row} for row in (rows[0], rows[-1]))
        for key in filter(is_count, first):
            start, end = first[key], last.get(key)
            if isinstance(start, int | float) and isinstance(end, int | float) and start < end:
                return start, end
    return 1, max(map(len, lists.values()))


def _consume(rows: list[Any]) -> Iterator[Any]:
    """Yield the rows and remove them, so that a document shrinks while its table grows."""
    rows.reverse()
    while rows:
        yield rows.pop()


def _rows(path: Path, lists: Lists, place: str) -> Iterator[dict[str, Any]]:
    """Yield the records in the lists, as of trainer_state.json, or else Keras's rows of values."""
    if any(isinstance(row, dict) for rows in lists.values() for row in rows):
        for name, rows in lists.items():
            label = {"list": _joined(place, name)}
            yield from (label | row for row in _consume(rows) if isinstance(row, dict))
    else:
        check_size(path, max(map(len, lists.values())), MAX_ROWS, "rows")
        label = {"list": place} if place else {}
        has_own_grid = place and any(role_of(name) == "step" for name in lists)  # as runs may have
        points: Iterator[tuple[Any, ...]] = zip_longest(*lists.values(), fillvalue=[])
        for epoch, values in enumerate(points, 1):
            counter = {} if has_own_grid else {"epoch": epoch}
            yield label | counter | dict(zip(lists, values, strict=True))
