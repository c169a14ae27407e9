"""Times and sizes in other units than seconds and bytes."""

import re
from dataclasses import replace

import numpy as np

from mpiddl.system.inputs.tables import Table
from mpiddl_extras.logs.reading.names import role_of
from theory.testbed import Floats

UNITS = {  # by role: the spellings of each unit, and its size
    "seconds": {
        "ns|nanos(?:econds?)?": 1e-9,
        "[uµ]s(?:ecs?)?|micros(?:econds?)?": 1e-6,
        "ms(?:ecs?)?|millis(?:econds?)?": 1e-3,
        "s|sec(?:ond)?s?": 1,
        "m|min(?:ute)?s?": 60,
        "h|hrs?|hours?": 3600,
        "d|days?": 86400,
    },
    "bytes": {
        "b|bytes?": 1,
        **{f"{prefix}b": 1000**power for power, prefix in enumerate("kmgt", 1)},
        **{f"{prefix}ib": 1024**power for power, prefix in enumerate("kmgt", 1)},
    },
}
UNIT = "|".join(spellings for units in UNITS.values() for spellings in units)
NAME_WITH_UNIT = re.compile(rf"(.+?)(?:[\W_]|(?<=[a-z])(?=[A-Z]))((?i:{UNIT}))[)\]]?")
AMOUNT = re.compile(rf"(?i)(\d[\d.,]{{0,30}}(?:e[-+]?\d+)?) ?({UNIT})(?![a-z]) ?")
MIN_UNIX_TIME = 1e9  # a larger number of seconds is a date


def unit_size(unit: str, role: str) -> float:
    """Return the seconds or bytes in a unit; NaN if it measures something else."""
    sizes = (size for names, size in UNITS[role].items() if re.fullmatch(names, unit, re.I))
    return next(sizes, np.nan)


def cost_with_unit(name: str) -> str | None:
    """Return the role of a name such as time_ms, which is a cost and one of its units."""
    named = NAME_WITH_UNIT.fullmatch(name)
    role = role_of(named[1]) if named else None
    return role if named and role in UNITS and unit_size(named[2], role) > 0 else None


def read_costs(table: Table, column: int, role: str) -> Floats:
    """Return a column in seconds or bytes, by the units in its cells, as in 1m30s, or its name."""
    named = NAME_WITH_UNIT.fullmatch(table.header[column]) if table.header else None
    sizes = {"": unit_size(named[2], role) if named else 1}

    # Split the cells into amounts: "1m30s" is 1 times 60 and 30 times 1.
    rows = []
    numbers = []
    factors = []
    for row, cell in enumerate(table.cells[:, column]):
        has_other_text = AMOUNT.sub("", cell)
        for number, unit in [(cell, "")] if has_other_text else AMOUNT.findall(cell):
            if unit not in sizes:
                sizes[unit] = unit_size(unit, role)
            rows.append(row)
            numbers.append(number)
            factors.append(sizes[unit])

    if len(sizes) == 1:  # the other columns may settle the decimal mark
        costs: Floats = table.optional_numbers(column) * sizes[""]
    else:
        cells = np.array(numbers, table.cells.dtype)[:, None]
        amounts = replace(table, cells=cells, lines=[table.lines[row] for row in rows]).numbers(0)
        costs = np.zeros(len(table.cells))
        np.add.at(costs, rows, amounts * factors)

    while role == "seconds" and 1000 * MIN_UNIX_TIME < np.fmin.reduce(costs) < np.inf:
        costs /= 1000  # dates in milliseconds, or in a finer unit
    return costs
