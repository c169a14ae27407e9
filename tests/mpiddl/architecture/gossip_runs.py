"""Gossip among workers of unequal speed, and what retraces a run from its event log."""

import numpy as np

from mpiddl.comm.simulated import Network
from mpiddl.event_log import EVENT_FIELDS
from mpiddl.problems import problem
from mpiddl.train import Run
from mpiddl.variant import Variant

GAM, D, LAYERS = 0.125, 6, 2
NETWORK = Network(alpha=1e-5, beta=1e-9)


def compute_times(seed):
    """Return random compute times, with some workers slower than others."""
    rng = np.random.default_rng(seed)
    table = rng.exponential(0.3, (8, 64)) * rng.choice([0.1, 1, 3], (8, 1))
    return lambda worker, step: float(table[worker, step % 64])


def job(line, n, clocks=6, seed=0, **options):
    made = problem("nc", n, seed=1, d=D, layers=LAYERS, zeta2=0.5)
    variant = Variant.parse(f"{line} / sgd:{GAM}")
    return Run(
        variant, made, clocks, eval_every=2, **{"compute_seconds": compute_times(seed), **options}
    )


def early(n, clocks):
    """Return round counts in which the last worker stops halfway."""
    return (*[clocks] * (n - 1), clocks // 2) if n > 1 else (clocks,)


def models(results):
    return np.array([result.x for result in results])


def rows(event_log, **fixed):
    """Return the exchange records whose fields equal `fixed`."""
    chosen = event_log[event_log[:, 0] >= 0]
    for field, value in fixed.items():
        chosen = chosen[chosen[:, EVENT_FIELDS.index(field)] == value]
    return chosen


def column(event_log, field):
    return event_log[:, EVENT_FIELDS.index(field)]


def local_update(objective, x, worker, clock, period):
    """Return x (d,) after the local steps of one round."""
    y, g = x.copy(), np.empty_like(x)
    for step in range(clock * period, (clock + 1) * period):
        for _ in objective.gradient(y, objective.batch(worker, step), g):
            pass
        y -= GAM * g
    return y
