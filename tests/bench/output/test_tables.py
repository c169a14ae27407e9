from io import BytesIO, TextIOWrapper
from math import inf, nan

import pytest
from rich.console import Console

from bench.harness.judge import Decision, Verdict
from bench.output.numbers import format_short, number
from bench.output.tables import plain_table, print_table
from bench.run.verdict_table import verdicts_table


def test_numbers_are_short_and_nan_is_a_dash():
    assert [number(x) for x in (1.0, -0.98765, nan, inf, 1e-20)] == [
        *("1", "-0.9877", "-", "inf", "1e-20"),
    ]


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0.0123456, "0.0123"),
        (1.0, "1"),
        (99.9, "99.9"),
        (99.96, "100"),
        (12345.6, "12,346"),
        (None, "-"),
        (nan, "-"),
    ],
)
def test_three_digits_are_shown_and_no_exponents_of_large_numbers(value, text):
    assert format_short(value) == text


def test_values_are_scaled_by_their_unit():
    assert format_short(0.0123, 1e-3) == "12.3"


@pytest.mark.parametrize("width", [60, 80, 100])
@pytest.mark.parametrize("outcome", Decision)
def test_a_verdict_shows_its_outcome_as_text(outcome, width):
    verdict = Verdict("a [claim]", "a theorem", 1.0, 0.5, 0.4, 0.6, outcome, "a reason " * 20)
    console = Console(width=width, file=open("/dev/null", "w"), record=True)
    console.print(verdicts_table([verdict]))
    text = console.export_text()
    for part in ("a [claim]", "a theorem: a reason", "[0.4, 0.6]", outcome.value):
        assert part in text
    assert max(map(len, text.splitlines())) <= width


@pytest.mark.parametrize("encoding", ["utf-8", "ascii"])
@pytest.mark.parametrize("is_terminal", [False, True])
def test_a_long_name_is_folded_only_in_a_terminal(is_terminal, encoding):
    name = "long name" * 200
    table = plain_table("name", "value")
    table.add_row(name, "1.5")
    file = TextIOWrapper(BytesIO(), encoding)
    print_table(Console(file=file, width=80, force_terminal=is_terminal), table)
    assert (name.encode() in file.buffer.getvalue()) != is_terminal
