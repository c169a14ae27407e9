"""Read the code blocks and shell commands of a Markdown page."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

COURSE = Path(__file__).resolve().parents[1] / "docs/course"


def blocks(text: str, *languages: str) -> list[str]:
    """The fenced blocks of `text` in one of `languages`."""
    fenced = re.findall(r"^```(\w*)\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    return [body for language, body in fenced if language in languages]


def commands(text: str) -> Iterator[list[str]]:
    """The words of every command in the shell blocks of `text`."""
    for block in blocks(text, "bash", "sh", "shell", "console"):
        joined = block.replace("\\\n", " ")
        for row in joined.splitlines():
            for command in re.split(r"&&|\|\||[;|]", row.partition(" #")[0]):
                if words := shlex.split(command):
                    yield words


def has_numbers(text: str, *numbers: object) -> bool:
    """Whether `text` has these numbers in this order, whatever words stand between them."""
    written = iter(re.findall(r"\d+(?:\.\d+)?(?:e-?\d+)?", text))
    return all(str(number) in written for number in numbers)


def lesson(number: int) -> str:
    """The lesson that the course's first page links under this number."""
    (name,) = set(re.findall(rf"\(({number}-[\w-]+\.md)", (COURSE / "index.md").read_text("utf-8")))
    return (COURSE / name).read_text("utf-8")


def answers_to(title: str) -> str:
    """The section of the course's answers whose heading starts with `title`."""
    sections = (COURSE / "answers.md").read_text("utf-8").split("\n## ")
    (section,) = (section for section in sections if section.startswith(title))
    return section
