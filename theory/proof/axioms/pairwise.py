"""Axioms for randomized pairwise gossip, in which one worker is active per step.

Let u_i = n g_i for the active worker i and 0 for the others. The active worker is sampled uniformly
after all other randomness of the step. So u is an unbiased estimate of g, like a sparsifier that
keeps one of n blocks and scales it by n.
"""

from collections.abc import Callable

import numpy as np

from theory.communication.mixing import edges
from theory.proof.axioms.base import Terms, axiom, side_condition
from theory.proof.axioms.neighbours import maps_by_any
from theory.proof.evaluator import Evaluator
from theory.proof.forms import Vector, inner, norm2
from theory.proof.kinds import SettingKind
from theory.proof.runs import Array, deviation, mean, next_step
from theory.statement import Assumption, Status
from theory.symbols import n, nu
from theory.testbed.algorithms import Pairwise


@axiom(
    Status.SAMPLED,
    "uniform sampling of the worker",
    Assumption.UNIFORM_WORKER,
    equality=True,
    settings={SettingKind.PAIRWISE},
)
def active_unbiased(fixed: Vector, update: Vector, gradients: Vector) -> Terms:
    """E<w, u> = E<w, g> for any mean or deviation w fixed before the worker is sampled."""
    return {"active": inner(fixed, update), "all": -inner(fixed, gradients)}


def _is_active_update(ev: Evaluator, part: Callable[[Array], Array], update: Vector) -> bool:
    """In pairwise gossip one *active* worker steps. `part` is `mean` or `deviation`."""
    return isinstance(ev.run.trial.algorithm, Pairwise) and ev.equal(update, part(ev.run.g_applied))


@side_condition(
    active_unbiased,
    text="{update} is the active worker's estimate of {gradients}, and {fixed} is fixed beforehand",
)
def _active_unbiased(ev: Evaluator, fixed: Vector, update: Vector, gradients: Vector) -> bool:
    return ev.is_predictable(fixed, "worker") and any(
        _is_active_update(ev, part, update) and ev.equal(gradients, part(ev.run.g_sampled))
        for part in (mean, deviation)
    )


@axiom(
    Status.SAMPLED,
    "uniform sampling of the worker",
    Assumption.UNIFORM_WORKER,
    equality=True,
    settings={SettingKind.PAIRWISE},
)
def active_mean(update: Vector, gradients: Vector) -> Terms:
    """The mean of u is the gradient of one worker: E|ubar|^2 = (1/n) sum_i E|g_i|^2."""
    return {"one": norm2(update), "all": -norm2(gradients)}


@side_condition(active_mean, text="{update} is the active worker's gradient among {gradients}")
def _active_mean(ev: Evaluator, update: Vector, gradients: Vector) -> bool:
    return _is_active_update(ev, mean, update) and ev.equal(gradients, ev.run.g_sampled)


@axiom(
    Status.SAMPLED,
    "uniform sampling of the worker",
    Assumption.UNIFORM_WORKER,
    equality=True,
    settings={SettingKind.PAIRWISE},
)
def active_deviation(update: Vector, gradients: Vector) -> Terms:
    """The deviation of u satisfies (1/n) sum_i E|u_i - ubar|^2 = (n - 1)/n sum_i E|g_i|^2."""
    return {"deviation": norm2(update), "all": -(n - 1) * norm2(gradients)}


@side_condition(
    active_deviation,
    text="{update} is the deviation of the active worker's estimate of {gradients}",
)
def _active_deviation(ev: Evaluator, update: Vector, gradients: Vector) -> bool:
    return _is_active_update(ev, deviation, update) and ev.equal(gradients, ev.run.g_sampled)


@axiom(
    Status.SAMPLED, "assumption on nu", Assumption.RANDOM_MIXING, settings={SettingKind.PAIRWISE}
)
def random_mixing(before: Vector, after: Vector) -> Terms:
    """Gossip contracts in expectation: E sum_i |(W u)_i - ubar|^2 <= nu sum_i E|u_i - ubar|^2."""
    return {"before": nu * norm2(before), "after": -norm2(after)}


@side_condition(
    random_mixing, text="{before} is the deviation before a random pair averages, and {after} after"
)
def _pair_averages(ev: Evaluator, before: Vector, after: Vector) -> bool:
    run = ev.run
    eye = np.eye(ev.run.trial.n)
    if not isinstance(run.trial.algorithm, Pairwise) or not ev.equal(
        after, deviation(next_step(run.x))
    ):
        return False
    pairs = (eye[i] - eye[j] for i, j in edges(run.trial.topology, run.trial.n))
    # With d = e_i - e_j, the matrix I - d d' / 2 averages workers i and j.
    matrices = [eye - np.outer(d, d) / 2 for d in pairs] or [eye]  # one worker has no pair
    has_stepped = ev.equal(before, deviation(run.x - run.lr / run.trial.n * run.g_applied))
    return has_stepped and maps_by_any(ev, matrices, before, after)
