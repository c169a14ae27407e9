"""The `survey` command: fit, predict, score and report, all on rank 0."""

from __future__ import annotations

from bench.harness.root import communicator
from bench.options import Options
from bench.run import opening, refuse_together, told
from bench.survey.results import Results, compared

__all__ = ["survey"]


def survey(options: Options) -> None:
    """Predict the survey's table.

    Raises
    ------
    ConfigurationError
        On all ranks, if the `--table` file is invalid.
    """
    with communicator() as comm:
        refuse_together(comm, options.out)  # raises on all ranks if --out is unusable
        table = told(comm, lambda: compared(options.table))  # told: compute on rank 0 and broadcast
        console, _ = opening(comm)  # prints the header; console is None except on rank 0
    if console is None:
        return
    from bench.survey.show import show  # rank 0 only

    results = Results(table)
    show(console, results)
    if options.out is not None:
        from bench.survey.files import save

        console.print(f"written to {options.out}: {', '.join(save(options.out, results))}")
