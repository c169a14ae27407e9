"""A seeded bug: one replacement in the source of the library."""

import shutil
from dataclasses import dataclass
from pathlib import Path

from mpiddl.errors import ConfigurationError
from tests.mutants.commands import Command

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Mutant:
    """A bug, and the command that should notice it.

    `name` is FAMILY/COMPONENT or FAMILY/COMPONENT/CASE, with the component's name in its registry.
    The bug replaces `old`, which occurs once in `file` under mpiddl/, by `new`.
    """

    name: str
    bug: str
    file: str
    old: str
    new: str
    command: Command

    @property
    def path(self) -> Path:
        """The original file."""
        return ROOT / "mpiddl" / self.file

    def source(self) -> str:
        """Return the mutated text of the file; ConfigurationError if the bug does not apply."""
        text = self.path.read_text("utf-8") if self.path.exists() else ""
        if (count := text.count(self.old)) != 1:
            raise ConfigurationError(
                f"mutant {self.name} needs {self.old!r} once in mpiddl/{self.file}, but it occurs "
                f"{count} times: update tests/mutants/catalogue.py"
            )
        return text.replace(self.old, self.new)

    def export(self, folder: Path) -> None:
        """Copy the four packages, with the bug, into the new directory `folder`."""
        source = self.source()
        packages = ("mpiddl", "mpiddl_extras", "bench", "theory")
        if folder.exists() or any(folder.resolve().is_relative_to(ROOT / p) for p in packages):
            raise ConfigurationError(f"cannot export to {folder}: name a new folder, as in out/bug")
        for package in packages:
            ignore = shutil.ignore_patterns("__pycache__")
            shutil.copytree(ROOT / package, folder / package, ignore=ignore)
        (folder / "mpiddl" / self.file).write_text(source, "utf-8")
