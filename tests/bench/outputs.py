"""A run's output that prints into a string."""

from io import StringIO

from rich.console import Console

from bench import cli
from bench.perfmodel.cluster import NETWORKS
from bench.run.results import RunOutput


def run_output(*arguments):
    """Return the output of `bench` with these arguments, and a function that reads its text."""
    console = Console(file=StringIO(), width=100)
    options = cli.parse([*map(str, arguments)])
    return RunOutput(options, console, {}, NETWORKS["10gbe"]), console.file.getvalue
