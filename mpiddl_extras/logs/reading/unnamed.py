"""The --column for a step that printed lines hold without a known name, as in "[100] loss: 1.4"."""

from collections.abc import Iterator
from contextlib import suppress

import numpy as np

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.tables import SAMPLE_LINES
from mpiddl_extras.logs.reading.alternatives import Reading
from mpiddl_extras.logs.reading.fields import shortest_key, usual_lines, without_thousands
from mpiddl_extras.logs.reading.formats import ParsedLog, parse_log
from mpiddl_extras.logs.reading.roles import MAX_CHOICES, counts_up, find_quantities, main_quantity
from mpiddl_extras.logs.reading.units import MIN_UNIX_TIME


def unnamed_steps(parsed: ParsedLog, text: str, columns: dict[str, str]) -> Iterator[Reading]:
    """Yield a reading for each number that counts up in the lines of the first points.

    A key is offered only if it does give that number, with the `columns` that are chosen already.
    """
    table = parsed.table
    if "prefix" not in table.header:  # these are no printed lines
        return
    roles, _ = find_quantities(table, parsed.overrides)
    points = table.subset(table.cells[:, roles[main_quantity(roles)]] != "").lines[:SAMPLE_LINES]
    start = text.split("\n", points[-1])[: points[-1]]
    lines = [start[number - 1] for number in points]

    counters = []
    for numbers in zip(*usual_lines(lines), strict=False):
        counts = [without_thousands(number.text) for number in numbers]
        if len(counts) > 1 and all(map(str.isdecimal, counts)):
            if counts_up(np.array(counts, float)) and float(counts[0]) < MIN_UNIX_TIME:
                counters.append((numbers[0], counts))

    for number, counts in counters[:MAX_CHOICES]:
        for key in (shortest_key(number, lines, has_columns=True), str(number.field)):
            with suppress(ConfigurationError):
                other, names, *_ = parse_log(table.path, "\n".join(start), columns | {"step": key})
                if {*counts} <= {*other.cells[:, other.column(names["step"])]}:
                    yield Reading((("step", key),))
                    break
