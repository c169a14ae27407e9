"""Printed lines, such as "step 10: train loss 2.3", as records of named values.

Only a line's first 100,000 characters are read. A bare 10/500 becomes the column `counter`, the
words before the first number `prefix`, a closing word such as "validation" `split`, and other loose
words `suffix`. "250 train 3.1" has the columns step, metric and loss.

Numbers may precede their names, as in "2.5 loss 0.4 acc", if the last word is a known metric. A
printed list of losses is refused if it is longer than the curve; otherwise its first value is read.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping

from mpiddl.system.inputs.tables import TextLine
from mpiddl_extras.logs.reading.cells import SPLIT, LineReader
from mpiddl_extras.logs.reading.names import (
    COSTS,
    OTHER_METRIC,
    QUANTITIES,
    RELABELLED,
    TEST_HEADING,
    is_loss,
    role_of,
)
from mpiddl_extras.logs.reading.phrases import NOT_DATA, as_pairs
from mpiddl_extras.logs.reading.picking import Picker
from mpiddl_extras.logs.reading.shapes import by_shape

Cells = dict[str, str]  # by column name
Record = tuple[int, Cells]  # with the number of its line

MAX_LINE = 100_000  # characters that are read of a line, which bounds the time for each
RELEVANT = re.compile(  # other lines have no quantity, and are not parsed
    r"loss|objective|norm|dist|consensus|entropy|nll|xent|mse|cost|epoch"
)
RESULT = re.compile(rf"\d\.\d|\d ?%|{OTHER_METRIC.pattern}")  # "test accuracy: 0.9"
ROUND_PHRASE = re.compile(
    r"(?i)(?<![a-z])round(?:[ _]?(?:number|num|no|id|idx|index))?"  # "Round number"
    r"[ :=#.(\[\"']{0,9}(?P<count>\d++(?:,\d{3}\b)*+)(?!\.\d)"  # ": 3", but no fraction
    r"(?: ?/ ?\d+)?"  # "/50"
)
OTHER_ROUND = re.compile(  # "clients per round: 10", "best accuracy 0.9 in round 7"
    r"(?i)(?<![a-z])(?:(?:per|this|each|every|total|max|num|n|next|last)[ _-]|best\b[^|,;]{0,60})"
    r"round|/round"
)
FLOWER_HISTORY = re.compile(r"History \(loss, (distributed|centralized)\)")
FLOWER_ENTRY = re.compile(r"round \d+: ([-+.\w]+)")  # "round 3: 0.51"


def printed_records(
    lines: Iterable[TextLine],
    overrides: Mapping[str, str],
    picker: Picker | None,
    round_name: str = "",
) -> Iterator[Record]:
    """Yield the values of each line with a quantity, a name from `overrides` or a picked number.

    An epoch carries over to later lines:

        Epoch 7
        batch 10 loss 2.5

    So does a round, as in "Round number: 3", if `round_name` gives it a column.
    In Flower's closing history, a heading names the losses, which are those of its evaluation.
    """
    chosen = overrides.values()
    cost_names = [overrides[role] for role in COSTS if role in overrides]
    read_cells = by_shape(lambda line: LineReader(as_pairs(line, chosen), cost_names).read())
    epoch: Cells = {}
    current_round: Cells = {}
    heading = _Heading()
    history = None

    for number, whole_line in lines:
        text = whole_line[:MAX_LINE]
        if round_name:
            count, text = split_round(text)
            if count:
                current_round = {round_name: count}

        if history and (entry := FLOWER_ENTRY.search(whole_line, 0, MAX_LINE)):
            yield number, {f"{history[1]}_eval_loss": entry[1]} | current_round
            continue
        history = FLOWER_HISTORY.search(text)

        cells = picker.cells(number, whole_line) if picker else {}
        if cells or RELEVANT.search(text.lower()) or any(name in text for name in chosen):
            cells = read_cells(text) | cells

        if cells:
            epoch = _with_role(cells, "epoch") or epoch
        if not cells or not (_has_quantity(cells, chosen) or RELABELLED in cells):
            heading.read(text.lower())
            continue

        record = epoch | cells | current_round
        if heading.covers(current_round | epoch | _with_role(cells, "step")):
            record[TEST_HEADING] = "yes"
        yield number, record


def split_round(text: str) -> tuple[str, str]:
    """Return the round that a line names, or "", and the line without it."""
    text = OTHER_ROUND.sub(r"\g<0>_other", NOT_DATA.sub("", text))
    phrase = ROUND_PHRASE.search(text)
    return (phrase["count"].replace(",", ""), ROUND_PHRASE.sub(",", text)) if phrase else ("", text)


def _with_role(cells: Cells, role: str) -> Cells:
    return {name: value for name, value in cells.items() if role_of(name) == role}


def _has_quantity(cells: Cells, chosen: Collection[str]) -> bool:
    return any(role_of(name) in QUANTITIES or is_loss(name) or name in chosen for name in cells)


class _Heading:
    """Follows the lines that mention held-out data and have no quantity.

        running the test set
        step 10 loss 3.1

    Such a line covers the records that repeat the last step. It also covers the next record at any
    step, unless it is a result such as "test accuracy: 0.9".
    """

    def __init__(self) -> None:
        self.covers_next = False
        self.covers_repeats = False
        self.last_counters: Cells = {}

    def read(self, lowered: str) -> None:
        """Take note of a line without a quantity. Its last mention of a split counts."""
        splits = [split[0] for split in SPLIT.finditer(lowered)]
        if splits:
            self.covers_repeats = splits[-1] != "train"
            self.covers_next = self.covers_repeats and not RESULT.search(NOT_DATA.sub("", lowered))

    def covers(self, counters: Cells) -> bool:
        """Advance to a record with these counters, and return whether it is under a heading."""
        is_repeat = counters == self.last_counters
        is_covered = self.covers_next or (self.covers_repeats and is_repeat)
        self.last_counters = counters
        self.covers_next = False
        self.covers_repeats = is_covered and is_repeat
        return is_covered
