import json
from pathlib import Path

import pytest

from bench.output.files import why_unwritable, write


def test_json_round_trips_with_nan_as_null(tmp_path: Path):
    write(tmp_path / "a.json", {"x": [1, 2.5, float("nan")], "y": (float("inf"), "text", None)})
    assert json.loads((tmp_path / "a.json").read_text("utf-8")) == {
        "x": [1, 2.5, None],
        "y": [None, "text", None],
    }


def test_a_failed_write_leaves_the_old_file_and_no_other(tmp_path: Path):
    path = tmp_path / "a.json"
    write(path, 1)
    with pytest.raises(TypeError):
        write(path, object())
    assert json.loads(path.read_text("utf-8")) == 1
    assert list(tmp_path.iterdir()) == [path]


def test_a_failed_rename_leaves_nothing_behind(tmp_path: Path, monkeypatch):
    def refuse(*_: object) -> None:
        raise OSError("disk full")

    monkeypatch.setattr("os.replace", refuse)
    with pytest.raises(OSError, match="disk full"):
        write(tmp_path / "a.json", 1)
    assert not list(tmp_path.iterdir())


def test_ready_creates_an_empty_folder(tmp_path: Path):
    assert why_unwritable(tmp_path / "new" / "folder") is None
    assert not list((tmp_path / "new" / "folder").iterdir())


def test_an_unwritable_folder_is_named(tmp_path: Path):
    (tmp_path / "file").write_text("")
    assert str(tmp_path / "file") in str(why_unwritable(tmp_path / "file"))
    assert str(tmp_path / "file" / "x") in str(why_unwritable(tmp_path / "file" / "x"))
