"""A fixture that reads a text as a log file."""

import pytest

from mpiddl_extras.logs.reading.reader import read_log


@pytest.fixture
def read(tmp_path):
    def read(text, name="log.txt", options=(), **columns):
        (tmp_path / name).write_text(text, "utf-8")
        return read_log([tmp_path / name], columns, **dict(options))

    return read
