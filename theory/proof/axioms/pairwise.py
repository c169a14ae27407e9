"""Axioms for randomized pairwise gossip, in which one worker is active per step.

Let u_i = n g_i for the active worker i and 0 for the others. The active worker is sampled uniformly
after all other randomness of the step. So u is an unbiased estimate of g, like a sparsifier that
keeps one of n blocks and scales it by n.

Each axiom returns terms whose sum is >= 0, or = 0 with `equality`; see `theory.proof.axioms`.
"""

from theory.proof.axioms.base import Terms, axiom
from theory.proof.forms import Vector, inner, norm2
from theory.proof.kinds import SettingKind
from theory.statement import Assumption, Status
from theory.symbols import n, nu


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


@axiom(
    Status.SAMPLED, "assumption on nu", Assumption.RANDOM_MIXING, settings={SettingKind.PAIRWISE}
)
def random_mixing(before: Vector, after: Vector) -> Terms:
    """Gossip contracts in expectation: E sum_i |(W u)_i - ubar|^2 <= nu sum_i E|u_i - ubar|^2."""
    return {"before": nu * norm2(before), "after": -norm2(after)}
