"""The result folder of a run, into which the questions write. It is readable at any time."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from bench.harness.timelines.bars import Timeline
from bench.output.files import remove_pictures, write, write_records, write_text
from bench.perfmodel.cluster import NamedNetwork
from bench.report import NAME
from bench.report.markup import unfinished_page
from mpiddl.system.symlinks import remove_link


class ResultWriter:
    """Begins and finishes a folder.

    An earlier run's results are removed when the first row or table is written. Of the questions'
    files, these are the `replaced` ones.
    """

    def __init__(
        self,
        path: Path,
        machine: Mapping[str, Any],
        network: NamedNetwork,
        replaced: Iterable[str],
        **run: Any,
    ) -> None:
        self.path = path
        self.network = network
        run |= {"problems": {}, "gradient_seconds": {}}
        run["network"] = {"name": network.name, **asdict(network.network)}
        self.machine: dict[str, Any] = {**machine, "run": run}
        self._replaced = [*replaced, "verdicts.json", "timelines.json"]
        self._has_started = False

    def start(self) -> None:
        """Replace an earlier run's results by those of an empty run, once."""
        if self._has_started:
            return
        self._has_started = True

        path = self.path
        remove_link(path / "replays").mkdir(exist_ok=True)
        for old in (*path.glob("replays/*.json"), *(path / name for name in self._replaced)):
            old.unlink(missing_ok=True)
        remove_link(path / "cells.json")
        remove_pictures(path)
        write(path / "machine.json", {**self.machine, "finished": False})
        write_text(path / NAME, unfinished_page([], path))

    def finish(
        self, verdicts: Sequence[Mapping[str, Any]], timelines: Sequence[Timeline], **machine: Any
    ) -> None:
        """Write the claims and the timelines, and mark the run as finished."""
        write_records(self.path / "verdicts.json", verdicts)
        write_records(self.path / "timelines.json", [asdict(timeline) for timeline in timelines])
        write(self.path / "machine.json", {**self.machine, **machine, "finished": True})
