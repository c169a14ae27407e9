"""What a row's run under MPI shows by itself: its bytes, times and staleness."""

from collections.abc import Mapping
from typing import Any

from bench.harness.jobs import Outcome, timing_dependent
from bench.harness.predict import cost_per_round, dense_bytes
from bench.harness.variants import VariantSpec
from bench.predictions.table_rows import table_row
from bench.predictions.translate import algorithm_of, missing_parts
from mpiddl.architecture.allreduce import AllReduce, group_size
from mpiddl.architecture.scatter import uses_scatter
from mpiddl.event_log import EVENT_FIELDS
from mpiddl.system.traits import ArchitectureTraits


def measurements(outcome: Outcome) -> dict[str, Any]:
    """Return the fields of a `RowRecord` that need no other run."""
    run = outcome.job.run
    variant = run.variant
    curve = outcome.mpi_curve or outcome.curve
    cost = cost_per_round(run)
    return {
        "problem": run.problem.name,
        "variant": str(variant),
        "synchronization": str(variant.sync),
        "architecture": str(variant.architecture),
        "compressor": str(variant.channel),
        "n": run.problem.workers,
        "servers": variant.architecture.servers,
        "rounds": run.rounds,
        "accuracy": float(curve["accuracy"][-1]),
        "bytes_per_round": outcome.sent / run.rounds,
        "bytes_formula": None if cost is None else cost.bytes,
        "total_bytes": outcome.sent,
        "bytes_over_float32": _bytes_over_float32(outcome),
        "messages": int(curve["messages"][-1]),
        "wall_seconds": float(curve["seconds"][-1]),
        "simulated_seconds": float(outcome.curve["seconds"][-1]),
        "wait_fractions": dict(zip(("simulator", "mpi"), outcome.wait_fractions, strict=False)),
        "repeatable": not timing_dependent(run),
        "staleness": _staleness(outcome),
        "identical": outcome.identical,
        "method": None if missing_parts(run) else table_row(algorithm_of(run)),
    }


def _bytes_over_float32(outcome: Outcome) -> float | None:
    """Return bytes sent / those of a float32 all-reduce at every step; None for one worker."""
    run = outcome.job.run
    # In an all-reduce, all workers together send 2 (n - 1) vectors, here of 4 bytes an entry.
    per_step = 2 * (run.problem.workers - 1) * 4 * run.problem.layout.size
    steps = run.variant.sync.start(run.rounds)
    return outcome.sent / (per_step * steps) if per_step else None


def _staleness(outcome: Outcome) -> Mapping[str, float] | None:
    """Return the mean and maximum staleness of reads, in rounds; None if synchronous."""
    if outcome.event_log is None or not timing_dependent(outcome.job.run):
        return None
    values = outcome.event_log[:, EVENT_FIELDS.index("staleness")]
    values = values[values >= 0]  # -1 marks events without a read
    return {"mean": float(values.mean()), "max": int(values.max())} if values.size else None


def excess_warning(spec: VariantSpec, outcome: Outcome) -> str:
    """Return the warning for an all-gather that sends more than no compression, or ""."""
    run = outcome.job.run
    per_worker = outcome.sent / (run.problem.workers * run.rounds)
    exceeds_dense = spec.compressed and per_worker > dense_bytes(run)
    architecture = run.variant.architecture
    compressor = run.variant.channel.compressor
    problem = run.problem
    n = run.problem.workers // group_size(architecture)
    has_default_form = isinstance(architecture, AllReduce) and not architecture.reduce
    if not (has_default_form and exceeds_dense) or compressor.allreducible:
        return ""

    remedy = "compress more, or use identity"
    scatter_sends_less = uses_scatter("auto", compressor, (), problem.layout.size, problem.dtype, n)
    if scatter_sends_less and ArchitectureTraits(architecture).collective != "auto":
        remedy = "use allreduce:auto or allreduce:reduce=scatter"
    return f"sends more than a dense all-reduce: {remedy}"
