"""Run all reference programs, with and without a bug, and the library in one MPI job.

Rank 0 writes the results as JSON to the file given as the argument; see test_reference.py.
"""

import inspect
import io
import json
import math
import re
import sys
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from types import ModuleType, SimpleNamespace
from unittest.mock import patch

import numpy as np

import mpiddl
from mpiddl.compression import MessageKey
from mpiddl.errors import ConfigurationError
from mpiddl.event_log import SNAPSHOT_LOG
from mpiddl.layout import Layout

FOLDER = Path(mpiddl.__file__).parent / "reference"
TESTED_APART = {"run_rules", "schedules", "on_gpu"}
PROGRAMS = sorted({path.stem for path in FOLDER.glob("[a-z]*.py")} - TESTED_APART)
STEPS, LR, SEED = 12, 0.1, 3

# "program" or "program synchronization": its arguments, a piece of its code, a bug to put there.
CASES = {
    "ring_allreduce": ({"period": 4}, "+= partial_sum", "-= partial_sum"),
    "ring_allreduce bsp": ({"period": 1}, "range(n - 1)", "range(n - 2)"),
    "sync_server": ({"period": 4}, "(t + 1) % period", "t % period"),
    "sync_server bsp": ({"period": 1}, "models.mean", "models[1:].mean"),
    "ssp_server": ({"staleness": 2}, "<= staleness", "<= staleness + 1"),
    "ssp_server asp": ({"staleness": math.inf}, "(g / n)", "g"),
    "dpsgd": ({"period": 1}, "mix(comm, x) - update", "mix(comm, x - update)"),
    "dpsgd local:3": ({"period": 3}, "gradient(x - update, t)", "gradient(x, t)"),
    "dpsgd local:4": ({"period": 4, "atc": True}, "if atc else", "if not atc else"),
    "stale_gossip": ({"staleness": 2}, "t - staleness", "t - staleness - 1"),
    "stale_gossip asp": ({"staleness": math.inf}, "sum(models)", "2 * y"),
    "pipelined_allreduce": ({"delay": 1}, "lr * total / comm.size", "lr * total"),
    "pipelined_allreduce ssp:3": ({"delay": 3}, "popleft()", "pop()"),
    "eager_allreduce": ({}, "total / comm.size", "total / sum(ready)"),
    "wait_free_backprop": ({}, "(1 - hidden**2)", "(1 - hidden)"),
    "topk_error_feedback": ({"k": 4}, "residual[indices] = 0", "residual[:] = 0"),
    "qsgd": ({"levels": 32}, "scale + u", "scale + 0.5"),
    "powersgd": ({}, "m = residual + ", "m = "),
    "choco_sgd": ({"k": 8, "gamma": 0.8}, "2 * public[rank]", "2 * x"),
}
FLAGS = {"period": "--period", "staleness": "--staleness", "delay": "--staleness"}
BAD_OPTIONS = [
    *(f"{name} --period 0" for name in ("ring_allreduce", "sync_server", "dpsgd")),
    *(f"ssp_server --staleness {value}" for value in ("-1", "nan", "many")),
    *(f"stale_gossip --staleness {value}" for value in ("0", "nan")),
    *(f"pipelined_allreduce --staleness {value}" for value in ("-1", "121", "inf")),
    *(f"{name} --device gpu" for name in PROGRAMS),
    "qsgd --period 4",
]


def load(name, *edits):
    """Return a copy of a program, in which each pair of `edits` replaces one text by another."""
    source = (FOLDER / f"{name}.py").read_text("utf-8")
    for old, new in filter(None, edits):
        assert old in source, f"{name} no longer contains {old!r}"
        source = source.replace(old, new)
    module = ModuleType(name)
    module.__file__ = str(FOLDER / f"{name}.py")
    exec(compile(source, name, "exec"), vars(module))
    module.PAUSE_SECONDS = 0.0  # no test measures time
    return module


def make_problem(name, workers):
    if name == "wait_free_backprop":
        return mpiddl.problem("digits_mlp", workers, SEED, hidden=8)
    options = {"sharding": "disjoint", "sort": True}
    if name != "powersgd":
        return mpiddl.problem("breast_cancer", workers, SEED, **options)
    problem = mpiddl.problem("least_squares", workers, SEED, spectrum=(1.0,) * 24 * 22, **options)
    problem.layout = Layout(("weights",), ((24, 22),))
    return problem


def with_straggler(comm, gradient, workers, lead):
    """Hold worker 0 back until the others are `lead` steps ahead, on a machine of any speed."""

    def delayed(x, t):
        if comm.rank == 0 and t == 0:
            for worker in range(1, workers):
                comm.recv(source=worker)
            time.sleep(0.05)  # lets a program that ignores the bound run further ahead
        elif comm.rank > 0 and t == lead:
            comm.send(None, dest=0)
        return gradient(x, t)

    return delayed


def eager_replay_order(history):
    """Return the library's replay order for rounds in which the ranks `history` contribute."""
    counts = np.cumsum(history, axis=0)
    workers = counts.shape[1]
    order = {}
    for rank in range(workers):
        # A rank reads the model after each of its own rounds, and in the end the final one.
        own_rounds = [number for number, ready in enumerate(history, 1) if ready[rank]]
        order[0, rank] = counts[:, rank].tolist()
        order[0, workers + rank] = [*own_rounds[:-1], len(history)]
        order[SNAPSHOT_LOG, rank] = [0, STEPS]
    return order


def run_program(comm, signals, program, problem, options, buggy):
    """Return this rank's final model, and the replay order if the result depends on timing."""
    name, x, replay_order = program.__name__, problem.start(), None
    serves = comm.rank == problem.workers

    def gradient(x, t):
        out = np.empty(x.size)
        list(problem.gradient(x.ravel(), problem.batch(comm.rank, t), out))
        return out.reshape(x.shape)

    def batch(t):
        rows, scale, _ = problem.batch(comm.rank, t)
        assert scale == 1 / len(rows)
        return problem._rows[rows, :-1], np.eye(10)[problem._rows[rows, -1].astype(int)]

    def draw(t):
        return MessageKey(SEED, comm.rank, 0, t).sender_rng().random(x.size)

    if "staleness" in options:
        lead = min(options["staleness"] + buggy, 8)
        gradient = with_straggler(signals, gradient, problem.workers, lead)
    if name == "sync_server" and serves:
        program.server(comm, x, STEPS // options["period"])
    elif name == "sync_server":
        program.worker(comm, gradient, x, STEPS, LR, **options)
    elif name == "ssp_server":
        order = None
        if serves:
            order = program.server(comm, x, STEPS, LR, **options)
        else:
            program.worker(comm, gradient, x, STEPS)
        replay_order = comm.bcast({(0, 0): order}, root=problem.workers)
    elif name == "stale_gossip":
        history = program.train(comm, gradient, x, STEPS, LR, **options)
        replay_order = dict(comm.allgather(((0, comm.rank), history)))
        replay_order |= {
            (SNAPSHOT_LOG, rank): [0, STEPS] for rank in range(comm.size)
        }  # the loss snapshots
    elif name == "eager_allreduce":
        gradient = with_straggler(signals, gradient, problem.workers, lead=8)
        with ThreadPoolExecutor(max_workers=1) as thread:
            replay_order = eager_replay_order(program.train(comm, gradient, x, STEPS, LR, thread))
    elif name == "wait_free_backprop":
        program.train(comm, batch, problem.layout.views(x), STEPS, LR)
    elif name == "powersgd":
        q = MessageKey(SEED, 0, 0).shared_rng().standard_normal((10, 22)).T
        program.train(comm, gradient, x.reshape(24, 22), STEPS, LR, q)
    elif name == "qsgd":
        program.train(comm, gradient, x, STEPS, LR, draw=draw, **options)
    else:
        program.train(comm, gradient, x, STEPS, LR, **options)
    return x, replay_order


def variant_of(case):
    """Return the `Variant` line of a case's program, with the case's synchronization."""
    name, _, synchronization = case.partition(" ")
    source = (FOLDER / f"{name}.py").read_text("utf-8")
    documented, rest = re.search(r"^Variant +(\S+)(.*)", source, re.M).groups()
    if CASES[case][0].get("atc"):
        rest = rest.replace(",order=cta", "")
    return f"{synchronization or documented}{rest}"


def difference(comm, signals, case, buggy):
    """Return the largest relative difference from the library, or why it refuses the replay."""
    name = case.split()[0]
    options, *bug = CASES[case]
    program = load(name, bug if buggy else None)
    problem = make_problem(name, comm.size - name.endswith("server"))
    x, replay_order = run_program(comm, signals, program, problem, options, buggy)
    variant = mpiddl.Variant.parse(f"{variant_of(case)} / sgd:{LR}")
    rounds = STEPS // options.get("period", 1)
    try:
        expected = mpiddl.run(
            mpiddl.Run(variant, problem, rounds, eval_every=rounds, replay_order=replay_order)
        ).x
    except ConfigurationError as error:
        return str(error)
    ours, theirs = np.stack(comm.allgather((x, expected))[: problem.workers], axis=1)
    return float(np.abs(ours - theirs).max() / np.abs(theirs).max())


def run_main(program, arguments, intercept):
    """Run a program's main(), with `intercept(function, **arguments)` in place of its algorithm."""

    def intercepted(function):
        bind = inspect.signature(function).bind
        return lambda *args, **kwargs: intercept(function, **bind(*args, **kwargs).arguments)

    for name in {"train", "worker", "server"} & set(vars(program)):
        setattr(program, name, intercepted(getattr(program, name)))
    with patch.object(sys, "argv", [program.__name__, *arguments]), redirect_stdout(io.StringIO()):
        with warnings.catch_warnings(
            action="ignore", category=RuntimeWarning
        ):  # a mean of no errors
            program.main()


def options_arrive(comm, case):
    """Whether the command line hands a case's period or staleness to the algorithm."""
    wanted = {key: value for key, value in CASES[case][0].items() if key in FLAGS}
    words = [word for key, value in wanted.items() for word in (FLAGS[key], str(value))]
    received = {}
    run_main(load(case.split()[0]), words, lambda function, **given: received.update(given))
    found = [received[key] == value for key, value in wanted.items() if key in received]
    found = comm.allreduce(found)  # a server and its workers have different parameters
    return all(found) and len(found) >= len(wanted)


def demo(mpi, command, ranks):
    """Run a command line on the first `ranks` ranks; return each one's output and exit."""
    argv = command.split()
    world, program, output, code = mpi.COMM_WORLD, load(argv[0]), io.StringIO(), 0
    program.SIZE = 30  # test_demos.py runs the demos at their full size
    comm = world.Split(int(world.rank < ranks))
    program.MPI = SimpleNamespace(**vars(mpi) | {"COMM_WORLD": comm})
    if world.rank < ranks:
        try:
            with patch.object(sys, "argv", argv), redirect_stdout(output), redirect_stderr(output):
                program.main()
        except SystemExit as stop:
            code = stop.code
    comm.Free()
    return world.allgather((output.getvalue(), code))


def main():
    from mpi4py import MPI  # not at the top: pytest imports this module outside mpirun

    comm, signals = MPI.COMM_WORLD.Dup(), MPI.COMM_WORLD.Dup()
    results = {
        "correct": {case: difference(comm, signals, case, False) for case in CASES},
        "buggy": {case: difference(comm, signals, case, True) for case in CASES},
        "demo": {name: {n: demo(MPI, name, n) for n in (1, 2)} for name in PROGRAMS},
        "options": {case: options_arrive(comm, case) for case in CASES},
        "refused": {command: demo(MPI, command, 4) for command in BAD_OPTIONS},
        "help": {name: demo(MPI, f"{name} --help", 4) for name in PROGRAMS},
    }
    if comm.rank == 0:
        Path(sys.argv[1]).write_text(json.dumps(results))


if __name__ == "__main__":
    main()
