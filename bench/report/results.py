"""Reading and validation of a result folder, the only input of the report.

A missing or invalid file raises an error that names it.
"""

import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

from bench.harness.timelines.bars import Timeline
from bench.output.migrate import upgrade
from bench.output.schema import (
    BoundRecord,
    CellRecord,
    CurveRecord,
    ExponentRecord,
    LawRecord,
    MachineRecord,
    PlotRecord,
    ProblemSettings,
    ReplayRecord,
    RowRecord,
    SpeedupRecord,
    VerdictRecord,
    build,
)
from bench.rates.of_variants.table import VARIANT_RATES_FILE, VariantRates
from bench.schedules.table import ScheduleRecord
from mpiddl.errors import ConfigurationError

T = TypeVar("T")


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
    laws: list[LawRecord] = field(default_factory=list)
    bounds: list[BoundRecord] = field(default_factory=list)
    rates: list[ExponentRecord] = field(default_factory=list)
    schedules: list[ScheduleRecord] = field(default_factory=list)
    speedups: list[SpeedupRecord] = field(default_factory=list)
    convex_rates: list[ExponentRecord] = field(default_factory=list)
    variant_rates: list[VariantRates] = field(default_factory=list)

    @property
    def exponents(self) -> list[ExponentRecord]:
        """The table of rates, with all classes of losses."""
        return [*self.rates, *self.convex_rates]

    @property
    def problems(self) -> list[str]:
        """The problems in the order of the table."""
        return list(dict.fromkeys(row.problem for row in self.rows))

    def settings(self, problem: str) -> ProblemSettings:
        """Return the recorded constants and settings of `problem`."""
        return self.machine.run.problems.get(problem, ProblemSettings())


def read(folder: Path) -> ResultFolder:
    """Read the results in `folder`."""
    replays = sorted((folder / "replays").glob("*.json"))
    return ResultFolder(
        machine=build(MachineRecord, _load(folder / "machine.json"), str(folder / "machine.json")),
        rows=_records(RowRecord, folder / "table.json"),
        curves=_records(CurveRecord, folder / "curves.json"),
        verdicts=_records(VerdictRecord, folder / "verdicts.json"),
        replays=[
            build(ReplayRecord, upgrade("replay", _load(path)), str(path)) for path in replays
        ],
        cells=_records(CellRecord, folder / "cells.json", optional=True),
        timelines=_records(Timeline, folder / "timelines.json", optional=True),
        plots=_records(PlotRecord, folder / "plots.json", optional=True),
        laws=_records(LawRecord, folder / "laws.json", optional=True),
        bounds=_records(BoundRecord, folder / "bounds.json", optional=True),
        rates=_records(ExponentRecord, folder / "rates.json", optional=True),
        schedules=_records(ScheduleRecord, folder / "schedules.json", optional=True),
        speedups=_records(SpeedupRecord, folder / "fastest.json", optional=True),
        convex_rates=_records(ExponentRecord, folder / "convex_rates.json", optional=True),
        variant_rates=read_variant_rates(folder),
    )


def read_variant_rates(folder: Path) -> list[VariantRates]:
    """Read the rates of users' variants, which a folder may hold with or without other results."""
    return _records(VariantRates, folder / VARIANT_RATES_FILE, optional=True)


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


def _records(kind: type[T], path: Path, optional: bool = False) -> list[T]:
    entries = [] if optional and not path.exists() else upgrade(path.stem, _load(path))
    if not isinstance(entries, list):
        raise ConfigurationError(f"{path} is not a JSON list: run bench again")
    return [build(kind, entry, f"{path}, entry {at}") for at, entry in enumerate(entries)]
