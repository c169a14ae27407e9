"""The bench commands that are run on mutants, each restricted to one row or theorem."""

import shlex
from dataclasses import dataclass

RANKS = 4


@dataclass(frozen=True)
class Command:
    """Arguments of `python -m mpiddl bench`, ending with the row or theorem that they select.

    `suite` is the standard run that includes it, or "--variant" if there is none.
    """

    suite: str
    arguments: tuple[str, ...]
    ranks: int = RANKS

    @property
    def preparation(self) -> tuple[str, ...]:
        """The arguments of a serial Python command that must run first, if any."""
        if self.arguments[0] != "verify":
            return ()
        theorem = self.arguments[-1]
        return "-m", "mpiddl", "theory", "verify", theorem, "--quick", "--json", f"{theorem}.json"

    def __str__(self) -> str:
        first = f"python {shlex.join(self.preparation)} && " if self.preparation else ""
        return f"{first}mpirun -np {self.ranks} python -m mpiddl bench {shlex.join(self.arguments)}"


QUICK_RUN = Command("default bench", ("--quick",))  # no option selects the table of schedules


def default_row(name: str, problem: str = "breast_cancer") -> Command:
    """Return the command for a row of the default bench."""
    return Command("default bench", ("--quick", "--problem", problem, "--variant", name))


def full_row(name: str, problem: str = "breast_cancer", ranks: int = RANKS) -> Command:
    """Return the command for a row of the bench with --full."""
    arguments = "--full", "--claims", "none", *default_row(name, problem).arguments
    return Command("--full", arguments, ranks)


def trials(theorem: str) -> Command:
    """Return the command for a theorem's trials in verify-theory."""
    arguments = "verify", "--quick", "--theory", f"{theorem}.json", "--only", theorem
    return Command("verify-theory", arguments, ranks=8)


def variant(
    sync: str = "bsp",
    architecture: str = "allreduce",
    channel: str = "identity",
    optimizer: str = "sgd:0.05",
) -> Command:
    """Return the command for a variant that no standard run includes."""
    text = f"{sync} / {architecture} / {channel} / whole / {optimizer}"
    return Command("--variant", ("--problem", "het", "--variant", text))
