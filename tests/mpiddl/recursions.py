"""The parts of the papers' recursions in plain NumPy, and the simulated models to compare with."""

from math import ceil

import numpy as np

from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

SIZES = (1, 2, 3, 5, 8)
GAM = 0.125


def gradients(problem, models, step):
    """Return the stochastic gradients G (n, d) of all workers at their models."""
    rows = np.empty_like(models)
    for worker, x in enumerate(models):
        for _ in problem.gradient(x, problem.batch(worker, step), rows[worker]):
            pass
    return rows


def topk(v, ratio):
    kept = np.argsort(-np.abs(v), kind="stable")[: max(1, ceil(ratio * v.size))]
    return np.where(np.isin(np.arange(v.size), kept), v, 0)


def sign(v):
    return np.abs(v).mean() * np.where(np.signbit(v), -1, 1)


def bsp(problem, n, steps):
    x = np.tile(problem.start(), (n, 1))
    for t in range(steps):
        x = x - GAM * gradients(problem, x, t).mean(axis=0)
    return x


def fp16(v):
    """Return v rounded to float16, scaled by the power of two below its largest entry."""
    exponent = 15 - np.frexp(np.abs(v).max())[1]
    return np.ldexp(np.ldexp(v, exponent).astype(np.float16).astype(np.float64), -exponent)


def models(line_or_variant, problem, clocks, network=None):
    variant = line_or_variant
    if isinstance(variant, str):
        variant = Variant.parse(variant)
    workers = simulate(Run(variant, problem, clocks), network)[: problem.workers]
    return np.array([worker.x for worker in workers])
