"""The `machine` command: measure on all ranks, and print on rank 0."""

from dataclasses import replace

import numpy as np
lazy from rich.console import Console
lazy from rich.text import Text

from bench.harness.header import print_header
from bench.harness.network import measure_machine
from bench.harness.root import from_root, require_writable
from bench.harness.timing_model import ConstantGradient
from bench.output.files import write_text
from bench.perfmodel.machine import REPETITIONS, MachineCosts, Timing, median_timing
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.layout import Layout
from mpiddl.problems import Problem, problem
from mpiddl_extras.measuring.machine.layers import LayerTimes, time_layers
from mpiddl_extras.measuring.machine.options import MachineOptions
from mpiddl_extras.measuring.timing_runs import time_runs, timing_run
lazy from bench.output.tables import plain_table, print_table

LAYERS = 8  # of the probe model
ENTRIES = 256  # per layer


def machine(options: MachineOptions) -> None:
    """Measure and print the times, and optionally save them for `merged`; collective."""
    with MPICommunicator() as comm:
        require_writable(comm, options.out)
        model = problem(options.problems[0], comm.size)
        console, _ = print_header(comm)
        measured = with_loop_overhead(comm, measure_machine(comm))
        timings = time_layers(model) if comm.rank == 0 else None
    if console is None or timings is None:
        return

    console.print(f"\n{measured}\n", markup=False)
    _print_table(console, model, timings)
    console.print(f"\na gradient takes {timings.gradient} s", markup=False)

    if options.out is not None:
        rows = zip(timings.backward, model.layout.names, strict=True)
        lines = [f"{timing.value:.3e}  # {name}\n" for timing, name in rows]
        write_text(options.out, f"# {model.name}, backward pass, seconds\n{''.join(lines)}")
        times = schedule_arguments(str(options.out), model.workers, measured)
        console.print(f"written to {options.out}; schedule: merged:{times}", markup=False)


def with_loop_overhead(comm: MPICommunicator, measured: MachineCosts) -> MachineCosts:
    """Remeasure alpha to include the overhead of the training loop; collective.

    alpha is the extra step time per ring message when small layers are all-reduced separately.
    """
    names = tuple(f"part {number}" for number in range(LAYERS))
    model = ConstantGradient(comm.size, Layout(names, ((ENTRIES,),) * LAYERS))
    lines = [f"bsp / allreduce:ring / identity / {plan}" for plan in ("whole", "layerwise")]
    timings = time_runs(comm, [timing_run(model, line, 0.0) for line in lines], REPETITIONS)

    def alpha() -> Timing:
        fused, separate = timings[:, :, 0].T
        # There are LAYERS - 1 more all-reduces, each of 2 (n - 1) messages in sequence.
        per_message = (separate - fused) / (LAYERS - 1) / (2 * comm.size - 2)
        return median_timing(np.maximum(per_message, measured.alpha.value).tolist())

    return replace(measured, alpha=from_root(comm, alpha))


def schedule_arguments(backward: str, ranks: int, measured: MachineCosts) -> str:
    """Return the arguments of `merged` and `planned`: `backward` and the ring's alpha and beta."""
    alpha = 2 * (ranks - 1) * measured.alpha.value
    beta = 2 * (ranks - 1) / ranks * measured.beta.value
    return f"{backward},alpha={alpha:.1e},beta={beta:.1e}"


def _print_table(console: Console, model: Problem, timings: LayerTimes) -> None:
    table = plain_table("layer", "entries", "forward s", "backward s")
    columns = model.layout.names, model.layout.sizes, timings.forward, timings.backward
    for name, size, forward, backward in zip(*columns, strict=True):
        table.add_row(Text(name), f"{size:,}", Text(str(forward)), Text(str(backward)))
    print_table(console, table)
