"""Test problems with exactly known constants.

iso            f = (L/2) |x|^2                        many bounds hold with equality
spec           f = (1/2) sum a_j x_j^2                curvatures over two decades
het            spec with zeta2 = 1                    heterogeneous workers
nc             f = (L/2) sum x_j^2 / (1 + x_j^2)      f'' in [-L/4, L], not convex
huber          a quadratic with linear tails          the worst case of gradient descent
pseudo_huber   a smooth version of huber              convex, bounded gradients
heta           quadratics with different Hessians     local steps are biased
least_squares  one random row per gradient            sampling noise

Every method is vectorised over leading axes (seeds, steps): the last axis is the coordinate, the
one before it is the worker in methods that take per-worker arrays.

Notation  spectrum: the curvatures a_j; radius = |x0|; c: where the linear tails begin;
          spread: distance of heta's per-worker centres from 0
"""

from collections.abc import Mapping
from typing import Any

import numpy as np

from theory.testbed.base import Floats, Oracle
from theory.testbed.base import Problem as Problem
from theory.testbed.heterogeneous import HeterogeneousQuadratic, hessians_and_centres
from theory.testbed.least_squares import LeastSquares, synthetic_rows
from theory.testbed.synthetic import Huber, NonConvex, PseudoHuber, Quadratic, Synthetic, shifts

__all__ = ["Floats", "Huber", "LeastSquares", "NonConvex", "OPTIONS"]
__all__ += ["Oracle", "PseudoHuber", "Quadratic", "Synthetic", "problem", "shifts"]

_COMMON_OPTIONS = {"sigma2", "zeta2", "radius"}
OPTIONS: dict[str, set[str]] = {
    "iso": {"d", "L"} | _COMMON_OPTIONS,
    "spec": {"spectrum"} | _COMMON_OPTIONS,
    "het": {"spectrum"} | _COMMON_OPTIONS,
    "nc": {"d", "L"} | _COMMON_OPTIONS,
    "huber": {"d", "L", "c"} | _COMMON_OPTIONS,
    "pseudo_huber": {"spectrum", "c"} | _COMMON_OPTIONS,
    "heta": {"spectrum", "spread"} | _COMMON_OPTIONS,
    "least_squares": {"samples", "spectrum", "batch"},
}


def problem(name: str, n: int, **options: Any) -> Problem:
    """Return a problem of n workers; ValueError if the name or an option is not in `OPTIONS`.

    The defaults are d=10, L=1, c=0.1 (huber) or 1 (pseudo_huber), spread=1, samples=200, batch=1
    (the only one), sigma2=1, zeta2=0 (het: 1) and radius=1.
    """
    if name not in OPTIONS:
        raise ValueError(f"unknown problem {name!r}; choose from {', '.join(OPTIONS)}")
    unknown = options.keys() - OPTIONS[name]
    if unknown:
        raise ValueError(f"problem {name!r} has no option {', '.join(sorted(unknown))}")
    if "spectrum" in OPTIONS[name]:
        a = np.array(options.get("spectrum", np.geomspace(0.01, 1, 10)), dtype=np.float64)
    else:
        a = np.full(options.get("d", 10), float(options.get("L", 1.0)))
    if name == "least_squares":
        return _least_squares(n, a, options)
    zeta2 = options.get("zeta2", 1.0 if name == "het" else 0.0)
    sigma2, radius = options.get("sigma2", 1.0), options.get("radius", 1.0)
    common = (n, a.size, float(a.max()), sigma2, zeta2, radius)
    if name == "nc":
        return NonConvex(*common)
    if name == "huber":
        return Huber(*common, c=options.get("c", 0.1))
    if name == "pseudo_huber":
        return PseudoHuber(*common, a, c=options.get("c", 1.0))
    if name == "heta":
        hessians, centres = hessians_and_centres(n, a, options.get("spread", 1.0))
        return HeterogeneousQuadratic(*common, hessians, centres)
    return Quadratic(*common, a)


def _least_squares(n: int, spectrum: Floats, options: Mapping[str, Any]) -> LeastSquares:
    if (batch := options.get("batch", 1)) != 1:
        raise ValueError(f"least_squares samples one row per worker, got batch = {batch}")
    rows, targets = synthetic_rows(options.get("samples", 200), spectrum)
    L = float(np.linalg.eigvalsh(rows.T @ rows / len(rows))[-1])
    return LeastSquares(n, spectrum.size, L, rows, targets)
