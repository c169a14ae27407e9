"""What the options of all commands share. Each command has its own subclass beside its code.

values.py parses single values, flags.py declares common flags, and data.py has those of data files.
questions.py has those of the questions of `run`, and arguments.py those of the Python calls.
"""

from argparse import ArgumentParser as Parser
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self


@dataclass(frozen=True)
class Options:
    """A parsed command. None or an empty tuple selects the default that its --help states.

    Every rank imports a subclass in order to parse, even for --help. So its module must load
    neither MPI nor a large package, unlike the module of the command's function.
    """

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the command's flags; their destinations are the fields."""

    @classmethod
    def from_arguments(cls, parser: Parser, values: dict[str, Any]) -> Self:
        """Return the options for the parsed `values`, or report a usage error through `parser`."""
        return cls(**values)


@dataclass(frozen=True)
class FolderOptions(Options):
    """The options of a command that saves its results even without --out."""

    out: Path | None = None
    save: bool = False  # whether to create a folder under out/ if `out` is None
