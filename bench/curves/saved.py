"""A row's entries in curves.json and replays/. `bench.output.schema` declares their fields."""

import re
from typing import Any

from bench.curves.rows import CheckedRow
from bench.harness import recordings
from bench.harness.jobs import Outcome
from bench.harness.predict import cost_per_round
from bench.harness.variants import VariantSpec
from bench.output.schema import CurveRecord
from bench.perfmodel.cluster import NamedNetwork
from mpiddl.runtime.record import Curve


def replay_name(spec: VariantSpec, problem: str) -> str:
    """Return the name of the file that holds the asynchronous run of `spec`."""
    return re.sub(r"[^\w.,=+-]+", "-", f"{spec.name}--{problem}.json")


def curve_record(row: CheckedRow, curve: Curve, backend: str) -> dict[str, Any]:
    """Return one entry of curves.json; `backend` is "simulator" or "mpi"."""
    run = row.outcome.job.run
    cost = cost_per_round(run)
    columns: dict[str, Any] = curve.as_dict()

    record = CurveRecord(
        variant=str(run.variant),
        name=row.name,
        problem=run.problem.name,
        n=run.problem.workers,
        servers=run.variant.architecture.servers,
        seed=run.problem.seed,
        backend=backend,
        step_size=row.chosen_step_size,
        chosen=True,
        diverged=row.outcome.diverged,
        **columns,
        bytes_predicted=(cost.bytes * curve["clock"]).tolist() if cost else None,
    )
    return vars(record)  # asdict would copy every number


def replay_record(outcome: Outcome, network: NamedNetwork, seconds: float) -> dict[str, Any]:
    """Return the recording of an asynchronous MPI run whose gradients take `seconds`."""
    run = outcome.job.run
    curve = outcome.mpi_curve
    event_log = outcome.event_log
    assert curve is not None
    return recordings.to_json(run, curve, event_log, network, seconds, outcome.rounding_ids)
