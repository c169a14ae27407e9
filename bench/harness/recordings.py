"""Recordings of asynchronous MPI runs, from which the simulator reproduces them bitwise.

The only timing-dependent input is the order in which updates arrived. It is stored in the event
log, `services`; the rest follows from variant, problem and seed. Numbers are stored without loss.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np

from bench.harness.arithmetic import fingerprint
from bench.output.schema import Numbers, build
from bench.perfmodel.cluster import Preset
from mpiddl import stragglers
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError, MpiddlError
from mpiddl.event_log import FIELDS, EventRecord, script_of
from mpiddl.problems import Problem, problem
from mpiddl.record import COLUMNS, Curve
from mpiddl.train import Run
from mpiddl.variant import Variant

FORMAT = 2  # file format version; increment it when the meaning of a field changes
REMEDY = "write it again with python -m mpiddl.bench --out DIR"


@dataclass(frozen=True)
class Recorded:
    """A recorded MPI run.

    Parameters
    ----------
    name : str
        The file name without its suffix.
    run : Run
        The run to replay; its `script` is the arrival order in `services`.
    services : int64 array (pushes, len(FIELDS))
        The event log.
    curve : mapping
        The recorded curve by column; None replaces non-finite values.
    network : Preset
        The simulated network of the original benchmark.
    arithmetic : frozenset of str
        The fingerprints of the ranks' rounding behaviour; empty if they were not recorded.
    """

    name: str
    run: Run
    services: np.ndarray[Any, np.dtype[np.int64]]
    curve: Mapping[str, Numbers]
    network: Preset
    arithmetic: frozenset[str] = frozenset()

    @property
    def bitwise(self) -> bool:
        """Whether no recorded rank is known to round differently from this process."""
        return self.arithmetic <= {fingerprint()}

    @property
    def free(self) -> Run:
        """The same run without the recorded arrival order."""
        return replace(self.run, script=None)

    def service(self, column: str) -> np.ndarray[Any, np.dtype[np.int64]]:
        """Return a column of the event log, of shape (pushes,)."""
        return self.services[:, FIELDS.index(column)]


@dataclass(frozen=True)
class _Content:
    """The schema of a recording."""

    variant: str
    problem: str
    n: int
    seed: int
    clocks: int
    services: Mapping[str, Any]
    curve: Mapping[str, Any]
    network: Mapping[str, Any]
    format: int
    servers: int = 0
    every: int | None = None
    options: Mapping[str, Any] = field(default_factory=dict)
    gradient_seconds: float = 0.0
    stragglers: str = ""
    dataset: str = ""  # a file beside this one, with a user's data
    arithmetic: list[str] = field(default_factory=list)


def content(
    run: Run,
    curve: Curve,
    services: Any,
    network: Preset,
    seconds: float,
    arithmetic: Iterable[str] = (),
) -> dict[str, Any]:
    """Return the recording of `run` as a JSON object.

    Parameters
    ----------
    run : Run
        The MPI run.
    curve, services
        The curve and event log that `mpiddl.run` returned on rank 0.
    network : Preset
        The simulated network.
    seconds : float
        Simulated seconds per gradient.
    arithmetic : iterable of str
        The fingerprints of the other ranks, see `bench.harness.arithmetic`.
    """
    instance = run.problem
    return {
        "format": FORMAT,
        "variant": str(run.variant),
        "problem": instance.name,
        "options": dict(instance.options),
        "n": instance.workers,
        "servers": run.variant.architecture.servers,
        "seed": instance.seed,
        "clocks": run.clocks,  # clocks: communication rounds
        "every": run.every,
        "gradient_seconds": seconds,
        "network": {"name": network.name, **asdict(network.network)},
        "arithmetic": sorted({fingerprint(), *arithmetic}),
        "curve": curve.as_dict(),
        "services": dict(zip(FIELDS, np.asarray(services).T.tolist(), strict=True)),
    }


def load_all(folder: Path, only: str | None = None) -> list[Recorded]:
    """Load all recorded runs in `folder`, or the one named `only`.

    Raises
    ------
    ConfigurationError
        If there is no such recording, or a file is invalid.
    """
    paths = sorted((folder / "replays").glob("*.json"))
    if not paths:
        raise ConfigurationError(
            f"{folder} has no recorded run (replays/NAME.json): {REMEDY}, with an ssp or asp "
            "variant"
        )
    chosen = [path for path in paths if only in (None, path.stem, path.name)]
    if not chosen:
        names = ", ".join(path.stem for path in paths)
        raise ConfigurationError(f"no run {only!r} in {folder}; available runs: {names}")
    return [load(path) for path in chosen]


def load(path: Path) -> Recorded:
    """Load the recording at `path`.

    Raises
    ------
    ConfigurationError
        If the file is unreadable, has another format version, or describes an invalid run.
    """
    try:
        data = json.loads(path.read_text("utf-8"))
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror or error}") from None
    except ValueError as error:
        raise ConfigurationError(f"{path} is not valid JSON ({error}): {REMEDY}") from None
    form = data.get("format") if isinstance(data, dict) else None
    if form != FORMAT:
        raise ConfigurationError(
            f"{path} has format {form!r}, but this mpiddl reads format {FORMAT}: {REMEDY}"
        )
    saved = build(_Content, data, str(path))
    services = _columns(saved.services, EventRecord._fields, path, "services", (int,))
    curve = _columns(saved.curve, COLUMNS, path, "curve", (int, float, type(None)))
    rows = np.array([services[name] for name in FIELDS], dtype=np.int64).T
    try:
        return Recorded(
            path.stem,
            _run(saved, rows, path.parent),
            rows,
            curve,
            _network(saved.network),
            frozenset(saved.arithmetic),
        )
    except (MpiddlError, TypeError, KeyError) as error:
        raise ConfigurationError(f"{path} describes an invalid run: {error}") from error


def _problem(saved: _Content, folder: Path) -> Problem:
    if not saved.dataset:
        return problem(saved.problem, saved.n, saved.seed, **saved.options)
    from bench.inputs.datasets import read

    options = {name: value for name, value in saved.options.items() if name not in ("loss", "data")}
    return read(folder / Path(saved.dataset).name).problem(saved.n, saved.seed, **options)


def _run(saved: _Content, services: Any, folder: Path) -> Run:
    run = Run(
        Variant.parse(saved.variant),
        _problem(saved, folder),
        saved.clocks,
        saved.every,
        stragglers.parse(saved.stragglers, saved.seed)
        if saved.stragglers
        else saved.gradient_seconds,
        script_of(services),
    )
    if run.variant.architecture.servers != saved.servers:
        raise ConfigurationError(
            f"{run.variant.architecture} does not have {saved.servers} servers"
        )
    run.check(run.ranks)
    return run


def _network(data: Mapping[str, Any]) -> Preset:
    costs = (float(data[cost]) for cost in ("alpha", "beta", "gamma"))
    return Preset(Network(*costs), str(data["name"]))


def _columns(
    table: Mapping[str, Any], names: tuple[str, ...], path: Path, what: str, kinds: Any
) -> Mapping[str, Any]:
    """Return `table` after checking its column names, column lengths and value types."""
    if set(table) != set(names) or not all(isinstance(column, list) for column in table.values()):
        raise ConfigurationError(
            f"{path}: {what} has the columns {', '.join(table)}, not {', '.join(names)}: {REMEDY}"
        )
    mistyped = any(type(one) not in kinds for column in table.values() for one in column)
    if mistyped or len({len(column) for column in table.values()}) > 1 or not table[names[0]]:
        raise ConfigurationError(f"{path}: {what} is not a table of numbers: {REMEDY}")
    return table
