"""The options of the command."""

from pathlib import Path
from typing import NamedTuple

from mpiddl.system.launcher import rank


class LaunchSettings(NamedTuple):
    """The options that every session shares."""

    variant: str
    outer: str | None
    seed: int
    log: str | None = None
    log_every: int | None = None
    save: str | None = None
    plan: tuple[str, ...] | None = None  # under `auto`: the rungs that it names, if any
    local_steps: bool = False  # whether `auto` may choose them
    form: str | None = None  # of a name in forms.py, as a loaded state has it

    def for_model(self, number: int, is_writer: bool) -> LaunchSettings:
        """Return the settings with a suffix in the files of later models and of other groups."""
        suffix = ""
        if number > 1:
            suffix += f"-{number}"
        if is_writer and rank() > 0:
            suffix += f"-rank{rank()}"
        return self._replace(log=_extended(self.log, suffix), save=_extended(self.save, suffix))


def _extended(name: str | None, suffix: str) -> str | None:
    if name is None:
        return None
    path = Path(name)
    return str(path.parent / f"{path.stem}{suffix}{path.suffix}")
