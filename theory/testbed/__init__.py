"""Test problems with exactly known constants, and the algorithms that run on them.

base, synthetic                        the problems' interface, and those with additive noise
heterogeneous, least_squares           unequal Hessians, and sampled rows
trial, algorithms, draws               the settings of a run, its algorithm, and its random numbers
recursions, measured                   the update rules, and what a run records
exact                                  the moments of linear recursions, without sampling
graph_constants, compressor_constants  what a theorem needs to know of a graph or a compressor
weights, stale_gossip                  the weights of asynchronous gradients, and one arrival order

`theory.common.choices` describes the quadratics and the nonconvex problem. The others are

huber          a quadratic with linear tails          the worst case of gradient descent
pseudo_huber   a smooth version of huber              convex, bounded gradients
least_squares  one random row per gradient            sampling noise

Every method is vectorised over leading axes (seeds, steps): the last axis is the coordinate, the
one before it is the worker in methods that take per-worker arrays.

Notation  spectrum: the curvatures a_j; radius = |x0|; c: where the linear tails begin;
          spread: distance from 0 of the workers' centres, if their Hessians are unequal

This package may import `theory.communication` and the layers below that.
"""

from typing import Any

import numpy as np

from theory.common import choices
from theory.testbed.base import Floats
from theory.testbed.base import Problem as Problem
from theory.testbed.heterogeneous import HeterogeneousQuadratic, hessians_and_centres
from theory.testbed.least_squares import LeastSquares, synthetic_rows
from theory.testbed.synthetic import Huber, NonConvex, PseudoHuber, Quadratic, Synthetic
from theory.testbed.synthetic import linear_terms as linear_terms

__all__ = ["Floats", "Huber", "LeastSquares", "NonConvex", "OPTIONS"]
__all__ += ["PseudoHuber", "Quadratic", "Synthetic", "problem", "linear_terms"]

_COMMON_OPTIONS = {"sigma2", "zeta2", "radius"}
OPTIONS: dict[str, set[str]] = {
    choices.ISOTROPIC: {"d", "L"} | _COMMON_OPTIONS,
    choices.ANISOTROPIC: {"spectrum"} | _COMMON_OPTIONS,
    choices.NON_IID: {"spectrum"} | _COMMON_OPTIONS,
    choices.NONCONVEX: {"d", "L"} | _COMMON_OPTIONS,
    "huber": {"d", "L", "c"} | _COMMON_OPTIONS,
    "pseudo_huber": {"spectrum", "c"} | _COMMON_OPTIONS,
    choices.UNEQUAL_HESSIANS: {"spectrum", "spread"} | _COMMON_OPTIONS,
    "least_squares": {"samples", "spectrum", "batch"},
}


def problem(name: str, n: int, **options: Any) -> Problem:
    """Return a problem of n workers; ValueError if the name or an option is not in `OPTIONS`.

    The defaults are d=10, L=1, c=0.1 (huber) or 1 (pseudo_huber), spread=1, samples=200, batch=1
    (the only one), sigma2=1, zeta2=0 (non-IID: 1) and radius=1.
    """
    if name not in OPTIONS:
        raise ValueError(f"unknown problem {name!r}; choose from {', '.join(OPTIONS)}")
    if unknown := options.keys() - OPTIONS[name]:
        raise ValueError(f"problem {name!r} has no option {', '.join(sorted(unknown))}")

    if "spectrum" in OPTIONS[name]:
        curvatures = np.array(options.get("spectrum", np.geomspace(0.01, 1, 10)), dtype=np.float64)
    else:
        curvatures = np.full(options.get("d", 10), float(options.get("L", 1.0)))

    if name == "least_squares":
        if (batch := options.get("batch", 1)) != 1:
            raise ValueError(f"least_squares samples one row per worker, got batch = {batch}")
        rows, targets = synthetic_rows(options.get("samples", 200), curvatures)
        L = float(np.linalg.eigvalsh(rows.T @ rows / len(rows))[-1])
        return LeastSquares(n, curvatures.size, L, rows, targets)

    zeta2 = options.get("zeta2", 1.0 if name == choices.NON_IID else 0.0)
    sigma2 = options.get("sigma2", 1.0)
    radius = options.get("radius", 1.0)
    # the fields of `Synthetic`
    common = (n, curvatures.size, float(curvatures.max()), sigma2, zeta2, radius)
    if name == choices.NONCONVEX:
        return NonConvex(*common)
    if name == "huber":
        return Huber(*common, c=options.get("c", 0.1))
    if name == "pseudo_huber":
        return PseudoHuber(*common, curvatures, c=options.get("c", 1.0))
    if name == choices.UNEQUAL_HESSIANS:
        hessians, centres = hessians_and_centres(n, curvatures, options.get("spread", 1.0))
        return HeterogeneousQuadratic(*common, hessians, centres)
    return Quadratic(*common, curvatures)
