"""The `list` command: the available variants, recipes, problems, claims, networks and theorems."""

from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path

from bench.harness.root import communicator
from bench.options import Options
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem, problems

WORKERS = 8  # number of workers for which problem constants are shown


def listing(options: Options) -> None:
    """Print every name that the command line accepts, with a description, on rank 0."""
    with communicator() as comm:
        if comm.rank == 0:
            _print()


def _print() -> None:
    from bench.claims import claims
    from bench.harness.variants import NAMED_VARIANTS
    from bench.output.console import open_console
    from bench.output.tables import name_tables
    from bench.perfmodel.cluster import MEASURED, NETWORKS, bundled_clusters
    from mpiddl.recipes import recipe_summary, recipes
    from theory.catalogue import THEOREMS

    sections: dict[str, Iterable[tuple[str, str]]] = {
        "variants": NAMED_VARIANTS.items(),
        "recipes": [(name, recipe_summary(name)) for name in recipes],
        "problems": [(name, _describe_problem(name)) for name in problems],
        "claims": [(name, claims[name].subject.claim) for name in claims],
        "networks": [
            *((name, preset.description) for name, preset in NETWORKS.items()),
            *((name, _first_line(path)) for name, path in bundled_clusters().items()),
            (MEASURED, "measured between the first and last rank before the run"),
        ],
        "theorems": [(name, theorem.measure.value) for name, theorem in THEOREMS.items()],
    }
    open_console().print(name_tables(sections))


def _first_line(path: Path) -> str:
    return path.read_text("utf-8").partition("\n")[0].lstrip("# ")


def _describe_problem(name: str) -> str:
    summary = (problems[name].__doc__ or "").partition("\n")[0]
    try:
        instance = problem(name, WORKERS)
    except ConfigurationError:  # the problem requires a different number of workers
        return summary
    known = {"d": instance.layout.size} | asdict(instance.constants)
    numbers = (f"{key} = {value:.4g}" for key, value in known.items() if value is not None)
    return f"{summary} {', '.join(numbers)}"
