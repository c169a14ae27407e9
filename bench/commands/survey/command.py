"""The `survey` command: fit, predict, score and report, all on rank 0."""

from __future__ import annotations

from bench.commands.survey.results import Results, compared
from bench.harness.header import opening
from bench.harness.root import communicator, from_root, refuse_together
from bench.options import Options


def survey(options: Options) -> None:
    """Predict the survey's table.

    Raises
    ------
    ConfigurationError
        On all ranks, if the `--table` file is invalid.
    """
    with communicator() as comm:
        refuse_together(comm, options.out)  # raises on all ranks if --out is unusable
        table = from_root(
            comm, lambda: compared(options.table)
        )  # told: compute on rank 0 and broadcast
        console, _ = opening(comm)  # prints the header; console is None except on rank 0
    if console is None:
        return
    from bench.commands.survey.show import show  # rank 0 only

    results = Results(table)
    show(console, results)
    if options.out is not None:
        from bench.commands.survey.files import save

        console.print(f"written to {options.out}: {', '.join(save(options.out, results))}")
