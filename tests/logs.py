"""Read the file of `log=`, and write one for workers that are simulated in a single process."""

import csv

import numpy as np

from mpiddl.runtime.log_file import LogFile, WorkerRecord
from mpiddl.runtime.sketch import Sketch


def read(path):
    """Return the rows as a record array, with NaN for empty cells."""
    return np.atleast_1d(np.genfromtxt(path, delimiter=",", names=True))


def ends_diverged(path):
    """Return whether the last loss is written as NaN, and not merely left empty."""
    rows = csv.DictReader(path.read_text().splitlines())
    return [row["loss"] for row in rows if row["loss"]][-1:] == ["nan"]


def exact_columns(gradients):
    """Return grad_norm2 and grad_variance of `gradients` (n, d), by other formulas than ours."""
    products = gradients @ gradients.T
    return products[~np.eye(len(products), dtype=bool)].mean(), gradients.var(0, ddof=1).sum()


class SimulatedLog:
    """The log of synchronous workers that share the model `x` (d,)."""

    def __init__(self, path, x):
        self.file, self.sketch = LogFile(path), Sketch(x)

    def add(self, step, gradients, loss=None, lr=0.1):
        losses, model = (0.0, 0) if loss is None else (loss, 1), np.zeros(1)
        probes = (
            WorkerRecord(step, float(step), 0, lr, losses, (model, self.sketch(g).astype(float)))
            for g in gradients
        )
        self.file.add(dict(enumerate(probes)))
