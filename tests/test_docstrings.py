"""What the guides teach has an example in its docstring, and every example prints what it says."""

import ast
import json
import re
import runpy
from importlib.util import find_spec

import pytest

from tests.launcher import ROOT, launch, mpirun

pytestmark = pytest.mark.slow

API = runpy.run_path(str(ROOT / "docs/scripts/api.py"))
GUIDES = ("README.md", "docs/course/*", "docs/*.md")
PROMPT = ">>> "
# Examples initialize MPI and write files, so they get a process and folders of their own. They see
# only the imports that api.md states, and none of their module's names.
RUNNER = """
import doctest, json, os, pathlib, sys, tempfile

folder, imports = sys.argv[1:]
runner = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS)
for place, text in json.loads(pathlib.Path(folder, "examples.json").read_text()).items():
    os.chdir(tempfile.mkdtemp(dir=folder))
    names = {"__name__": "__main__"}
    exec(imports, names)
    runner.run(doctest.DocTestParser().get_doctest(text, names, place, None, 0))
print(runner.failures, "failed")
"""
IMPORTS = "import mpiddl, numpy as np"

needs_mpirun = pytest.mark.skipif(mpirun() is None, reason="no mpirun")
needs_torch = pytest.mark.skipif(find_spec("torch") is None, reason="no PyTorch")


def examples():
    """Yield the place and the text of each docstring that has an example."""
    for package in ("mpiddl", "mpiddl_extras", "theory", "bench"):
        for file in sorted((ROOT / package).rglob("*.py")):
            source = file.read_text("utf-8")
            if PROMPT in source:
                for node in ast.walk(ast.parse(source)):
                    if isinstance(node, ast.Constant) and PROMPT in str(node.value):
                        yield f"{file}:{node.lineno}", node.value


def run(docstrings, folder, imports=IMPORTS):
    """Return doctest's report, followed by the number of failures."""
    (folder / "examples.json").write_text(json.dumps(docstrings), "utf-8")
    job = launch(1, ["-c", RUNNER, str(folder), imports], limit=600)
    assert job.code == 0, job.all
    return job.out


@needs_mpirun
@pytest.mark.parametrize("with_torch", [False, pytest.param(True, marks=needs_torch)])
def test_examples_print_what_they_say(tmp_path, with_torch):
    docstrings = {place: text for place, text in examples() if ("torch." in text) == with_torch}
    assert docstrings
    report = run(docstrings, tmp_path, f"{IMPORTS}, torch" if with_torch else IMPORTS)
    assert report == "0 failed\n", report


@needs_mpirun
def test_a_wrong_output_and_a_name_of_another_example_fail(tmp_path):
    docstrings = {"wrong": ">>> x = 1\n>>> x\n2", "incomplete": ">>> x\n1"}
    assert run(docstrings, tmp_path).endswith("\n2 failed\n")


def guides():
    """Yield the text of the guides, and the cells of their notebooks without the outputs."""
    for pattern in GUIDES:
        for file in ROOT.glob(pattern):
            if file.suffix == ".md" and file != API["PAGE"]:
                yield file.read_text("utf-8")
            elif file.suffix == ".ipynb":
                for cell in json.loads(file.read_text("utf-8"))["cells"]:
                    yield "".join(cell["source"])


def called_without_example(text):
    """Yield the supported functions and classes that `text` calls and that have no example."""
    for _, module, name, _ in API["supported"]():
        if re.search(rf"\b{name}(\.\w+)?\(", text):
            _, node = API["definition"](module, name)
            if isinstance(node, ast.FunctionDef | ast.ClassDef):
                if PROMPT not in (ast.get_docstring(node) or ""):
                    yield name


def test_what_the_guides_call_has_an_example():
    text = "\n".join(guides())
    assert "mpiddl.Trainer(" in text
    assert list(called_without_example(text)) == []


def test_a_call_without_an_example_is_found():
    text = "mpiddl.simulate(job), a `Bucket`, Deadlock() and BucketPlan.from_groups(layout, [])"
    assert list(called_without_example(text)) == ["Deadlock", "BucketPlan"]
