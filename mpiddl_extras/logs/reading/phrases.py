"""The pattern of a named value, and the rewriting of other phrases into it.

`PAIR` finds a name followed by its value, as in "loss: 2.5". Training scripts also print values in
other ways, so `as_pairs` first rewrites these:

    printed                    rewritten
    12:30:05 loss 2.5          loss 2.5
    loss so far is 2.5         loss_so_far_is 2.5
    2.5 loss 0.4 acc           loss=2.5 acc=0.4
    [7, 10] loss 2.5           epoch=7 counter=10 loss 2.5
    [7][10/50] loss 2.5        epoch=7 [10/50] loss 2.5

`cells.LineReader` then reads the matches of `PAIR` from left to right.
"""

import re
from collections.abc import Collection
from itertools import pairwise
from typing import NamedTuple

from mpiddl_extras.logs.reading.names import (
    LOOSE_NUMBER,
    QUANTITIES,
    is_loss,
    is_other_metric,
    role_of,
)

MAX_PAIR = 100  # characters of a name and its value; a search from further back finds no more

# A decimal comma and a suffix belong to the number, so that they are not cut off in silence.
NUMBER = (
    r"[-+\u2212]?"  # a sign, which may be Unicode's minus
    r"(?:(?:\d+(?:,\d+){0,5}(?:\.\d*)?|\.\d+)"  # "2.5", "2,5", "12,500.0" or ".5"
    r"(?:e[-+]?\d+)?"  # an exponent
    r"(?-i:[kKM]\b|(?<=\.)#\w+)?"  # a suffix, as in "10k" or "1.#INF"
    r"|nan\b|inf(?:inity)?\b)"
)

# The parts of PAIR.
_NAME = (
    r"(?<![\w/.-])"  # not in the middle of a word or path
    r"(?:(?P<before>[a-z]+) )?"  # "train " in "train loss: 2.5"
    r"(?P<name>[a-z_][\w/.-]{0,60})"  # "loss" or "train/loss"
    r"(?:\(train\))?[\"']?"  # the end of "Iter(train)" or of "'loss'"
)
_NUMBER_VALUE = (
    r"(?: ?[:=] ?| |(?=\[))"  # what separates the name from the number
    r"(?:[\[(\"'] ?|(?:tensor|array|np\.float\d\d)\(\[?)?"  # a bracket, a quote or "tensor("
    rf"(?P<value>{NUMBER})"
    r"(?: ?/ ?(?P<total>\d[\d,]*))?"  # "/500" in "Step [10/500]"
)
_WORD_VALUE = r"(?:=|: [\"'])(?P<word>[a-z][\w-]*)"  # "=val" in "split=val"
_BARE_COUNTER = (
    r"(?<![\w/.,-])"  # not in the middle of a word, path or number
    r"(?P<count>\d[\d,]{0,18}) ?/ ?(?P<end>\d[\d,]{0,18})"  # "10/500"
    r"(?![\w/.])"
)
PAIR = re.compile(f"{_NAME}(?:{_NUMBER_VALUE}|{_WORD_VALUE})|{_BARE_COUNTER}", re.IGNORECASE)

# What `as_pairs` removes or rewrites.
COLOUR = re.compile(r"\x1b\[[\d;]*[A-Za-z]")
NOT_DATA = re.compile(
    rf"{COLOUR.pattern}|\x08"  # colours and backspaces
    r"|(?<![\d/])(\d{4}[-/]\d\d?[-/]\d\d?|\d\d?/\d\d?/\d{2,4}"  # dates
    r"|\d\d/\d\d,? \d\d:\d\d(:\d\d)?|\d\d?:\d\d:\d\d([.,]\d+)?)"  # times of day
)
RANK = re.compile(r"\[rank(?=\d)")  # PyTorch's prefix "[rank0]:"
SENTENCE = re.compile(rf"(?i)loss( [a-z]+){{1,4}} (is|was)(?=:? {NUMBER})")  # "loss so far is 2.5"
EPOCH_WITH_COUNTER = re.compile(r"^\[ ?(\d+), (\d+)\]")  # "[7, 10]"
EPOCH_BEFORE_COUNTER = re.compile(  # "[7][10/50]" or "Train: 7 [10/50"
    r"(?:\[ ?|(?<=Train:) )"  # "[", or the space after "Train:"
    r"(\d+)"  # the epoch
    r"(?:(?:/\d+)?\])?"  # "]" or "/90]"
    r"(?= ?\[ ?\d+ ?/)"  # "[10/" must follow
)
ADJECTIVE = "train|training|mean|avg|average|total|val|valid|validation|test|eval"
NUMBER_AND_NAME = rf"({NUMBER})(%?) ((?:(?:{ADJECTIVE}) )?[a-z][\w/]*+)"  # "2.5 train loss"
NUMBERS_FIRST = re.compile(
    r"(?i)(?<![\w/.,:=-])(?=\S)"  # not in a word or number, nor directly after ":" or "="
    rf"(?: ?{NUMBER_AND_NAME}){{2,20}}+"  # "2.5 loss 0.4 acc"
    rf"(?!( [a-z]\w*)?( ?[:=]|[ \[(]+{NUMBER}))"  # and no value follows the last name
)


class _NumberAndName(NamedTuple):
    """The groups of NUMBER_AND_NAME; "91% acc" has "91", "%" and "acc"."""

    number: str
    percent: str
    name: str


def as_pairs(text: str, chosen: Collection[str]) -> str:
    """Return a line in which PAIR finds each value. `chosen` are the names of --column."""
    line = " ".join(NOT_DATA.sub("", text).split())
    line = RANK.sub("[rank ", line)
    line = SENTENCE.sub(lambda sentence: sentence[0].replace(" ", "_"), line)
    line = NUMBERS_FIRST.sub(lambda phrase: _names_first(phrase, chosen), line)
    if "[" not in line:  # saves two searches in most lines
        return line
    line = EPOCH_WITH_COUNTER.sub(r"epoch=\1 counter=\2", line)
    return EPOCH_BEFORE_COUNTER.sub(r" epoch=\1 ", line)


def _names_first(phrase: re.Match[str], chosen: Collection[str]) -> str:
    """Rewrite a phrase in which a loss stands between two numbers.

    For example:

        step 10: 2.5 loss 0.4 acc     (numbers before their names)
        step 10 17.5 loss 2.5 done    (a loose number before a named one)
    """
    text = phrase[0]
    matches = list(re.finditer(NUMBER_AND_NAME, text, re.IGNORECASE))
    pairs = [_NumberAndName(*match.groups()) for match in matches]
    if _has_name_before(phrase.string, phrase.start() + len(pairs[0].number)):
        return text  # the names come first already

    # Find the first loss or other quantity. Its value is `number` or `following.number`.
    for match, ((number, percent, name), following) in zip(matches, pairwise(pairs), strict=False):
        if role_of(name) in ("step", "epoch"):  # "17.5 step 10 loss 2.5 done"
            return text
        if percent or not (is_loss(name) or role_of(name) in QUANTITIES):
            continue
        before, after = text[: match.start()], text[match.end() :]

        # The user has chosen: name both numbers, which become the columns "loss" and "loss#2".
        if name in chosen or f"{name}#2" in chosen:
            return f"{before}{name} {number} {name}{after}"

        # The numbers come first if the last word needs one, or if the loss would be an integer.
        if _is_metric(pairs[-1].name) or following.number.isdigit():
            return "".join(f" {pair.name}={pair.number}" for pair in pairs)

        # Otherwise the loss follows its name. The number before it is kept for a refusal.
        return f"{before}, {LOOSE_NUMBER}={number}, {name}{after}"
    return text


def _has_name_before(line: str, end: int) -> bool:
    """Whether the number that ends at `end` has a name before it, like 10 in "step 10 loss"."""
    return any(pair.end() == end for pair in PAIR.finditer(line, end - MAX_PAIR, end))


def _is_metric(name: str) -> bool:
    """Whether a closing word names a number. "best" is a remark on the loss."""
    return is_loss(name) or (is_other_metric(name) and name != "best")
