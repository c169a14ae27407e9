"""Rules for the tests of formulas, besides those of the survey."""

import math

import numpy as np


def _local_steps(worker, y, lr, period):
    for _ in range(period):
        y = y - lr * worker.grad(y)
    return y


def nesterov(worker, state, lr, beta=0.9):
    state.v = beta * state.v - lr * worker.mean(worker.grad(state.x + beta * state.v))
    state.x += state.v


def quasi_hyperbolic(worker, state, lr, beta=0.999, nu=0.7):
    gradient = worker.mean(worker.grad(state.x))
    state.m = beta * state.m + (1 - beta) * gradient
    state.x -= lr * ((1 - nu) * gradient + nu * state.m)


def delayed(worker, state, lr, delay=2):
    if not hasattr(state, "queue"):
        state.queue = []
    state.queue.append(worker.mean(worker.grad(state.x)))
    if len(state.queue) > delay:
        state.x -= lr * state.queue.pop(0)


def dgd(worker, state, lr):
    state.x = worker.mix(state.x) - lr * worker.grad(state.x)
    state.total += state.x  # grows without bound, but does not affect the model


def diging(worker, state, lr):
    gradient = worker.grad(state.x)
    state.y = gradient - state.last + worker.mix(state.y)
    state.x = worker.mix(state.x) - lr * state.y
    state.last = gradient


def diging_with_a_wrong_start(worker, state, lr):
    if not hasattr(state, "y"):
        state.y = worker.grad(state.x)
    diging(worker, state, lr)


def extra(worker, state, lr):
    disagreement = worker.mix(state.x) - state.x
    state.x += disagreement + state.correction - lr * worker.grad(state.x)
    state.correction += disagreement / 2


def diana(worker, state, lr, alpha=0.25):
    change = worker.compress(worker.grad(state.x) - state.shift, "randk:0.5")
    state.x -= lr * worker.mean(state.shift + change)
    state.shift += alpha * change


def compressed_twice(worker, state, lr):
    mean = worker.mean(worker.compress(worker.grad(state.x), "randk:0.5"))
    state.x -= lr * worker.compress(mean, "qsgd:4")


def feddyn(worker, state, lr, period=4, alpha=0.1):
    change = 0
    for _ in range(period):
        change -= lr * (worker.grad(state.x + change) - state.dual + alpha * change)
    state.dual -= alpha * change
    state.x += worker.mean(change - state.dual / alpha)


def fedavg(worker, state, lr, period=3, clients=2):
    (model,) = worker.sample(clients, _local_steps(worker, state.x, lr, period))
    state.x = worker.sum(model) / clients


def saga(worker, state, lr, clients=2):
    new, old = worker.sample(clients, worker.grad(state.x), state.table)
    state.x -= lr * (worker.mean(state.table) + worker.sum(new - old) / clients)
    state.table += new - old


def random_averaging(worker, state, lr, p=0.3):
    state.x -= lr * worker.grad(state.x)
    if worker.coin(p):
        state.x = worker.mean(state.x)


def storm(worker, state, lr, a=0.3):
    new, old = worker.grads(state.x, state.x + lr * state.d)
    state.d = worker.mean(new + (1 - a) * (state.d - old))
    state.x -= lr * state.d


def slow_average(worker, state, lr, a=9.0):
    state.m += a * lr * (worker.mean(worker.grad(state.x)) - state.m)
    state.x -= lr * state.m


def repeated_gossip(worker, state, lr, times=2):
    state.x -= lr * worker.grad(state.x)
    for _ in range(times):
        state.x = worker.mix(state.x)


def scaled(worker, state, lr, c=1e-5, decay=0.0):
    state.x -= c * lr * (worker.mean(worker.grad(state.x)) + decay * state.x)


def root_scaling(worker, state, lr):
    state.x -= lr * worker.n**0.5 * worker.mean(worker.grad(state.x))


def root_of_a_number(worker, state, lr):
    state.x -= lr * math.sqrt(worker.n) * worker.mean(worker.grad(state.x))


def special_case(worker, state, lr, scale=0.5):
    state.x -= (3 if scale == 0.5 else scale) * lr * worker.mean(worker.grad(state.x))


def decreasing(worker, state, lr):
    state.x -= lr / (1 + worker.round) * worker.mean(worker.grad(state.x))


def squared(worker, state, lr):
    state.x -= lr * worker.grad(state.x) ** 2


def local_by_round(worker, state, lr, period=8):
    state.x -= lr * worker.grad(state.x)
    if (worker.round + 1) % period == 0:
        state.x = worker.mean(state.x)


def local_from_round_zero(worker, state, lr, period=8):
    state.x -= lr * worker.grad(state.x)
    if worker.round % period == 0:
        state.x = worker.mean(state.x)


def local_by_counter(worker, state, lr, period=8):
    state.x -= lr * worker.grad(state.x)
    state.t += 1
    if state.t % period == 0:
        state.x = worker.mean(state.x)


def local_with_late_decay(worker, state, lr):
    local_by_round(worker, state, lr if worker.round < 5000 else lr / 2)


def periodic_gossip(worker, state, lr, period=4):
    y = state.x - lr * worker.grad(state.x)
    state.x = worker.mix(y) if (worker.round + 1) % period else worker.mean(y)


def _groups(workers, size):
    return np.kron(np.eye(workers // size), np.full((size, size), 1 / size))


def two_levels(worker, state, lr, inner=2, outer=3, size=2):
    for _ in range(outer):
        state.x = worker.mix(_local_steps(worker, state.x, lr, inner), _groups(worker.n, size))
    state.x = worker.mean(state.x)


def two_levels_of_gossip(worker, state, lr, period=3):
    graph = _groups(worker.n, 2 if (worker.round + 1) % period else worker.n)
    state.x = worker.mix(state.x, graph) - lr * worker.grad(state.x)


def groups_apart(worker, state, lr):
    state.x = worker.mix(state.x - lr * worker.grad(state.x), _groups(worker.n, 2))


def own_ring(worker, state, lr):
    identity = np.eye(worker.n)
    weights = identity / 2 + (np.roll(identity, 1, 0) + np.roll(identity, -1, 0)) / 4
    state.x = worker.mix(state.x - lr * worker.grad(state.x), weights)


def weight_decay(worker, state, lr, decay=0.25, beta=0.5):
    state.m = beta * state.m + worker.grad(state.x) + decay * state.x
    state.x = worker.mix(state.x - lr * state.m)


def server_step(worker, state, lr, period=2, server_lr=0.5):
    state.x += server_lr * worker.mean(_local_steps(worker, state.x, lr, period) - state.x)


def lead(worker, state, lr, alpha=0.5, gamma=0.5):
    """One conserved sum, that of h_w - h, feeds another, that of d."""
    g = worker.grad(state.x)
    q = worker.compress(state.x - lr * g - lr * state.d - state.h, "randk:0.5")
    y = state.h + q
    y_w = state.h_w + worker.mix(q)
    state.h += alpha * (y - state.h)
    state.h_w += alpha * (y_w - state.h_w)
    state.d += gamma / (2 * lr) * (y - y_w)
    state.x -= lr * (g + state.d)


def decay_per_step(worker, state, lr, decay=1e-4):
    state.x = (1 - decay) * state.x - lr * worker.mean(worker.grad(state.x))


def compressed_model(worker, state, lr):
    state.x = worker.mean(worker.compress(state.x - lr * worker.grad(state.x), "qsgd:16"))
