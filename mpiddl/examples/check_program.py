"""Compare your own MPI program with a variant of the library, and show that variant's theorem.

    mpirun -np 4 python -m mpi4py -m mpiddl.examples.check_program mine.py "local:4" period=4

mine.py defines train(comm, gradient, x, steps, lr, ...), as the programs in mpiddl/reference do.
Further arguments of `train` follow the variant as NAME=VALUE. Both train a classifier with 31
weights on the same batches, and every rank's final model must agree. The exit code is 1 if not.
"""

import ast
import inspect
import runpy
import sys
from argparse import ArgumentParser
from collections.abc import Callable
from functools import partial

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

import mpiddl

ROUNDS = 12
LR = 0.1  # the step size of a variant that names no optimizer
TOLERANCE = 1e-10  # far above the rounding errors of float64
LIMITS = f"""\
This is one run of {ROUNDS} rounds with lr = {LR}, not a proof. It cannot check a server's rank,
your own random draws, results that depend on timing, the bytes sent, or a theorem's assumptions."""


def keyword_argument(text: str) -> tuple[str, object]:
    """Return the name and the Python value in NAME=VALUE."""
    name, value = text.split("=")
    try:
        return name, ast.literal_eval(value)
    except SyntaxError as error:  # argparse reports a ValueError with the argument
        raise ValueError(text) from error


def relative_difference(
    comm: MPI.Comm, train: Callable[..., object], variant: mpiddl.Variant
) -> float:
    """Return the largest difference between the models of `train` and of the library."""
    problem = mpiddl.problem("breast_cancer", comm.size, seed=0, sharding="sorted")
    expected = mpiddl.run(mpiddl.Run(variant, problem, ROUNDS)).x

    def gradient(x: NDArray[np.float64], t: int) -> NDArray[np.float64]:
        g = np.empty_like(x)
        list(problem.gradient(x, problem.batch(comm.rank, t), g))  # fills g, layer by layer
        return g

    x = problem.start()
    train(comm, gradient, x, ROUNDS * variant.sync.period, LR)
    difference = np.abs(x - expected).max() / np.abs(expected).max()
    return float(np.max(comm.allgather(difference)))


def main() -> None:
    """Print whether the models agree and, if they do, the variant's theorem."""
    comm = MPI.COMM_WORLD
    parser = ArgumentParser(add_help=comm.rank == 0)
    if comm.rank > 0:  # rank 0 alone prints help and errors
        parser.error = lambda message: parser.exit()  # type: ignore[method-assign]
    parser.add_argument("program", help="a file that defines train")
    parser.add_argument("variant", help='such as "local:4 / allreduce"')
    parser.add_argument("arguments", nargs="*", type=keyword_argument, metavar="NAME=VALUE")
    options = parser.parse_args()

    try:
        variant = mpiddl.Variant.parse(options.variant)
        program = runpy.run_path(options.program)
    except (mpiddl.ConfigurationError, OSError, SyntaxError) as error:
        parser.error(str(error))

    if comm.size < 2:
        parser.error("one rank has nothing to communicate: use mpirun -np 4")
    if variant.timing_dependent or variant.architecture.servers:
        parser.error("cannot check a variant that depends on timing or has a server's rank")
    if "train" not in program:
        parser.error(f"{options.program} must define train(comm, gradient, x, steps, lr)")

    arguments = dict(options.arguments)
    signature = inspect.signature(program["train"])
    try:
        signature.bind("comm", "gradient", "x", "steps", "lr", **arguments)
    except TypeError as error:
        parser.error(f"train: {error}; pass its arguments after lr as NAME=VALUE")

    try:
        difference = relative_difference(comm, partial(program["train"], **arguments), variant)
    except mpiddl.ConfigurationError as error:  # the variant's parts do not fit together
        parser.error(str(error))

    if comm.rank == 0:
        agrees = difference < TOLERANCE
        verdict = "MATCHES" if agrees else "DIFFERS from"
        print(f"{options.program} {verdict} {variant} on {comm.size} ranks")
        print(f"relative difference of the models: {difference:.10f}")
        print(LIMITS, flush=True)
        if not agrees:
            sys.exit(1)
        print()
        print(mpiddl.theory_of(options.variant, workers=comm.size))


if __name__ == "__main__":
    main()
