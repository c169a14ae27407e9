"""The `trace` command: simulate a variant and write a trace file."""

from argparse import ArgumentParser as Parser
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from bench.harness.network import resolve_network
from bench.harness.root import communicator, require_writable
from bench.harness.variants import DEFAULT_PROBLEMS, VariantSpec, resolve_auto_density
from bench.options import Options
from bench.options.flags import add_int, add_network, add_plugin, add_problem, add_seed, add_steps
from bench.options.values import arg_type, parse_nonnegative, variant_or_plugin
from bench.output.traces import write_trace
from mpiddl.comm.simulated import Network, Span
from mpiddl.errors import Diverged
from mpiddl.problems import problem
from mpiddl.runtime.record import Curve
from mpiddl.system.validation import MAX_SIMULATED_RANKS
from mpiddl.train import Run, simulate


@dataclass(frozen=True)
class TraceOptions(Options):
    """The options of `trace`."""

    variant_specs: tuple[VariantSpec]
    problems: tuple[str]
    workers: int
    steps: int  # rounds
    seed: int
    network: str
    compute: float  # simulated seconds per gradient
    out: Path  # the trace file to write

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        add = parser.add_argument
        problem = DEFAULT_PROBLEMS[0]
        add_plugin(parser)
        add("variant_specs", type=arg_type(_single_variant), metavar="VARIANT",
            help="a name from list, or a variant string")  # fmt: skip
        add_problem(parser, (problem,), f"a problem from list; default: {problem}")

        add_int(parser, "--workers", "number of workers", 1, MAX_SIMULATED_RANKS, default=4)
        add_steps(parser, "--rounds", "communication rounds", default=4)
        add_seed(parser)
        add_network(parser)
        add("--compute", type=partial(parse_nonnegative, "seconds"), default=1e-4, metavar="S",
            help="seconds per gradient; default: 1e-4")  # fmt: skip
        add("--json", dest="out", type=Path, required=True, metavar="FILE",
            help="the trace file to write, for ui.perfetto.dev or chrome://tracing")  # fmt: skip


def _single_variant(text: str) -> tuple[VariantSpec, ...]:
    return (variant_or_plugin(text),)


def simulate_curve(run: Run, network: Network, spans: list[Span] | None = None) -> Curve:
    """Simulate `run` and return its curve, even if it diverges."""
    try:
        result = simulate(replace(run, variant=run.variant.with_gamma()), network, trace=spans)[0]
    except Diverged as error:
        result = error.result  # type: ignore[assignment]
    assert result.curve is not None
    return result.curve


def trace(options: TraceOptions) -> None:
    """Simulate a variant and write its trace, on rank 0."""
    with communicator() as comm:
        require_writable(comm, options.out)
        network = resolve_network(comm, options.network)
    if comm.rank != 0:
        return

    (name,) = options.problems
    compute = options.compute
    instance = problem(name, options.workers, options.seed)
    (spec,) = resolve_auto_density(options.variant_specs, instance, compute, network.network)
    variant = spec.variant(None if spec.has_optimizer else 0.1)
    run = Run(variant, instance, options.steps, compute_seconds=compute)

    spans: list[Span] = []
    curve = simulate_curve(run, network.network, spans)
    write_trace(options.out, spans, run)

    seconds = f"{curve['seconds'][-1]:.3e} s on {network.name}"
    print(f"{variant} on {name}: {len(spans)} transfers and computations, {seconds}")
    print(f"written: {options.out}; open it at ui.perfetto.dev or chrome://tracing")
