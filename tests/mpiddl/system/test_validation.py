"""The shared checks of numeric options."""

from math import inf, nan

import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.system.validation import check_integer, check_interval


@pytest.mark.parametrize(
    ("interval", "valid"),
    [("(0, 1)", [0.5]), ("(0, 1]", [0.5, 1]), ("[0, 1)", [0, 0.5]), ("[1, 2)", [1, 1.5])],
)
def test_an_interval_includes_only_its_closed_ends(interval, valid):
    for value in valid:
        check_interval(value, interval, "x requires y", "x:1")
    others = [value for value in (-1, 0, 0.5, 1, 1.5, 2) if value not in valid]
    for value in [*others, nan, inf, True, False, "0.5", None]:
        with pytest.raises(ConfigurationError) as error:
            check_interval(value, interval, "x requires y", "x:1")
        assert str(error.value) == f"x requires y in {interval}, got {value!r}: use x:1"


@pytest.mark.parametrize("value", [0, 1.0, True, "1", None])
def test_an_integer_is_an_int_that_reaches_the_minimum(value):
    check_integer(1, 1, "x requires an integer", "x:1")
    with pytest.raises(ConfigurationError) as error:
        check_integer(value, 1, "x requires an integer", "x:1")
    assert str(error.value) == f"x requires an integer of at least 1, got {value!r}: use x:1"
