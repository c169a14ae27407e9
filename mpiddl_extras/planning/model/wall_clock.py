"""Iteration complexity: the number of steps after which a theorem guarantees error epsilon.

Multiply by the time per step to get wall-clock time. With the step size tuned for each T, every
bound here has the form

    2 L Delta `inverse_step`/T + 2 (2 L Delta `noise`/T)^(1/2) + 2 (2 L Delta/T)^(2/3) `drift`^(1/3)

which decreases in T, so bisection finds the smallest T. `TUNED_BOUNDS` stores the three
coefficients as strings in the notation of `theory.symbols`, because importing SymPy and the
catalogue would dominate the run time of `advise`. test_wall_clock.py checks
them against the catalogue.
"""

import math
from math import cbrt, ceil, inf, sqrt

MAX_STEPS = 2.0**80  # upper limit of the search, in steps

MEAN_K2 = "(H - 1)*(2*H - 1)/6"  # the mean of k^2 over the k < H steps of a round
GOSSIP = "lam/(1 - lam)"  # the consensus distance that gossip leaves, per unit of update
RESIDUAL = "sqrt(1 - delta)/(1 - sqrt(1 - delta))"  # of error feedback, per unit of update
# How far a worker can be from the virtual (mean) model when a round starts, in gradient steps.
START_RADIUS = f"(H*({GOSSIP} + {RESIDUAL} + 2*{GOSSIP}*{RESIDUAL}) + mom/(1 - mom) + tau)"

TUNED_BOUNDS = {  # (1 / (L * largest step size), variance term, drift term); Pw: workers
    "bsp-nonconvex": ("1", "sigma2/n", "0"),
    "qsgd-nonconvex": ("1 + omega/n", "((1 + omega)*sigma2 + omega*zeta2)/n", "0"),
    "ef-sgd-nonconvex": (
        *("8/delta", "4*sigma2/n"),
        "8*(1 - delta)*(4*zeta2/delta**2 + 2*sigma2/delta)",
    ),
    "local-sgd-nonconvex": (
        *("4*H", "sigma2/n"),
        f"2*exp(1/2)*(zeta2*{MEAN_K2} + sigma2*(1 - 1/n)*(H - 1)/2)",
    ),
    "dpsgd-nonconvex-atc": (
        *("2/(1 - lam)", "sigma2/n"),
        "lam**2*(2*sqrt(zeta2)/(1 - lam) + sqrt(2*sigma2*(1 - 1/n)/(1 - lam)))**2",
    ),
    "composition-G": (
        "1",
        "sigma2/n",
        f"G2*({START_RADIUS}**2 + {START_RADIUS}*(H - 1) + {MEAN_K2})",
    ),
    "asgd-feedback": ("1", "sigma2", f"G2*(Pw*{RESIDUAL} + tau)**2"),
    "asgd-nonconvex": ("1 + 2*sqrt(taumax*tauC)", "2*sigma2", "0"),
    "asgd-quant": ("1 + omega + 2*sqrt((taumax + omega)*tauC)", "2*(1 + omega)*sigma2", "0"),
    "ssp-nonconvex": ("1 + 2*(Pw - 1)*sqrt(2*s + 1)", "2*sigma2", "0"),
}


def steps_to_reach(theorem: str, epsilon: float, **values: float) -> float:
    """Return the least T with which the tuned bound of `theorem` is at most `epsilon`, or inf.

    `theorem` is a key of `TUNED_BOUNDS`. A symbol other than T that has no value raises NameError.
    """
    inverse_step, noise, drift = (eval(part, vars(math) | values) for part in TUNED_BOUNDS[theorem])
    scale = 2 * values["L"] * values["Delta"]

    def is_guaranteed(steps: float) -> bool:
        fraction = scale / steps
        value = fraction * inverse_step + 2 * sqrt(fraction * noise) + 2 * cbrt(fraction**2 * drift)
        return bool(value <= epsilon)

    if not is_guaranteed(MAX_STEPS):
        return inf

    # Bisect on a logarithmic scale.
    low = 1.0
    high = MAX_STEPS
    if is_guaranteed(low):
        return low
    while high / low > 1 + 1e-9 and ceil(high) - low > 1:
        middle = (low * high) ** 0.5
        low, high = (low, middle) if is_guaranteed(middle) else (middle, high)
    return float(ceil(high))
