"""A small HTML builder that escapes everything except `Markup`."""

import shlex
from collections.abc import Iterable, Mapping, Sequence
from html import escape
from pathlib import Path
from typing import Any
from urllib.parse import quote


class Markup(str):
    """A piece of HTML that needs no escaping."""

    __slots__ = ()


type Piece = str | None
STYLE = (Path(__file__).parent / "style.css").read_text("utf-8")
VOID = frozenset({"br", "img", "link", "meta"})  # elements without a closing tag


Section = tuple[str, str, Markup]  # its HTML id, its title and its content


def join(pieces: Iterable[Piece]) -> Markup:
    """Concatenate `pieces`, escaping plain text and skipping None."""
    escaped = (piece if isinstance(piece, Markup) else escape(piece) for piece in pieces if piece)
    return Markup("".join(escaped))


def element(name: str, /, *content: Piece, **attributes: str | float | bool | None) -> Markup:
    """Return the HTML element `name` containing `content`.

    Keywords become attributes: `class_` is class and `aria_label` is aria-label. True gives an
    attribute without a value; None and False omit it.
    """
    start = name
    for key, value in attributes.items():
        if value is None or value is False:
            continue
        start += " " + key.rstrip("_").replace("_", "-")
        if value is not True:
            start += f'="{escape(str(value))}"'
    return Markup(f"<{start}>" if name in VOID else f"<{start}>{join(content)}</{name}>")


def document(title: str, *body: Piece) -> str:
    """Return a self-contained page with the report's style."""
    head = element(
        "head",
        element("meta", charset="utf-8"),
        element("meta", name="viewport", content="width=device-width, initial-scale=1"),
        element("meta", name="color-scheme", content="light dark"),
        element("title", title),
        element("style", Markup(STYLE)),
    )
    return f"<!DOCTYPE html>\n{element('html', head, element('body', *body), lang='en')}\n"


def intro(*content: Piece) -> Markup:
    """Return the paragraph that introduces a section."""
    return element("p", *content, class_="about")


def figure(title: Piece, content: Piece, *caption: Piece) -> Markup:
    """Return a figure with a title above `content` and a caption below it."""
    return element("figure", element("h4", title), content, element("figcaption", *caption))


def unfinished_page(rows: Sequence[Mapping[str, Any]], folder: Path) -> str:
    """Return the page of a run in progress: the verdicts so far, without plots."""
    items = (element("li", f"{row['verdict']}: {row['name']} on {row['problem']}") for row in rows)
    command = element("code", f"python -m mpiddl bench report {shlex.quote(str(folder))}")
    notice = element("p", "This run has not finished. To plot the rows below, run ", command)
    return document("mpiddl bench", element("h1", "mpiddl bench"), notice, element("ul", *items))


def rate_anchor(method: str) -> str:
    """Return the id of a method's row in the table of rates, to which other sections link."""
    return f"rate/{quote(method, errors='backslashreplace')}"
