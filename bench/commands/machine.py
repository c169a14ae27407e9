"""`machine`: measure message, addition and layer times, and derive a schedule from them."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from bench.harness.header import opening
from bench.harness.network import machine_of
from bench.harness.root import from_root, refuse_together
from bench.harness.timing_model import Still, job, trained
from bench.options import Options
from bench.perfmodel.machine import TURNS, Layers, Machine, Reading, layers, reading
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.layout import Layout
from mpiddl.problems import Problem, problem

PARTS, ENTRIES = 8, 256  # layers of the probe model, and entries per layer


def machine(options: Options) -> None:
    """Measure and print the times, and optionally save them for `merged`; collective.

    Raises
    ------
    ConfigurationError
        On all ranks, if there is one rank or the file cannot be written.
    """
    with MPICommunicator() as comm:
        refuse_together(comm, options.out, file=True)
        model = problem(options.problems[0], comm.size)
        console, _ = opening(comm)  # prints the header; console is None except on rank 0
        found = in_runs(comm, machine_of(comm))
        taken = layers(model) if comm.rank == 0 else None
    if console is None or taken is None:
        return
    console.print(f"\n{found}\n", markup=False)
    console.print(_table(model, taken))
    console.print(f"\na gradient takes {taken.gradient} s", markup=False)
    if options.out is not None:
        from bench.output.files import write_text

        # ahead, behind: forward and backward seconds per layer
        rows = zip(taken.behind, model.layout.names, strict=True)
        lines = [f"{one.value:.3e}  # {name}\n" for one, name in rows]
        write_text(options.out, f"# {model.name}, backward pass, seconds\n{''.join(lines)}")
        times = made_for(str(options.out), model.workers, found)
        console.print(f"written to {options.out}; schedule: merged:{times}", markup=False)


def in_runs(comm: MPICommunicator, found: Machine) -> Machine:
    """Return `found` with alpha remeasured to include the training loop's overhead; collective.

    alpha is the extra step time per ring message when small layers are all-reduced separately.
    """
    names = tuple(f"part {number}" for number in range(PARTS))
    # Still: a problem with a constant gradient
    model = Still(comm.size, Layout(names, ((ENTRIES,),) * PARTS))
    lines = [f"bsp / allreduce:ring / identity / {plan}" for plan in ("whole", "layerwise")]
    taken = trained(comm, [job(model, line, 0.0) for line in lines], TURNS)

    def alpha() -> Reading:
        together, apart = taken[:, :, 0].T
        each = (apart - together) / (PARTS - 1) / (2 * comm.size - 2)
        return reading(np.maximum(each, found.alpha.value).tolist())

    return replace(found, alpha=from_root(comm, alpha))  # told: compute on rank 0 and broadcast


def made_for(backward: str, ranks: int, found: Machine) -> str:
    """Return the arguments of `merged` and `planned`: `backward` and the ring's alpha and beta."""
    alpha = 2 * (ranks - 1) * found.alpha.value
    beta = 2 * (ranks - 1) / ranks * found.beta.value
    return f"{backward},alpha={alpha:.1e},beta={beta:.1e}"


def _table(model: Problem, taken: Layers) -> object:
    from rich.text import Text  # rank 0 only

    from bench.output.tables import plain_table

    table = plain_table("layer", "entries", "forward s", "backward s")
    rows = zip(model.layout.names, model.layout.sizes, taken.ahead, taken.behind, strict=True)
    for name, size, forward, backward in rows:
        table.add_row(Text(name), f"{size:,}", Text(str(forward)), Text(str(backward)))
    return table
