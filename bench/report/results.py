"""Reading and validation of a result folder, the only input of the report.

A missing or invalid file raises an error that names it.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench.harness.timelines.bars import Timeline
from bench.output.migrate import upgrade
from bench.output.schema import (
    CellRecord,
    CurveRecord,
    MachineRecord,
    PlotRecord,
    ProblemSettings,
    ReplayRecord,
    RowRecord,
    VerdictRecord,
    build,
)
from mpiddl.errors import ConfigurationError


@dataclass(frozen=True)
class ResultFolder:
    """The contents of a result folder."""

    machine: MachineRecord
    rows: list[RowRecord]
    curves: list[CurveRecord]
    verdicts: list[VerdictRecord]
    replays: list[ReplayRecord]
    cells: list[CellRecord] = field(default_factory=list)
    timelines: list[Timeline] = field(default_factory=list)
    plots: list[PlotRecord] = field(default_factory=list)
    records: Mapping[str, list[Any]] = field(default_factory=dict)  # by question

    @property
    def problems(self) -> list[str]:
        """The problems in the order of the table."""
        return list(dict.fromkeys(row.problem for row in self.rows))

    def settings(self, problem: str) -> ProblemSettings:
        """Return the recorded constants and settings of `problem`."""
        return self.machine.run.problems.get(problem, ProblemSettings())


def read_common(folder: Path) -> ResultFolder:
    """Read the results in `folder`, without the `records` of the questions."""
    replays = sorted((folder / "replays").glob("*.json"))
    machine = build(MachineRecord, _load(folder / "machine.json"), str(folder / "machine.json"))
    has_rows = bool(machine.run.problems)
    return ResultFolder(
        machine=machine,
        rows=read_records(RowRecord, folder / "table.json", required=has_rows),
        curves=read_records(CurveRecord, folder / "curves.json", required=has_rows),
        verdicts=read_records(VerdictRecord, folder / "verdicts.json"),
        replays=[
            build(ReplayRecord, upgrade("replay", _load(path)), str(path)) for path in replays
        ],
        cells=read_records(CellRecord, folder / "cells.json"),
        timelines=read_records(Timeline, folder / "timelines.json"),
        plots=read_records(PlotRecord, folder / "plots.json"),
    )


def _load(path: Path) -> Any:
    try:
        return json.loads(path.read_text("utf-8"))
    except FileNotFoundError:
        remedy = f"write it with python -m mpiddl bench --out {path.parent}"
        raise ConfigurationError(f"{path} does not exist: {remedy}") from None
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror or error}") from None
    except ValueError as error:
        raise ConfigurationError(f"{path} is not valid JSON ({error}): run bench again") from None


def read_records[T](kind: type[T], path: Path, required: bool = False) -> list[T]:
    """Read a file that holds a list of records. A missing one has none, unless it is `required`."""
    entries = upgrade(path.stem, _load(path)) if required or path.exists() else []
    if not isinstance(entries, list):
        raise ConfigurationError(f"{path} is not a JSON list: run bench again")
    return [build(kind, entry, f"{path}, entry {at}") for at, entry in enumerate(entries)]
