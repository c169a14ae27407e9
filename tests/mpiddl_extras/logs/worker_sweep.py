"""Compare `ask --from` with a sweep over n: python -m tests.mpiddl_extras.logs.worker_sweep

For each n, synchronous SGD on the digits runs with the best step size of a grid until the full loss
reaches a target. The steps are fitted by S (1 + N / n). The estimates of N come from single logs.

A row has 40 logs with the default probes: ten seeds of 2, 4, 8 and 16 workers. The intervals'
factor of 2 was chosen on other seeds, and without the third problem.
"""

import math
import tempfile
from itertools import product
from pathlib import Path

import numpy as np

from mpiddl.problems.datasets import load
from mpiddl.runtime.training_log import probe_interval
from mpiddl_extras.logs.reading.reader import read_log
from mpiddl_extras.logs.workers import scaling
from tests.logs import SimulatedLog

DIGITS = load("digits")
X, Y = (
    DIGITS.features[:500].reshape(500, -1) / 16 - 0.3,
    np.eye(10)[DIGITS.labels[:500].astype(int)],
)
WORKERS = (1, 2, 4, 8, 16, 32, 64, 128, 256)
MODELS = {  # hidden units, and the target loss
    "softmax": (0, 0.25),
    "network": (16, 0.25),
    "softmax, longer": (0, 0.08),
}
SWEEP_SEEDS, LOG_SEEDS = range(3, 6), range(200, 210)  # others than those that set MODEL_ERROR


def evaluate(x, hidden, rows):
    """Return the loss and the gradient on `rows`."""
    a, y = X[rows], Y[rows]
    inputs = np.tanh(a @ x[: 64 * hidden].reshape(64, hidden)) if hidden else a
    last = x[64 * hidden :].reshape(-1, 10)
    z = inputs @ last
    z -= z.max(1, keepdims=True)
    p = np.exp(z)
    total = p.sum(1, keepdims=True)
    error = (p / total - y) / len(a)
    gradient = (inputs.T @ error).ravel()
    if hidden:
        gradient = np.concatenate([(a.T @ (error @ last.T * (1 - inputs**2))).ravel(), gradient])
    return (np.log(total).sum() - np.vdot(z, y)) / len(a), gradient


def train(model, n, lr, seed, limit=8000, path=None, batch=1):
    """Return the steps to the target, or infinity; each worker takes `batch` examples."""
    (hidden, target), rng = MODELS[model], np.random.default_rng(seed)
    x = 0.1 * rng.normal(size=74 * hidden if hidden else 640)
    log, check = path and SimulatedLog(path, x), 0
    for step in range(int(limit)):
        if step >= check:
            check = step + 1 + step // 16
            if evaluate(x, hidden, slice(None))[0] <= target:
                return step
        rows = rng.integers(len(X), size=(n, batch))
        if log and step % probe_interval(step) == 0:
            log.add(step, [evaluate(x, hidden, own)[1] for own in rows], lr=lr)
        x -= lr * evaluate(x, hidden, rows.ravel())[1]
    return math.inf


def sweep(model, seeds, workers=WORKERS):
    """Return the fitted N, and the best steps and step size for each n."""
    best = {}
    for n in workers:
        best[n] = (2 * min((steps for steps, _ in best.values()), default=2000), None)
        for lr in 2.0 ** np.arange(5, -5, -1 if len(seeds) == 1 else -0.5):
            if min(n / 16, 0.4) <= lr <= 4 * n:
                steps = np.mean([train(model, n, lr, seed, 2 * best[n][0]) for seed in seeds])
                best[n] = min(best[n], (steps, lr), key=lambda pair: pair[0])
    steps, candidates = np.log([best[n][0] for n in workers]), np.geomspace(0.1, 1e4, 500)
    errors = [np.var(steps - np.log1p(N / np.array(workers))) for N in candidates]
    return candidates[np.argmin(errors)], best


def estimate(model, n, lr, path, seed=100, batch=1):
    """Return the `Scaling` from the log of one run to the target, with the default probes."""
    train(model, n, lr, seed, path=path, batch=batch)
    return scaling(read_log([path]))


def summary(model, fitted, best, path, factor=1):
    """Describe the answers from logs of 2 to 16 workers at `factor` times the best step size."""
    answers = []
    for n, seed in product((2, 4, 8, 16), LOG_SEEDS):
        answers.append(estimate(model, n, factor * best[n][1], path, seed).workers)
    numbers = [answer for answer in answers if answer.value is not None]
    limits = [answer for answer in answers if answer.value is None and answer.low >= 1]
    values = [answer.value for answer in numbers] or [math.nan]
    covered = [sum(x.low <= fitted <= x.high for x in group) for group in (numbers, limits)]
    return (
        f"{len(numbers)} estimates from {min(values):.3g} to {max(values):.3g}, "
        f"{covered[0]} cover; {len(limits)} lower limits, {covered[1]} hold; of {len(answers)} logs"
    )


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        for name in MODELS:
            fitted, table = sweep(name, SWEEP_SEEDS)
            print(name, f"N = {fitted:.3g}", {n: round(steps) for n, (steps, _) in table.items()})
            for share in (1, 1 / 4):
                found = summary(name, fitted, table, Path(folder, "log"), share)
                print(f"  at {share} of the best step: {found}", flush=True)
