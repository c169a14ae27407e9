"""The source files of the four packages, and the modules that each imports."""

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = ("mpiddl", "mpiddl_extras", "theory", "bench")


def module_of(path: Path) -> str:
    """Import name of the file at `path`, relative to the root."""
    parts = path.with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


@cache
def import_nodes(text: str) -> list[ast.AST]:
    """The nodes of `text` that may import something. Several tests read every source file."""
    kinds = ast.Import, ast.ImportFrom, ast.Call
    return [node for node in ast.walk(ast.parse(text)) if isinstance(node, kinds)]


def imports(module: str, text: str, known: set[str], package: bool) -> Iterator[tuple[int, str]]:
    """Line and full name of every module that `text` imports, inside functions too."""
    for node in import_nodes(text):
        if isinstance(node, ast.Import):
            yield from ((node.lineno, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parents = module.split(".")[: len(module.split(".")) - node.level + package]
            base = ".".join([*(parents if node.level else []), *filter(None, [node.module])])
            for alias in node.names:
                inner = f"{base}.{alias.name}"
                yield node.lineno, inner if inner in known else base
        elif isinstance(node, ast.Call) and node.args and isinstance(node.args[0], ast.Constant):
            called = getattr(node.func, "attr", None) or getattr(node.func, "id", None)
            if called in ("import_module", "__import__"):
                yield node.lineno, str(node.args[0].value)


@cache
def sources() -> dict[Path, str]:
    paths = sorted(path for name in PACKAGES for path in (ROOT / name).rglob("*.py"))
    return {path.relative_to(ROOT): path.read_text("utf-8") for path in paths}
