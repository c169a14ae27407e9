"""The questions stand side by side: above the shared folders, and below `bench.run`."""

from pathlib import Path

import pytest

from bench.run.questions import NAMES
from tests.source_files import imports, module_of, sources

SHARED = ("harness", "output", "predictions", "report", "options", "question.py")


def wrong_imports(files):
    known = {module_of(path) for path in files}
    for path, text in files.items():
        if path.parts[0] == "bench" and path.parts[1] in (*NAMES, *SHARED):
            forbidden = tuple(f"bench.{name}." for name in {*NAMES, "run"} - {path.parts[1]})
            for _, name in imports(module_of(path), text, known, path.name == "__init__.py"):
                if f"{name}.".startswith((*forbidden, "mpiddl_extras.")):
                    yield f"{path} imports {name}"


@pytest.mark.slow
def test_no_question_and_no_shared_folder_imports_another_question_or_the_run():
    assert [*wrong_imports(sources())] == []


@pytest.mark.parametrize(
    ("path", "module"),
    [("laws", "bench.curves.rows"), ("rates", "bench.run.results"), ("report", "bench.laws.runs")],
)
def test_such_an_import_is_noticed(path, module):
    assert [*wrong_imports({Path("bench", path, "new.py"): f"import {module}"})]
