"""Run the experiment row by row. Rank 0 prints and saves each row as it finishes.

The duration is first estimated as if no communication were hidden, so it tends to be too high.

The result is scaling.json in a new folder under out/, unless --json names a file. With Matplotlib,
a figure whose name ends in -speed-up.png is saved beside it. The file describes the machine, and
has these keys:

finished, quick             whether all rows are there, and whether --quick was given
scale, stretch              the share of the real models' entries, and the factor on their times
link_bits_per_second        the measured speed of the slowest link
stands_for_bits_per_second  the speed that it stands for
scaling                     a record for each cell, with the keys below

model, method, workers, hosts  the cell; `hosts` counts only those of the workers
group, server_hosts            the workers that push as one, and the servers' own hosts; 1 and 0 if
                               they are missing
efficiency                     the share of linear speed-up, where 1 is linear
steps                          the seconds of each timed step on the last worker, with the stretch
is_correct                     whether the final model is right
survey                         the survey's efficiencies, by the name of its network
"""

import gc
from dataclasses import asdict
from pathlib import Path
from statistics import median
from typing import Any

lazy from rich.console import Console

from bench.harness.header import print_header
from bench.harness.root import from_root, require_writable
from bench.output.files import new_folder, write
from bench.schedules.measuring import TimedRun, backward_times_file
from bench.schedules.methods import MODELS, Setting, variant_of
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.errors import ConfigurationError
from mpiddl.system.saving import atomic_write
from mpiddl_extras.measuring.links.options import LinksOptions
from mpiddl_extras.measuring.links.scaling.plan import Plan, describe, make_plan, methods_on
from mpiddl_extras.measuring.links.scaling.resources import by_host, is_used, measure_resources
from mpiddl_extras.measuring.links.timed_steps import time_under_mpi
lazy from bench.report.pictures import can_draw, plot_style
lazy from mpiddl_extras.measuring.links.scaling.answer import answer
lazy from mpiddl_extras.measuring.links.scaling.cells import (
    Cell,
    header_line,
    make_row,
    row_lines,
)
lazy from mpiddl_extras.measuring.links.scaling.figure import speedup_figure


def scaling(options: LinksOptions) -> None:
    """Measure the table; rank 0 exits with code 1 if a method ends at a wrong model; collective."""
    with MPICommunicator() as world, by_host(world) as comm:
        takes_part = is_used(comm, options.server_hosts)
        require_writable(comm, options.out)
        console, machine = print_header(comm, verbose=False)

        with comm.split(int(takes_part)) as used:
            plan = _shared_plan(comm, used if takes_part else None, options)
            path = options.out or from_root(comm, _default_path)
            output = console and Output(console, machine, plan, path)

            for model in MODELS if takes_part else ():
                for workers in plan.worker_counts:
                    runs = time_row(used, plan.setting(model, workers))
                    if output:
                        output.add_row(model, workers, runs)
            comm.rendezvous()

    if output and not output.finish():
        raise SystemExit(1)


def _shared_plan(
    comm: MPICommunicator, used: MPICommunicator | None, options: LinksOptions
) -> Plan:
    """Return the plan that the `used` ranks make, or raise their error, on all; collective."""
    plan: Plan | ConfigurationError | None = None
    if used is not None:
        try:
            resources = measure_resources(used, options.server_hosts)
            plan = make_plan(resources, options.like, options.quick)
        except ConfigurationError as error:
            plan = error

    comm.rendezvous()  # in which the other ranks sleep
    shared: Plan | ConfigurationError = comm.allgather(plan)[0]
    if isinstance(shared, ConfigurationError):
        raise shared
    return shared


def _default_path() -> Path:
    try:
        return new_folder(Path("out")) / "scaling.json"
    except OSError as error:
        message = f"out/ cannot be written ({error.strerror}): choose a file with --json"
        raise ConfigurationError(message) from None


def time_row(comm: MPICommunicator, setting: Setting) -> dict[str, TimedRun]:
    """Time the methods on the first ranks, and any dedicated servers on the last; collective."""
    runs = {}
    with backward_times_file(setting) as own_path:
        path = comm.allgather(own_path)[0]  # rank 0 reads the file for all
        for method in methods_on(setting.workers):
            variant = variant_of(method, setting, path)
            first_server = comm.size - variant.architecture.servers
            takes_part = comm.rank < setting.workers or comm.rank >= first_server
            with comm.split(int(takes_part)) as ranks:
                if takes_part:
                    runs[method] = time_under_mpi(ranks, variant, setting, sampled=True)
                    gc.collect()  # the memory was planned for one method's vectors
                comm.rendezvous()  # in which the other ranks sleep
    return runs


class Output:
    """The terminal and the files of rank 0; the figure goes beside the JSON file at `path`."""

    def __init__(self, console: Console, machine: dict[str, Any], plan: Plan, path: Path) -> None:
        self.console = console
        self.machine = machine
        self.plan = plan
        self.path = path
        self.cells: list[Cell] = []
        self.alone: TimedRun  # one worker's run of the current model
        self._print(*describe(plan), f"Rows are saved in {path}.")

    def _print(self, *lines: str) -> None:
        self.console.print("\n".join(lines), markup=False, soft_wrap=True)

    def add_row(self, model: str, workers: int, runs: dict[str, TimedRun]) -> None:
        """Save and print a row; that of one worker starts a table."""
        if workers == 1:
            (self.alone,) = runs.values()
            computation = self.plan.setting(model, workers).workload.seconds
            title = (
                f"{MODELS[model]}, in percent of linear speed-up. One worker's step takes "
                f"{1e3 * median(self.alone.steps):.0f} ms, of which it computes for "
                f"{1e3 * computation:.0f}."
            )
            self._print("", title, header_line())

        row = make_row(self.plan, model, workers, runs, self.alone)
        self.cells += row
        self._save(finished=False)
        self._print(*row_lines(row))

    def _save(self, finished: bool) -> None:
        plan = self.plan
        results = {
            "finished": finished,
            "quick": plan.quick,
            "scale": plan.scale,
            "stretch": plan.stretch,
            "link_bits_per_second": plan.resources.speed,
            "stands_for_bits_per_second": plan.stands_for,
            "scaling": [asdict(cell) for cell in self.cells],
        }
        write(self.path, self.machine | results)

    def finish(self) -> bool:
        """Print the answer and draw the figure; return whether all final models are correct."""
        self._save(finished=True)
        self._print("", *answer(self.cells), "")

        if can_draw():
            picture = self.path.with_name(f"{self.path.stem}-speed-up.png")
            with plot_style({}), atomic_write(picture) as file:
                speedup_figure(self.cells).savefig(file, format="png")
            self._print(f"written to {self.path} and {picture}")
        else:
            self._print(f"written to {self.path}; the figure needs pip install matplotlib")
        return all(cell.is_correct for cell in self.cells)
