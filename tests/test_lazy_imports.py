"""A lazy name keeps its first value, so a test must patch the module that uses it.

A patch of the module that defines it would either do nothing, or stay for all later tests.
"""

import ast
from functools import cache

import pytest

from tests.source_files import ROOT, import_nodes, sources

pytestmark = pytest.mark.slow


@cache
def lazy_names():
    return {
        f"{node.module}.{alias.name}"
        for text in sources().values()
        for node in import_nodes(text)
        if isinstance(node, ast.ImportFrom) and node.is_lazy
        for alias in node.names
    }


def patched_names(text):
    """Return the full names that `text` replaces with `setattr`."""
    nodes = import_nodes(text)
    full_names = {
        alias.asname or alias.name: ".".join(filter(None, [vars(node).get("module"), alias.name]))
        for node in nodes
        if not isinstance(node, ast.Call)
        for alias in node.names
    }
    patched = set()
    for node in nodes:
        if isinstance(node, ast.Call) and ast.unparse(node.func).endswith(".setattr"):
            owner, name = (ast.unparse(argument).strip("'") for argument in node.args[:2])
            is_full_name = isinstance(node.args[0], ast.Constant)
            patched.add(owner if is_full_name else f"{full_names.get(owner, owner)}.{name}")
    return patched


def test_no_test_patches_the_definition_of_a_lazy_name():
    files = {path: path.read_text("utf-8") for path in ROOT.glob("tests/**/*.py")}
    found = {
        f"{path.relative_to(ROOT)}: {name}"
        for path, text in files.items()
        if "setattr" in text
        for name in patched_names(text) & lazy_names()
    }
    assert not found, "\n".join(sorted(found))


@pytest.mark.parametrize(
    "text",
    [
        "from mpiddl import trainer\nmonkeypatch.setattr(trainer, 'Trainer', None)",
        "import mpiddl.trainer as module\nmonkeypatch.setattr(module, 'Trainer', None)",
        "monkeypatch.setattr('mpiddl.trainer.Trainer', None)",
    ],
)
def test_such_a_patch_is_found(text):
    assert patched_names(text) & lazy_names() == {"mpiddl.trainer.Trainer"}
