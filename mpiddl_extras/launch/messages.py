"""How the launcher speaks to the user."""

import sys
from typing import NoReturn

from mpi4py import MPI

from mpiddl.errors import ConfigurationError
from mpiddl.system.launcher import rank


def refuse(feature: str, remedy: str) -> NoReturn:
    """Raise ConfigurationError for something that the launcher cannot honour."""
    raise ConfigurationError(f"python -m mpiddl launch does not support {feature}: {remedy}")


def notify(message: str, workers: MPI.Intracomm | None = None) -> None:
    """Print `message` on the first of `workers`, by default on rank 0."""
    if (rank() if workers is None else workers.rank) == 0:
        print(f"mpiddl: {message}", file=sys.stderr, flush=True)
