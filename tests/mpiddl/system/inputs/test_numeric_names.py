"""A first row of years or wavelengths is the header, and a first sample is not."""

from pathlib import Path

import pytest

from mpiddl.system.inputs.tables import decode, parse_table

RATES = [f"land{k},{5 + k % 3}.5,{4 + k % 5}.25,{7 - k % 4}.1" for k in range(12)]
COUNTS = [f"land{k},{3**k},{5 * 2**k},{7 * 3**k}" for k in range(12)]
SPECTRA = [row.partition(",")[2] for row in RATES]


def parsed(first, rows):
    return parse_table(Path("table"), "\n".join([first, *rows]), max_rows=100, max_cells=1000)


@pytest.mark.parametrize(
    ("first", "rows"),
    [
        ("country,2019,2020,2021", RATES),
        ("country,2020,2010,1995", COUNTS),
        (",2019,2020,2021", RATES),
        ("sample,400.5,402.5,404.5", RATES),
        ("900,902,904", SPECTRA),
    ],
)
def test_years_and_wavelengths_are_names(first, rows):
    table = parsed(first, rows)
    assert table.header == tuple(first.split(","))
    assert len(table.cells) == len(rows)
    assert "as column names" in table.notices[0]


@pytest.mark.parametrize(
    ("first", "rows", "is_doubtful"),
    [
        ("land,4.19,6.2,5.21", RATES, False),
        ("5,6,7", SPECTRA, False),
        ("0,900.5", [f"{k},{1 / k}" for k in range(1, 12)], False),
        ("Ann,1905,1990", [f"name{k},{1900 + k},{1980 + k}" for k in range(12)], False),
        ("land,5,6,7", RATES, True),
        ("straggler,2000", [row.rsplit(",", 2)[0] for row in RATES], True),
        ("size,64,128,512", RATES, True),
    ],
)
def test_a_first_sample_is_data_and_a_doubtful_one_gets_a_notice(first, rows, is_doubtful):
    table = parsed(first, rows)
    assert len(table.cells) == len(rows) + 1
    assert bool(table.notices) == is_doubtful


def test_only_a_lone_byte_a0_is_a_space():
    assert decode(Path("table"), b"1\xa0000") == "1\xa0000"
    assert decode(Path("table"), "\N{HIRAGANA LETTER A}".encode("shift_jis")) == r"\x82\xa0"
    assert decode(Path("table"), rb"C:\xa0") == r"C:\xa0"
