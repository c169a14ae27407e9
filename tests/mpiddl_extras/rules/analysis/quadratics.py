"""Scalar quadratics on a ring of four workers, and rules traced for that ring."""

import numpy as np

from mpiddl_extras.rules.analysis.task import Task
from mpiddl_extras.rules.runtime.tracing import Rule
from theory.communication import mixing
from theory.curves.objective import LinearModel

N, LR, SIGMA = 4, 0.1, 0.5
CENTRES = np.array([3.0, 1.0, -2.0, 2.0])
LAZY_RING = (np.eye(N) + mixing.mixing_matrix("ring", N)) / 2  # eigenvalues 1, 2/3, 2/3, 1/3
UNEQUAL = np.array([0.5, 1.0, 1.5, 3.0])


def quadratic(curvatures=(2.0,) * N, **options):
    """f_i = h_i (x - c_i)^2 / 2 plus a constant; a gradient's noise has variance h_i SIGMA^2."""
    roots = np.repeat(np.sqrt(curvatures), 2)
    targets = roots * np.repeat(CENTRES, 2) + np.tile([SIGMA, -SIGMA], N)
    shards = np.arange(2 * N).reshape(N, 2)
    model = LinearModel("least_squares", roots[:, None], targets, shards, 1, 0.0, np.zeros(1))
    optimum = np.array([np.average(CENTRES, weights=curvatures)])
    return Task(model, optimum, model.loss(optimum[None])[0], **options)


def rule_of(function, channel=None):
    return Rule(function, lambda text, n: LAZY_RING, lambda text: channel)


def rounds_of(function, lr=LR, channel=None):
    rule = rule_of(function, channel)
    return rule.rounds(N, lr, rule.equal_from(N, lr))
