"""The named values of one printed line.

Names stay as they are written, so that the lines of different print statements fill different
columns. A counter without a name, as in a progress bar, is called "counter".
"""

import re
from collections.abc import Collection

from mpiddl_extras.logs.reading.names import (
    COSTS,
    HELD_OUT,
    OTHER_METRIC,
    QUANTITIES,
    is_held_out,
    is_loss,
    role_of,
    unique_name,
)
from mpiddl_extras.logs.reading.phrases import PAIR
from mpiddl_extras.logs.reading.units import UNIT

SPLIT = re.compile(rf"(?<![a-z])train|{HELD_OUT.pattern}")
SPLIT_NAME = rf"(?<![\w/.])(train|{HELD_OUT.pattern})(ing)?([ _](set|data(set)?|split))?(?![\w/])"
SPLIT_TAG = re.compile(rf" ?[(\[]{SPLIT_NAME}[)\]]")  # "(val)"
CLOSING_TAG = re.compile(rf"{SPLIT_TAG.pattern}$")
SPLIT_PHRASE = re.compile(rf" \(?(on|for|over) (the )?{SPLIT_NAME}")  # "on the test set"
CLOSING_SPLIT = re.compile(rf"{SPLIT_NAME}\W*$")  # "| valid"
ANNOUNCEMENT = re.compile(r"(?<!train)ing\b|\b(next|best|saved|start|run)\b")  # "running test"
SUMMARY = re.compile(r"\b(summary|finished|done|completed?|end of|final|saved|saving)\b")
QUALIFIER = re.compile(  # makes another thing of a known name, as in "warmup steps"
    r"(?i)per|total|max|num|warmup|skipped|nan|best|micro|remaining|data"
)
THOUSANDS = re.compile(r"[1-9]\d{0,2}(,\d{3})+")  # "12,500"
REMARK = re.compile(r"(?<![\w/?])[^\W\d]+(?![\w/])")  # a word, but no part of a path or of "it/s"
UNIT_TEXT = re.compile(  # what belongs to a time or size; " h=3" and " min 0.1" are other values
    rf"(?i)(?: ?(?:{UNIT})(?: ?[\d.]+ ?(?:{UNIT}))*\b(?!=|:? -?\d))?(?:[\w/]|:\d)*"
)


class LineReader:
    """Reads the values of a line from left to right. `cost_names` are those that keep a unit."""

    def __init__(self, line: str, cost_names: Collection[str]) -> None:
        self.line = line
        self.lowered = line.lower()
        self.cost_names = cost_names
        self.closing_tag = CLOSING_TAG.search(self.lowered)
        self.position = 0  # the end of the last value
        self.cells: dict[str, str] = {}
        # What the words so far say about a loss that follows them:
        self.is_held_out = bool(self.closing_tag and is_held_out(self.closing_tag[0]))
        self.is_summary = False

    def read(self) -> dict[str, str]:
        """Return the named values, the words before them as `prefix`, and others as `suffix`."""
        remarks = []
        for pair in PAIR.finditer(self.line):
            if self.cells:
                remarks += REMARK.findall(self.line, self.position, pair.start())
            else:  # such as the [G] and [D] of two models
                self.cells["prefix"] = " ".join(re.findall(r"[^\W\d]+", self.line[: pair.start()]))
            self._add(pair)
        remarks += REMARK.findall(self.line, self.position)
        if remarks:
            self.cells["suffix"] = " ".join(remarks)
        if split := self._closing_split():
            self.cells.setdefault("split", split)
        return self.cells

    def _add(self, pair: re.Match[str]) -> None:
        """Store one match of PAIR as a cell, and note what the words up to it say."""
        phrase = self.lowered[self.position : pair.end()]
        self.position = pair.end()
        for split in SPLIT.finditer(phrase):
            self.is_held_out = split[0] != "train"
        if SUMMARY.search(phrase):
            self.is_summary = True

        name = name_of(pair)
        value = pair["value"] or pair["word"] or pair["count"].rstrip(",")
        total = pair["total"] or pair["end"]
        if total and _is_bare_counter(name, value):
            name = "counter_" if "counter" in self.cells else "counter"
        if is_loss(name):
            name = self._name_of_loss(name)
        elif role_of(name) not in QUANTITIES and THOUSANDS.fullmatch(value):
            value = value.replace(",", "")
        if role_of(name) in COSTS or name in self.cost_names:
            value += self._read_unit()

        if name in self.cells and "best" in phrase:  # "loss 2.5 | best: loss 2.1"
            return
        if pair["word"] and (role_of(name) or is_loss(name)):  # "loss=mse" is a setting
            return
        name = unique_name(name, self.cells)
        if name not in self.cells:
            self.cells[name] = value
            if total and role_of(name) == "step":
                self.cells[f"end of {name}"] = total.replace(",", "")

    def _name_of_loss(self, name: str) -> str:
        """Rename a loss that the words before it, or directly after it, set apart from training.

        For example:

            step 10 loss 3.1 on the test set       ("val loss")
            Epoch finished at step 10, loss 2.8    ("summary loss")
        """
        label = SPLIT_PHRASE.match(self.lowered, self.position)
        if self.closing_tag and not label:  # otherwise a tag comes before its loss
            label = SPLIT_TAG.match(self.lowered, self.position)
        if label:
            self.is_held_out = is_held_out(label[0])
        if self.is_held_out:
            return name if is_held_out(name) else f"val {name}"
        return f"summary {name}" if self.is_summary else name

    def _read_unit(self) -> str:
        """Return the rest of a time or size, such as "h 5m" after the 1 of "time 1h 5m"."""
        unit = UNIT_TEXT.match(self.line, self.position)
        if not unit:
            return ""
        self.position = unit.end()
        return unit[0]

    def _closing_split(self) -> str:
        """Return the last word if it labels the line, as in the first line but not the others.

        For example:

            step 10 loss 3.1 | valid
            step 10 loss 2.5, running validation
            step 10 loss 2.5 val_acc 0.9 on the test set
        """
        label = CLOSING_SPLIT.search(self.lowered, self.position)
        if not label or ANNOUNCEMENT.search(self.lowered, self.position):
            return ""
        return "" if any(map(is_held_out, self.cells)) else label[1]


def name_of(pair: re.Match[str]) -> str:
    """Return the name of a value, with the word before it unless that is a mere neighbour.

    For example:

        INFO step 10 split=val        ("step" and "split")
        global step 10 kl loss 2.5    ("global step" and "kl loss")
    """
    name = pair["name"] or ""
    before = pair["before"]
    if not before or pair["word"]:
        return name
    both = re.sub(r"(?i)^valid(ation)? ", "val ", f"{before} {name}")
    is_complete = role_of(name) not in (None, "loss", "distance")  # "edit distance" is another
    if is_complete and not role_of(both) and not QUALIFIER.fullmatch(before):
        return name
    return both


def _is_bare_counter(name: str, value: str) -> bool:
    """Whether a fraction counts progress, and the word before it is not its name.

    For example:

        Train: [10/500] loss 2.5/2.8 accuracy 91/100    (only the first)
    """
    return "." not in value and not role_of(name) and not OTHER_METRIC.search(name.lower())
