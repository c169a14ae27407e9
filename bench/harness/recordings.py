"""Recordings of asynchronous MPI runs, from which the simulator reproduces them bitwise.

The only timing-dependent input is the order in which updates arrived. It is stored in the event
log; the rest follows from variant, problem and seed. Numbers are stored without loss.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np

from bench.harness.arithmetic import fingerprint
from bench.output.migrate import upgrade
from bench.output.schema import Numbers, build
from bench.perfmodel.cluster import NamedNetwork
from mpiddl import stragglers
from mpiddl.comm.fabric import HostNetwork, Network
from mpiddl.errors import ConfigurationError, MpiddlError
from mpiddl.event_log import EVENT_FIELDS, replay_order_of
from mpiddl.problems import Problem, problem
from mpiddl.runtime.record import COLUMNS, Curve
from mpiddl.train import Run
from mpiddl.variant import Variant
lazy from bench.inputs.datasets import read

FORMAT = 3  # increment it when a key or its meaning changes, and extend `migrate`
REMEDY = "write it again with python -m mpiddl bench --out DIR"


@dataclass(frozen=True)
class Recording:
    """A recorded MPI run."""

    name: str  # the file name without its suffix
    run: Run  # with the arrival order of the event log
    event_log: np.ndarray[Any, np.dtype[np.int64]]  # (pushes, len(EVENT_FIELDS))
    curve: Mapping[str, Numbers]  # by column; None replaces non-finite values
    network: NamedNetwork  # the simulated network of the original benchmark
    rounding_ids: frozenset[str] = frozenset()  # each rank's `fingerprint`, if recorded

    @property
    def same_arithmetic(self) -> bool:
        """Whether all recorded ranks are known to round as this process does."""
        return self.rounding_ids == {fingerprint()}

    @property
    def without_order(self) -> Run:
        """The same run without the recorded arrival order."""
        return replace(self.run, replay_order=None)

    def column(self, name: str) -> np.ndarray[Any, np.dtype[np.int64]]:
        """Return a column of the event log, of shape (pushes,)."""
        return self.event_log[:, EVENT_FIELDS.index(name)]


@dataclass(frozen=True)
class _RecordingSchema:
    variant: str
    problem: str
    n: int
    seed: int
    rounds: int
    event_log: Mapping[str, Any]
    curve: Mapping[str, Any]
    network: Mapping[str, Any]
    format: int
    servers: int = 0
    eval_every: int | None = None
    options: Mapping[str, Any] = field(default_factory=dict)
    gradient_seconds: float = 0.0
    stragglers: str = ""
    dataset: str = ""  # a file beside this one, with a user's data
    rounding_ids: list[str] = field(default_factory=list)


def to_json(
    run: Run,
    curve: Curve,
    event_log: Any,
    network: NamedNetwork,
    seconds: float,
    rounding_ids: Iterable[str] = (),
) -> dict[str, Any]:
    """Return the recording of the MPI run `run` as a JSON object.

    `curve` and `event_log` are what `mpiddl.run` returned on rank 0, `seconds` is the simulated
    time per gradient, and `rounding_ids` are those of the other ranks.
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
        "rounds": run.rounds,
        "eval_every": run.eval_every,
        "gradient_seconds": seconds,
        "network": {"name": network.name, **asdict(network.network)},
        "rounding_ids": sorted({fingerprint(), *rounding_ids}),
        "curve": curve.as_dict(),
        "event_log": dict(zip(EVENT_FIELDS, np.asarray(event_log).T.tolist(), strict=True)),
    }


def load_all(folder: Path, only: str | None = None) -> list[Recording]:
    """Load all recorded runs in `folder`, or the one named `only`."""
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


def load(path: Path) -> Recording:
    """Load the recording at `path`, checking its format version and the run it describes."""
    try:
        data = upgrade("replay", json.loads(path.read_text("utf-8")))
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror or error}") from None
    except ValueError as error:
        raise ConfigurationError(f"{path} is not valid JSON ({error}): {REMEDY}") from None

    version = data.get("format") if isinstance(data, dict) else None
    if version != FORMAT:
        raise ConfigurationError(
            f"{path} has format {version!r}, but this mpiddl reads format {FORMAT}: {REMEDY}"
        )

    saved = build(_RecordingSchema, data, str(path))
    event_log = _columns(saved.event_log, EVENT_FIELDS, path, "event_log", (int,))
    curve = _columns(saved.curve, COLUMNS, path, "curve", (int, float, type(None)))
    rows = np.array([event_log[name] for name in EVENT_FIELDS], dtype=np.int64).T

    try:
        run = _run(saved, rows, path.parent)
        network = NamedNetwork(_network(saved.network), str(saved.network["name"]))
        return Recording(path.stem, run, rows, curve, network, frozenset(saved.rounding_ids))
    except (MpiddlError, TypeError, KeyError) as error:
        raise ConfigurationError(f"{path} describes an invalid run: {error}") from error


def _problem(saved: _RecordingSchema, folder: Path) -> Problem:
    if not saved.dataset:
        return problem(saved.problem, saved.n, saved.seed, **saved.options)
    options = {name: value for name, value in saved.options.items() if name not in ("loss", "data")}
    data = read(folder / Path(saved.dataset).name, scaling=options.pop("features", "standardised"))
    return data.problem(saved.n, saved.seed, **options)


def _network(saved: Mapping[str, Any]) -> Network:
    alpha, beta, gamma = (float(saved[cost]) for cost in ("alpha", "beta", "gamma"))
    ranks = saved.get("ranks_per_host", 1)
    if not isinstance(ranks, int) or ranks < 1:
        raise ConfigurationError(f"ranks_per_host must be a positive integer, got {ranks!r}")
    return Network(alpha, beta, gamma) if ranks == 1 else HostNetwork(alpha, beta, gamma, ranks)


def _run(saved: _RecordingSchema, event_log: Any, folder: Path) -> Run:
    variant = Variant.parse(saved.variant)
    instance = _problem(saved, folder)
    compute: Any = saved.gradient_seconds
    if saved.stragglers:
        compute = stragglers.parse(saved.stragglers, saved.seed)
    order = replay_order_of(event_log)
    run = Run(variant, instance, saved.rounds, saved.eval_every, compute, order)
    if variant.architecture.servers != saved.servers:
        raise ConfigurationError(f"{variant.architecture} does not have {saved.servers} servers")
    run.check(run.ranks)
    return run


def _columns(
    table: Mapping[str, Any], names: tuple[str, ...], path: Path, what: str, types: Any
) -> Mapping[str, Any]:
    """Return `table` after checking its column names, column lengths and value types."""
    columns = table.values()
    if set(table) != set(names) or not all(isinstance(column, list) for column in columns):
        raise ConfigurationError(
            f"{path}: {what} has the columns {', '.join(table)}, not {', '.join(names)}: {REMEDY}"
        )
    mistyped = any(type(value) not in types for column in columns for value in column)
    if mistyped or len({len(column) for column in columns}) > 1 or not table[names[0]]:
        raise ConfigurationError(f"{path}: {what} is not a table of numbers: {REMEDY}")
    return table
