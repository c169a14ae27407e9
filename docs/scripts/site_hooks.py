"""MkDocs hooks that turn pages written for GitHub into a site that needs no other server.

The README is the home page. A linked source file, folder or other page outside the manual becomes a
page under `source/`. Formulas become MathML, which browsers typeset themselves. A notebook becomes
a page with its stored outputs.
"""

# Only `make docs` installs MkDocs.
# mypy: disable-error-code="import-not-found"

import html
import json
import os
import re
from pathlib import Path
from typing import Any

from latex2mathml.converter import convert
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files

CODE_OR_LINK = re.compile(r"^```.*?^```|`[^`\n]*`|\]\((?P<path>[^()\s#:]+)(?=[#)])", re.M | re.S)
MATH_FENCE = re.compile(r"^```math\n(.*?)^```", re.M | re.S)
FORMULA = re.compile(r'<(span|div) class="arithmatex">\\[(\[](.*?)\\[)\]]</\1>', re.S)
AS_THEY_ARE = ".md", ".png", ".csv"  # MkDocs renders or copies these


def site_path(path: Path, docs: Path) -> Path:
    """Return the place of a file or folder of the repository among the site's sources."""
    if path.is_relative_to(docs) and path.suffix in AS_THEY_ARE:
        return path.relative_to(docs)
    if path == docs.parent / "README.md":
        return Path("index.md")
    if path.suffix == ".ipynb":
        return path.relative_to(docs).with_suffix(".md")
    name = path.relative_to(docs.parent).as_posix().lstrip(".")  # MkDocs omits hidden files
    return Path("source", f"{name}.md")


def output_markdown(output: dict[str, Any]) -> str:
    """Return the richest form of a cell's output."""
    forms = output.get("data") or {"text/plain": output["text"]}
    if "text/html" in forms:
        return "".join(forms["text/html"])
    if "text/markdown" in forms:
        return "".join(forms["text/markdown"])
    return f"```text\n{''.join(forms['text/plain']).rstrip()}\n```"


def notebook_markdown(path: Path) -> str:
    """Return a notebook's cells and their stored outputs as a page; nothing is executed."""
    parts = []
    for cell in json.loads(path.read_text("utf-8"))["cells"]:
        source = "".join(cell["source"])
        parts.append(f"```python\n{source}\n```" if cell["cell_type"] == "code" else source)
        parts += map(output_markdown, cell.get("outputs", []))
    parts.append(f'<a href="{path.name}" download>Download this notebook</a>')
    return "\n\n".join(parts)


def markdown_of(path: Path, docs: Path) -> str:
    """Return a page as it is, a folder as a list of its modules, and another file as a listing."""
    if path.suffix == ".md":
        return path.read_text("utf-8")
    if path.suffix == ".ipynb":
        return notebook_markdown(path)
    if path.is_dir():
        modules = sorted(module.name for module in path.glob("*.py"))
        body = "\n".join(f"- [`{name}`]({path.name}/{name})" for name in modules)
    else:
        body = f"````{path.suffix[1:]}\n{path.read_text('utf-8')}\n````"
    return f"# `{path.relative_to(docs.parent)}`\n\n{body}"


def relink(page: Path, docs: Path) -> tuple[str, list[Path]]:
    """Return the Markdown of `page` with links within the site, and the paths that it links."""
    targets = []

    def replace(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (page.parent / match["path"]).resolve()
        if not target.exists():
            raise PluginError(f"{page} links {match['path']}, which does not exist")
        targets.append(target)
        return "](" + os.path.relpath(site_path(target, docs), site_path(page, docs).parent)

    return CODE_OR_LINK.sub(replace, markdown_of(page, docs)), targets


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add a page for everything that the manual links, directly or through other pages."""
    docs = Path(config.docs_dir).resolve()
    pages = [docs / file.src_uri for file in files.documentation_pages()]
    pages += docs.parent.glob("README.md")
    for page in pages:  # the list grows
        text, targets = relink(page, docs)
        name = site_path(page, docs).as_posix()
        if file := files.get_file_from_path(name):
            file.content_string = text
        else:
            files.append(File.generated(config, name, content=text))
        for target in targets:
            if target not in pages and site_path(target, docs).suffix == ".md":
                pages.append(target)


def on_page_markdown(markdown: str, **_: object) -> str:
    """Spell GitHub's formula blocks as Python-Markdown expects them."""
    return MATH_FENCE.sub(r"$$\n\1$$", markdown)


def on_page_content(content: str, **_: object) -> str:
    """Typeset the formulas, and unescape the bars in the code of a table."""

    def typeset(match: re.Match[str]) -> str:
        tag, formula = match.groups()
        formula = re.sub(r"\\[lr]Vert", r"\\|", html.unescape(formula))  # else the bars stretch
        mathml = convert(formula, display="block" if tag == "div" else "inline")
        if "\\" in mathml:
            raise PluginError(f"a command in this formula is unknown: {formula}")
        return f'<{tag} class="formula">{mathml}</{tag}>'

    content = re.sub(r"<td>.*</td>", lambda cell: cell[0].replace(r"\|", "|"), content)
    return FORMULA.sub(typeset, content)


def on_post_build(config: MkDocsConfig) -> None:
    """Take the listings of modules out of the search, where they would bury the manual."""
    path = Path(config.site_dir, "search/search_index.json")
    index = json.loads(path.read_text("utf-8"))
    index["docs"] = [entry for entry in index["docs"] if ".py.html" not in entry["location"]]
    path.write_text(json.dumps(index), "utf-8")
