"""SGD whose models are any fixed combinations of earlier gradients (`theory.testbed.weights`)."""

import numpy as np

from theory.testbed import Floats, Problem
from theory.testbed.measured import Trajectory
from theory.testbed.trial import Trial
from theory.testbed.weights import WeightedProblem


def run(trial: Trial, oracle: Problem, xi: Floats) -> Trajectory:
    """Run y_t = x_0 - gam sum_l a_tl g_l, given the gradient noise xi (S, T, 1, d)."""
    assert isinstance(oracle, WeightedProblem)
    order = oracle.order
    x0 = oracle.x0
    y = np.empty(xi.shape)
    g = np.empty(xi.shape)
    for t, worker in enumerate(order.workers):
        y[:, t, 0] = x0 - trial.lr * order.coefficients[t, :t] @ g[:, :t, 0]
        g[:, t, 0] = oracle.all_gradients(y[:, t])[:, worker] + xi[:, t, 0]

    v = x0 - trial.lr * order.running_sum(g[:, :, 0])
    return Trajectory(y, g, v, weights=order.weights)
