"""Run the commands of papers.md that use bundled data, and draw the page's figures."""

import json
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np

from mpiddl.system.saving import atomic_write, save_text
from mpiddl_extras.rules.runs.figure import as_bytes
from mpiddl_extras.rules.runs.ranking import RuleComparison

DOCS = Path(__file__).parents[1]


def blocks(language: str) -> list[str]:
    """Return the page's code blocks in one language."""
    text = (DOCS / "study/papers.md").read_text("utf-8")
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def draw(result: Path) -> None:
    """Draw the figure of a comparison's folder."""
    stored = json.loads((result / "comparison.json").read_text("utf-8"))
    for curve in stored["curves"].values():
        curve.update({key: np.array(column, float) for key, column in curve.items()})
    with atomic_write(DOCS / "images" / f"paper-{result.name}.png") as file:
        file.write(as_bytes(RuleComparison(**stored).plot(), "png"))


def main() -> None:
    """Draw the figures of all commands that name a folder, or of those given as arguments."""
    with tempfile.TemporaryDirectory() as folder:
        save_text(Path(folder, "marina.py"), blocks("python")[0])
        for block in blocks("bash"):
            _, *words = shlex.split(block.replace("\\\n", " "))
            if words[-2] == "--out" and words[-1] in (sys.argv[1:] or words):
                subprocess.run([sys.executable, *words], cwd=folder, check=True)
                draw(Path(folder, words[-1]))


if __name__ == "__main__":
    main()
