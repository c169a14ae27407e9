"""Lead from the published name of an algorithm, such as DIGing, to the code that cites it."""

import ast
import inspect
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from mpiddl.errors import ConfigurationError
from mpiddl.recipes import recipes
from mpiddl.registry import fold_name
from mpiddl.variant.spelling import REGISTRIES, split

MAX_MENTIONS = 5  # a word that more algorithms share, such as "gradient", names none of them
PROGRAMS = Path(__file__).parents[1] / "reference"  # which are read: importing one starts MPI
SOURCE_FIELD = re.compile(r"^Source .*(?:\n +.*)*", re.MULTILINE)
VARIANT_FIELD = re.compile(r"^Variant +(.*)", re.MULTILINE)


def mentions_of(typed: str, closest: str, rules: Mapping[str, object]) -> str:
    """Return a sentence with the algorithms that mention an unknown name, or "".

    It replaces a `closest` name that only looks alike, but not one that contains what was typed.
    """
    if fold_name(typed) in fold_name(closest):
        return ""

    letters = map(re.escape, fold_name(typed))
    pattern = re.compile(rf"(?<![\w-]){'[-_ ]?'.join(letters)}(?![\w-])", re.IGNORECASE)
    found = []
    for name, text in _descriptions(rules):
        if pattern.search(" ".join(text.split())):
            summary = text.partition("\n")[0].rstrip(".")
            found.append(f"{name} ({summary})")

    if not 0 < len(found) <= MAX_MENTIONS:
        return ""
    return f"It is mentioned by the following, which may differ from it: {'; '.join(found)}. "


def _descriptions(rules: Mapping[str, object]) -> Iterator[tuple[str, str]]:
    """Yield each algorithm's name, with a text that has its summary line and its citations."""
    for name, rule in rules.items():
        yield f"the rule {name}", inspect.getdoc(rule) or ""

    variants = {}
    for name in recipes:
        yield f"recipe:{name}", inspect.getdoc(recipes[name]) or ""
        with suppress(ConfigurationError):  # a plugin's recipe may need an option
            variants[name] = str(recipes.parse(name))

    # A part such as asp does not run alone, so it comes with the plainest recipe that has it.
    plainest_first = sorted(variants, key=lambda recipe: len(variants[recipe]))
    for position, registry in enumerate(REGISTRIES):
        parts = {x: re.findall(r"\w+", split(variants[x])[position]) for x in plainest_first}
        for name in registry:
            example = next((f", as in recipe:{x}" for x in parts if name in parts[x]), "")
            header = inspect.getdoc(inspect.getmodule(registry[name])) or ""
            lines = [header.partition("\n")[0], *SOURCE_FIELD.findall(header)]
            yield f"the {registry.kind} {name}{example}", "\n".join(lines)

    for path in sorted(PROGRAMS.glob("*.py")):
        header = ast.get_docstring(ast.parse(path.read_bytes())) or ""
        if variant := VARIANT_FIELD.search(header):
            name = f"the program mpiddl.reference.{path.stem}, which runs {variant[1]!r}"
            yield name, "\n".join([header.partition("\n")[0], path.stem])
