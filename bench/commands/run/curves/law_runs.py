"""The MPI runs on which the laws of `theory.curves.laws` are measured; all ranks.

A run starts at the optimum and trains many independent copies of the model side by side, so that
one sequence of messages gives many samples.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from bench.commands.run.curves.adapters import objective_of
from bench.commands.run.curves.tables import Table
from bench.harness.wrappers import Wrapped
from mpiddl.architecture.excess import TrafficWarning
from mpiddl.arrays import Array
from mpiddl.comm.collectives import total
from mpiddl.comm.engine import Engine
from mpiddl.layout import Layout
from mpiddl.problems import NEED, READY, Event
from mpiddl.synchronization import clocks_of
from mpiddl.train import Run, program
from mpiddl.variant import Variant

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


@dataclass(frozen=True)
class LawRun:
    """One point of a law: `copies` models that take `steps` steps from `start` on `workers` ranks.

    The perturbation P is averaged after the first `burn_in` steps; if that is None, the final
    f - f* is measured. The law gives the value `predicted` where its variable equals `x`.
    """

    variant: str
    workers: int
    steps: int
    copies: int
    step_size: float
    burn_in: int | None
    start: Array
    x: float
    predicted: float


class Copies(Wrapped):
    """Independent copies of a linear problem, which log their points and gradients.

    The copies divide one large batch that the library draws. With the schedule layerwise, each is a
    layer of its own.
    """

    def __init__(self, inner: Any, run: LawRun) -> None:
        super().__init__(inner)
        self.model: Any = objective_of(inner)
        self.run, self.points, self.gradients = run, list[Array](), list[Array]()
        inner._batch *= run.copies
        layers = run.copies if run.variant.endswith("layerwise") else 1
        shape = (run.start.size * run.copies // layers,)
        self.layout = Layout(tuple(f"copy {k}" for k in range(layers)), (shape,) * layers)

    def start(self) -> Array:
        """Return the initial model of all copies."""
        return np.tile(self.run.start, self.run.copies)

    def batch(self, worker: int, step: int) -> Any:
        """Return the worker and its rows (1, copies, batch); an empty shard has weight zero."""
        rows = self.inner.batch(worker, step).rows
        return np.array([worker]), np.resize(rows, (1, self.run.copies, self.model.batch))

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[tuple[Event, int]]:
        """Write the gradients of all copies."""
        layers = range(len(self.layout.names))
        yield from ((NEED, layer) for layer in layers)
        points = x.reshape(1, self.run.copies, -1)
        gradients = self.model.on_batches(points, *batch)
        out[...] = gradients.ravel()
        if self.run.burn_in is not None:
            self.points.append(points[0] - self.run.start)
            self.gradients.append(gradients[0])
        yield from ((READY, layer) for layer in reversed(layers))


def execute(comm: MPICommunicator, table: Table, run: LawRun) -> Array:
    """Train on the first `run.workers` ranks; return each copy's value on rank 0; collective."""
    if run.workers == comm.size:
        return _train(comm, table, run)
    with comm.split(int(comm.rank >= run.workers)) as group:
        values = _train(group, table, run) if comm.rank < run.workers else None
    comm.rendezvous()  # idle ranks wait here without occupying a core
    return values


@np.errstate(all="ignore")  # a faulty library may diverge
def _train(comm: MPICommunicator, table: Table, run: LawRun) -> Array:
    variant = Variant.parse(f"{run.variant} / sgd:{run.step_size!r}")
    problem, engine = Copies(table.divided(run.workers), run), Engine(comm)
    job = Run(variant, problem, clocks_of(variant.sync, run.steps), curve=False)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", TrafficWarning)
        final = engine.run(program(job, comm, engine)).x.reshape(run.copies, -1)
    comm.reconcile()
    if run.burn_in is None:
        loss = problem.model.loss
        return None if comm.rank else loss(final) - loss(run.start[None])
    updates = -run.step_size / run.workers * np.array(problem.gradients)
    engine.run(total(comm.uncounted(), updates.reshape(-1)))
    virtual = np.cumsum(updates, axis=0) - updates
    distances = ((problem.points - virtual) ** 2).sum(axis=-1)  # (steps, copies)
    by_worker = comm.gather(distances[run.burn_in :].mean(axis=0))
    return by_worker and np.mean(by_worker, axis=0)
