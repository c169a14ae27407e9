"""Reading and validation of a result folder, the only input of the report.

A missing or invalid file raises an error that names it.
"""

import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

from bench.harness.timelines.bars import Timeline
from bench.output.schema import (
    CellRecord,
    CurveRecord,
    Facts,
    LawRecord,
    Machine,
    PlotRecord,
    Replay,
    RowRecord,
    VerdictRecord,
    build,
)
from mpiddl.errors import ConfigurationError

T = TypeVar("T")
FILES = ("machine.json", "table.json", "curves.json", "verdicts.json")


@dataclass(frozen=True)
class Bench:
    """The contents of a result folder."""

    machine: Machine
    rows: list[RowRecord]
    curves: list[CurveRecord]
    verdicts: list[VerdictRecord]
    replays: list[Replay]
    cells: list[CellRecord] = field(default_factory=list)
    timelines: list[Timeline] = field(default_factory=list)
    plots: list[PlotRecord] = field(default_factory=list)
    laws: list[LawRecord] = field(default_factory=list)

    @property
    def problems(self) -> list[str]:
        """The problems in the order of the table."""
        return list(dict.fromkeys(row.problem for row in self.rows))

    def facts(self, problem: str) -> Facts:
        """Return the recorded constants and settings of `problem`."""
        return self.machine.run.problems.get(problem, Facts())


def read(folder: Path) -> Bench:
    """Read the results in `folder`."""
    machine, table, curves, verdicts = (_load(folder / name) for name in FILES)
    replays = sorted((folder / "replays").glob("*.json"))
    cells, timelines = folder / "cells.json", folder / "timelines.json"
    plots, laws = folder / "plots.json", folder / "laws.json"
    return Bench(
        build(Machine, machine, str(folder / "machine.json")),
        _all(RowRecord, table, folder / "table.json"),
        _all(CurveRecord, curves, folder / "curves.json"),
        _all(VerdictRecord, verdicts, folder / "verdicts.json"),
        [build(Replay, _load(path), str(path)) for path in replays],
        _all(CellRecord, _load(cells), cells) if cells.exists() else [],
        _all(Timeline, _load(timelines), timelines) if timelines.exists() else [],
        _all(PlotRecord, _load(plots), plots) if plots.exists() else [],
        _all(LawRecord, _load(laws), laws) if laws.exists() else [],
    )


def _load(path: Path) -> Any:
    try:
        return json.loads(path.read_text("utf-8"))
    except FileNotFoundError:
        remedy = f"write it with python -m mpiddl.bench --out {path.parent}"
        raise ConfigurationError(f"{path} does not exist: {remedy}") from None
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror or error}") from None
    except ValueError as error:
        raise ConfigurationError(f"{path} is not valid JSON ({error}): run bench again") from None


def _all(kind: type[T], entries: Any, path: Path) -> list[T]:
    if not isinstance(entries, list):
        raise ConfigurationError(f"{path} is not a JSON list: run bench again")
    return [build(kind, entry, f"{path}, entry {at}") for at, entry in enumerate(entries)]
