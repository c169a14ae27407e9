"""The docstring of each folder of the source is a map of its files."""

import ast
import re
from pathlib import Path

import pytest

from tests.source_files import PACKAGES, ROOT

FOLDERS = sorted(
    path.parent.relative_to(ROOT).as_posix()
    for package in PACKAGES
    for path in (ROOT / package).rglob("__init__.py")
)


def faults(folder: Path) -> tuple[set[str], set[str]]:
    """Return the files that the folder's map omits, and those that it names in vain.

    A map names a file as name.py, `name` or name/, or in the first column of a list. A file that
    registers a component may be omitted, since its registry lists it.
    """
    text = ast.get_docstring(ast.parse((folder / "__init__.py").read_text("utf-8"))) or ""
    files = {path.stem: path for path in folder.glob("[!_]*.py")}
    files |= {path.parent.name: path for path in folder.glob("*/__init__.py")}

    named = set(re.findall(r"(?<![\w/])([a-zA-Z]\w*)\.py\b", text))
    for paragraph in text.split("\n\n"):
        rows = re.findall(r"^ *([a-z]\w*(?:, \w+)*)  ", paragraph, re.MULTILINE)
        column = {name for row in rows for name in row.split(", ")}
        if len(column & files.keys()) > len(column) / 2:  # other lists are of other things
            named |= column

    quoted = set(re.findall(r"(\w+)[`/]", text))
    omitted = {
        name
        for name in files.keys() - named - quoted
        if not re.search(r"^@(\w+\.)?register\(", files[name].read_text("utf-8"), re.MULTILINE)
    }
    return omitted, named - files.keys()


@pytest.mark.parametrize("folder", FOLDERS)
def test_a_map_names_exactly_the_files_of_its_folder(folder):
    assert faults(ROOT / folder) == (set(), set())


def test_an_omitted_file_and_one_that_has_left_are_noticed(tmp_path):
    (tmp_path / "__init__.py").write_text('"""See gone.py.\n\na, b  these\nleft  that\n"""')
    for name in "a", "b", "new":
        (tmp_path / f"{name}.py").touch()
    assert faults(tmp_path) == ({"new"}, {"gone", "left"})
