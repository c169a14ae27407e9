"""Run one experiment by mpiddl and by a plain PyTorch loop, and print their ratios as JSON.

The loop takes only the gradients that the algorithm needs. It evaluates the same quantities after
the same rounds, and recomputes batch norm once for each evaluated model.
"""

import gc
import json
import sys
from collections.abc import Callable, Container
from functools import cache, partial
from pathlib import Path
from time import process_time
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy, interpolate
from torch.utils.data import DataLoader, TensorDataset

import mpiddl
from mpiddl.problems.datasets import load
from mpiddl.variant import Variant
from mpiddl_extras.pytorch import TorchProblem
from mpiddl_extras.rules.api import compare_rules

LR = 0.1
RUNS = 4  # of a comparison, which allows no fewer
EVAL_EVERY = 2  # rounds between the points of a simulation
TRAIN_ROWS = 1280  # the other 517 are held out
REPETITIONS = 3


class Case(NamedTuple):
    """FedAvg with `drawn` of the workers, which is local SGD if those are all."""

    network: Callable[[], nn.Module]
    rule: str | None  # for `compare_rules`; None stands for `simulate`
    workers: int
    drawn: int
    rounds: int
    period: int = 4
    batch: int = 16
    max_cpu: float = 1.5
    max_memory: float | None = None

    def shards(self) -> list[list[int]]:
        """Return the rows of each worker."""
        rows = np.random.default_rng(0).permutation(TRAIN_ROWS)
        return [shard.tolist() for shard in np.array_split(rows, self.workers)]


def _cnn() -> nn.Module:
    torch.manual_seed(0)
    first = nn.Conv2d(1, 8, 5, 2), nn.BatchNorm2d(8), nn.ReLU()
    second = nn.Conv2d(8, 16, 3, 2), nn.BatchNorm2d(16), nn.ReLU()
    return nn.Sequential(*first, *second, nn.Flatten(), nn.Linear(400, 10))


def _mlp(width: int = 64) -> nn.Module:
    torch.manual_seed(0)
    hidden = nn.Linear(784, width), nn.ReLU(), nn.Linear(width, width), nn.ReLU()
    return nn.Sequential(nn.Flatten(), *hidden, nn.Linear(width, 10))


FEDAVG = Case(_mlp, "fedavg", workers=100, drawn=10, rounds=5, batch=10, max_cpu=5, max_memory=1.35)
CASES = {
    "FedAvg, 55k": FEDAVG,
    "FedAvg, 199k": FEDAVG._replace(network=partial(_mlp, 200), max_cpu=7, max_memory=1.7),
    "simulate": Case(_cnn, None, workers=32, drawn=32, rounds=4),
    "compare_rules": Case(_cnn, "local_sgd", workers=4, drawn=4, rounds=12, period=8),
}


@cache
def _digits() -> tuple[Tensor, Tensor]:
    """Return the bundled digits at the size of MNIST's, and their labels."""
    pixels, labels = map(torch.tensor, load("digits"))
    images = pixels.float().view(-1, 1, 8, 8) / 16
    return interpolate(images, size=28, mode="bilinear"), labels.long()


def with_mpiddl(case: Case) -> tuple[float, set[float]]:
    """Return the final accuracy, and the rounds after which a model was evaluated."""
    images, labels = _digits()
    problem = TorchProblem(
        case.network(),
        nn.CrossEntropyLoss(),
        DataLoader(TensorDataset(images[:TRAIN_ROWS], labels[:TRAIN_ROWS]), case.batch),
        case.workers,
        sharding=case.shards(),
        held_out=DataLoader(TensorDataset(images[TRAIN_ROWS:], labels[TRAIN_ROWS:]), len(images)),
    )

    if case.rule is None:
        variant = f"local:{case.period} / allreduce / identity / whole / sgd:{LR}"
        job = mpiddl.Run(Variant.parse(variant), problem, rounds=case.rounds, eval_every=EVAL_EVERY)
        curve = mpiddl.simulate(job)[0].curve
        assert curve is not None
        return curve["accuracy"][-1], set(curve["round"])

    sweep = {"lr": [LR]}
    if case.drawn < case.workers:
        sweep["fraction"] = [case.drawn / case.workers]
    result = compare_rules(
        [case.rule],
        problem,
        sweep=sweep,
        metric="accuracy",
        rank_by="final",
        weighting="average",
        steps=case.period * case.rounds,
        runs=RUNS,
    )
    (points,) = result.curves.values()
    return result.rows[0]["final_gap"], set(points["step"] / case.period)


def with_plain_loop(case: Case, evaluated: Container[float]) -> float:
    """Return the mean final accuracy of as many runs as mpiddl makes."""
    _evaluate(case, case.network())  # all runs share the initial model
    seeds = range(RUNS if case.rule else 1)
    return float(np.mean([_plain_run(case, evaluated, seed) for seed in seeds]))


def _plain_run(case: Case, evaluated: Container[float], seed: int) -> float:
    images, labels = _digits()
    rng = np.random.default_rng(seed)
    shards = [np.array(shard) for shard in case.shards()]
    server = case.network()
    client = case.network()
    optimizer = torch.optim.SGD(client.parameters(), LR)

    for number in range(1, case.rounds + 1):
        drawn = [shards[index] for index in rng.choice(case.workers, case.drawn, replace=False)]
        means = [torch.zeros_like(parameter) for parameter in server.parameters()]
        for shard in drawn:
            client.load_state_dict(server.state_dict())
            for _ in range(case.period):
                rows = torch.from_numpy(rng.choice(shard, case.batch))
                optimizer.zero_grad()
                cross_entropy(client(images[rows]), labels[rows]).backward()
                optimizer.step()
            for mean, parameter in zip(means, client.parameters(), strict=True):
                mean.add_(parameter.data, alpha=len(shard) / sum(map(len, drawn)))

        for mean, parameter in zip(means, server.parameters(), strict=True):
            parameter.data = mean
        if number in evaluated:
            accuracy = _evaluate(case, server)
    return accuracy


def _evaluate(case: Case, model: nn.Module) -> float:
    """Return the accuracy. A simulation's curve also takes the training loss and its gradient."""
    images, labels = _digits()
    batches = torch.randperm(TRAIN_ROWS).split(case.batch)
    torch.optim.swa_utils.update_bn((images[rows] for rows in batches), model)
    model.eval()

    if case.rule is None:
        model.zero_grad()
        for rows in batches:
            cross_entropy(model(images[rows]), labels[rows]).backward()

    with torch.no_grad():
        predictions = model(images[TRAIN_ROWS:]).argmax(dim=1)
    return float((predictions == labels[TRAIN_ROWS:]).float().mean())


def _peak_memory() -> int:
    """Return this process's peak in kB. That of `getrusage` starts at the parent's."""
    status = Path("/proc/self/status").read_text("utf-8")
    return int(status.partition("VmHWM:")[2].split()[0])


def measure(case: Case) -> dict[str, object]:
    """Return the ratios of CPU times and of peak memory, and the difference of the accuracies."""
    # The peak so far is the loop's, with the lazy imports of both sides.
    with_mpiddl(case._replace(workers=2, drawn=2, rounds=1))
    gc.freeze()  # else one collection of the imported objects hits either side by chance
    with_plain_loop(case, {case.rounds})
    plain_peak = _peak_memory()

    ratios = []
    peaks = []
    for _ in range(REPETITIONS):
        start = process_time()
        accuracy, evaluated = with_mpiddl(case)
        middle = process_time()
        plain_accuracy = with_plain_loop(case, evaluated)
        ratios.append((middle - start) / (process_time() - middle))
        peaks.append(_peak_memory())

    difference = abs(accuracy - plain_accuracy)
    return {"cpu": ratios, "memory": peaks[0] / plain_peak, "accuracy": difference}


if __name__ == "__main__":
    print(json.dumps(measure(CASES[sys.argv[1]])))
