"""Measure the steps that variants need, relative to dense training, for ladder.csv.

    python -m mpiddl_extras.measuring.peers.step_costs > mpiddl_extras/ladder/ladder.csv

A variant trains a task for its steps, at the task's own decaying rate, on simulated workers and
through the training core of `launch`. Dense training does the same with shorter schedules. The
cost is the variant's steps over those with which dense training ends at the same held-out loss.
The tiny tasks run only `powersgd` and, with batched.py, the adaptive rungs.

Dense training takes the same batches with all, two thirds and a third of the steps, and its steps
are interpolated linearly between these runs. All workers draw from the same data. Fine-tuning runs
on two workers only; for more, the task `small rate` stands in.

Two settings were chosen on seed 0 of these tasks. The fixed outer steps were chosen on the tasks of
192 steps, with `transformer` at a learning rate of 0.004. The owners' decay was chosen on `cnn`,
`digits`, `characters` and `autoencoder`. The measurements use other seeds: three for the tiny tasks
(two with `powersgd`), two for `transformer` on two workers, which differ by up to 0.55, and
otherwise one.
"""

from collections.abc import Iterator
from copy import deepcopy
from itertools import product
from math import inf

import numpy as np
import torch

from mpiddl.comm import engine
from mpiddl.comm.simulated import SimulatedCommunicator, Simulator
from mpiddl.core import Core
from mpiddl.event_log import NoRecorder
from mpiddl.replica import Replica
from mpiddl_extras.ladder import ADAPTIVE, COMPRESSED, DENSE, FIXED, RUNGS, Rung
from mpiddl_extras.measuring.peers.batched import batched_loss
from mpiddl_extras.measuring.peers.tasks import ADAMW, TASKS, Task
from mpiddl_extras.measuring.peers.tiny_tasks import TINY_TASKS
from mpiddl_extras.pytorch.algorithm import Algorithm
from mpiddl_extras.pytorch.flat import FlatParameters

SMALL_TASKS = "transformer", "small rate", "cnn"
# The tasks by workers and seed. The fixed outer steps were chosen on seed 0.
CELLS = {
    (2, 1): (*SMALL_TASKS, "distilgpt2"),
    (2, 2): ("transformer",),
    (4, 1): SMALL_TASKS,
    (16, 1): SMALL_TASKS,
}
TINY_WORKERS = 2, 8, 32
TINY_SEEDS = 1, 2, 3
POWERSGD_SEEDS = 1, 2  # of the tiny tasks
DENSE_SPEEDUPS = 1, 1.5, 3  # of its schedules; beyond the last, a variant counts as stalled
POWERSGD = RUNGS["powersgd"]
OTHERS = (  # for comparison, on four workers
    Rung("bsp / allreduce:auto / ef+sign"),
    Rung("bsp / allreduce:auto / ef+topk:0.01"),
    Rung("local:8 / allreduce:auto"),
    Rung("local:8 / allreduce:auto / int8", "momentum:0.7,beta=0.5,nesterov=yes"),
    Rung("local:8 / allreduce:auto / int8", "momentum:0.7,nesterov=yes"),
)


def final_loss(task: Task, rung: Rung, workers: int, seed: int) -> float:
    """Return the held-out loss after the task's steps, a multiple of the period."""
    torch.manual_seed(seed)
    initial, rows = task.load()
    batches = task.batches(rows, workers)
    algorithm = Algorithm(rung.variant, rung.outer)
    variant = algorithm.variant

    def train(comm: SimulatedCommunicator, tasks: engine.Engine) -> engine.Task[torch.nn.Module]:
        model = deepcopy(initial)
        optimizer = task.optimizer(model.parameters())
        flat = FlatParameters(dict(model.named_parameters()))

        # The core's vector holds the gradient or, with local steps, the model.
        replica = Replica.of_gradient(flat.zeros())
        if not algorithm.averages_gradients:
            flat.move_into(flat.views(replica.x))
            replica = Replica(replica.x, accumulate=False)
        views = flat.views(replica.x)
        plan = variant.schedule.plan(flat.layout, replica.x.itemsize)
        core = Core(variant, flat.layout, plan, replica, comm, tasks, NoRecorder(workers), seed=0)

        # Gradients are exchanged before the optimizer's step, and models after it.
        for step, batch in enumerate(batches[comm.rank], 1):
            task.loss(model, batch).backward()
            if algorithm.averages_gradients:
                for parameter, view in zip(flat.parameters, views, strict=True):
                    parameter.grad = view.copy_(parameter.grad)
                yield from core.take_step()
            task.update(optimizer, step, task.steps)
            if not algorithm.averages_gradients:
                flat.move_into(views)
                yield from core.take_step()
                flat.update_from(views)
        return model

    return task.held_out_loss(Simulator(workers).run(train)[0], rows)


def pooled_loss(task: Task, rung: Rung, workers: int, seed: int) -> float:
    """Return `final_loss` from one worker that takes the batches of all.

    The two are equal if the rung's mean depends only on the mean gradient: dense and PowerSGD.
    """
    return final_loss(task._replace(batch=workers * task.batch), rung, 1, seed)


def relative_steps(task: Task, rungs: list[Rung], workers: int, seed: int) -> Iterator[float]:
    """Yield the steps of each rung over dense training's: at least 1, and inf for a stall."""
    shorter = [task._replace(steps=round(task.steps / speedup)) for speedup in DENSE_SPEEDUPS]
    dense = [pooled_loss(schedule, RUNGS[DENSE], workers, seed) for schedule in shorter]
    unpooled_loss = batched_loss if task in TINY_TASKS.values() else final_loss
    for rung in rungs:
        train = pooled_loss if rung == POWERSGD else unpooled_loss
        loss = np.nan_to_num(train(task, rung, workers, seed), nan=inf)
        yield np.interp(loss, dense, DENSE_SPEEDUPS, right=inf)


def print_rows(name: str, rungs: list[Rung], workers: int, seed: int) -> None:
    """Measure and print the rows of the task `name`."""
    task = (TASKS | TINY_TASKS)[name]
    kind = "adam" if task.optimizer is ADAMW else "momentum"
    for rung, steps in zip(rungs, relative_steps(task, rungs, workers, seed), strict=True):
        method = f'"{rung.variant}","{rung.outer or ""}"'
        print(name, kind, workers, seed, method, f"{steps:.2f}", sep=",", flush=True)


def main() -> None:
    """Print the table, row by row."""
    print("task,optimizer,workers,seed,variant,outer,steps")
    for (workers, seed), names in CELLS.items():
        rungs = [*COMPRESSED.values(), *FIXED.values(), *(OTHERS if workers == 4 else ())]
        for name in names:
            print_rows(name, rungs, workers, seed)
    for seed, name, workers in product(TINY_SEEDS, TINY_TASKS, TINY_WORKERS):
        low_rank = [POWERSGD] if seed in POWERSGD_SEEDS else []
        print_rows(name, [*low_rank, *ADAPTIVE.values()], workers, seed)


if __name__ == "__main__":
    main()
