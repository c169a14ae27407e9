"""The `trace` command: simulate a variant and write a trace file."""

from dataclasses import replace

from bench.harness.network import resolve_network
from bench.harness.root import communicator, require_writable
from bench.harness.variants import resolve_auto_density
from bench.options import Options
from bench.output.traces import write_trace
from mpiddl.comm.simulated import Network, Span
from mpiddl.errors import Diverged
from mpiddl.problems import problem
from mpiddl.runtime.record import Curve
from mpiddl.train import Run, simulate


def simulate_curve(run: Run, network: Network, spans: list[Span] | None = None) -> Curve:
    """Simulate `run` and return its curve, even if it diverges."""
    try:
        result = simulate(replace(run, variant=run.variant.with_gamma()), network, trace=spans)[0]
    except Diverged as error:
        result = error.result  # type: ignore[assignment]
    assert result.curve is not None
    return result.curve


def trace(options: Options) -> None:
    """Simulate a variant and write its trace, on rank 0."""
    with communicator() as comm:
        require_writable(comm, options.out)
        network = resolve_network(comm, options.network)
    if comm.rank != 0:
        return
    assert options.out is not None

    (name,) = options.problems
    compute = options.compute or 0.0
    instance = problem(name, options.workers, options.seed)
    (spec,) = resolve_auto_density(options.variant_specs, instance, compute, network.network)
    variant = spec.variant(None if spec.has_optimizer else 0.1)
    run = Run(variant, instance, options.steps or 1, compute_seconds=compute)

    spans: list[Span] = []
    curve = simulate_curve(run, network.network, spans)
    write_trace(options.out, spans, run)

    seconds = f"{curve['seconds'][-1]:.3e} s on {network.name}"
    print(f"{variant} on {name}: {len(spans)} transfers and computations, {seconds}")
    print(f"written: {options.out}; open it at ui.perfetto.dev or chrome://tracing")
