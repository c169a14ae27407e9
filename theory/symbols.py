"""Notation: the symbols used in bounds and costs, with their meanings, units and ranges.

The names are ASCII because ``gamma``, ``beta``, ``zeta``, ``S``, ``N``, ``E``, ``I``, ``O`` and
``Q`` already mean something in sympy. All symbols are positive, so that sympy may pull them out of
roots; a limit such as ``sigma2 = 0`` is taken by substitution. `LOCALS` makes ``sympify`` read a
formula in these symbols.

Units: steps are counts, vectors are in units of x, f in units of f. So gam is x^2/f, L and mu are
f/x^2, sigma2, zeta2 and G2 are (f/x)^2.

In the meanings, f_i and g_i are worker i's objective and stochastic gradient, X stacks the models,
v is their mean less any pending updates, and W is the mixing matrix. Push-sum has the matrix P, its
Perron vector phi and the weights w_i.
"""

from __future__ import annotations

import sympy as sp

__all__ = ["LOCALS", "MEANING", "RANGE", "symbol"]

MEANING: dict[str, str] = {
    "n": "workers",
    "T": "steps; averages run over t = 0..T-1",
    "H": "local steps between two synchronizations; 1 is BSP",
    "d": "entries of x",
    "t": "index of a step",
    "k": "index of a step within a round",
    "gam": "step size",
    "eta": "effective step size, gam / (1 - mom)",
    "L": "smoothness of f (of every f_i where workers differ)",
    "L1": "sum_j L_j, where L_j is the smoothness along coordinate j",
    "Ltil": "mean-square smoothness; Ltil^2 = (1/n) sum_i L_i^2 suffices",
    "mu": "strong convexity",
    "Lmax": "smoothness of every sample's loss",
    "kappa": "L / mu",
    "Delta": "f(x_0) - inf f",
    "R2": "||x_0 - x*||^2",
    "Fd": "(1/2) E||x_t - x*||^2 <= Fd^2 for all t",
    "sigma2": "bound on E||g_i - grad f_i||^2, per worker and step, summed over entries",
    "s1": "bound on the sum over coordinates of a worker's noise standard deviations",
    "ss": "(1/m) sum_j ||grad f_j(x*)||^2 over the m samples' losses f_j",
    "zeta2": "bound on (1/n) sum_i ||grad f_i - grad f||^2",
    "zs": "(1/n) sum_i ||grad f_i(x*)||^2: heterogeneity at the minimum",
    "G2": "bound on (1/n) sum_i E||g_i||^2, noise included",
    "G0": "(1/n) sum_i ||h_i - grad f_i(x_0)||^2, h_i the initial gradient estimate of worker i",
    "lam": "||W - J||_2, J = 11'/n; the spectral gap is 1 - lam",
    "nu": "||E W'W - J||_2 where W is drawn at random",
    "bW": "||I - W||_2",
    "gc": "consensus step size of compressed gossip",
    "neg": "max(0, -smallest eigenvalue of W)",
    "skew": "sqrt(max / min) of w_i^2 / phi_i; 1 if P is doubly stochastic",
    "omega": "unbiased compressor: E||Q(x) - x||^2 <= omega ||x||^2",
    "delta": "contraction: E||C(x) - x||^2 <= (1 - delta) ||x||^2",
    "theta": "per-step decay rate of the EF21 error, 1 - sqrt(1 - delta)",
    "mom": "momentum coefficient",
    "tau": "delay: number of server updates between a worker's read and its push",
    "taumax": "largest delay",
    "tauC": "maximum number of gradients in flight, excluding the one being applied",
    "tauavg": "mean delay",
    "Pw": "number of workers of an asynchronous parameter server",
    "s": "staleness threshold, or levels of a quantizer",
    "a": "shift of the decreasing step gam_t = 1 / (mu (t + a))",
    "C0": "||X_0 - J X_0||_F",
    "B0": "||X_0 - H_0||_F, H_0 the initial public estimates of the models",
    "rho": "contraction factor of a gradient step",
    "r": "contraction factor of the consensus distance",
    "R0": "distance of the query points from v at the start of a round, in units of eta sqrt(G2)",
    "m": "rounds after which a one-peer exponential graph averages exactly, n = 2^m",
    "Tp": "synchronous steps before local steps begin",
    "b": "entries of a message",
    "w": "bytes per entry",
    "al": "seconds per message",
    "be": "seconds per byte sent",
    "ga": "seconds per byte reduced",
    "gs": "seconds per gradient computation",
    "es": "seconds per exchange of the full vector",
    "eps": "target error",
}

_COUNTS = {"n", "Pw", "T", "Tp", "H", "d", "t", "k", "m", "b", "w"}
_INDICES = {"t", "k"}

LOCALS: dict[str, sp.Symbol] = {
    name: sp.Symbol(
        name,
        integer=True if name in _COUNTS else None,
        nonnegative=True if name in _INDICES else None,
        positive=None if name in _INDICES else True,
    )
    for name in MEANING
}


def symbol(name: str) -> sp.Symbol:
    """Return the symbol called `name`.

    Raises
    ------
    KeyError
        If the symbol is unknown.
    """
    return LOCALS[name]


# The range of each symbol. Theorems add their own conditions.
RANGE: dict[str, tuple[sp.Rel, ...]] = {
    "n": (sp.Ge(symbol("n"), 1, evaluate=False),),
    "T": (sp.Ge(symbol("T"), 1, evaluate=False),),
    "H": (sp.Ge(symbol("H"), 1, evaluate=False),),
    "gam": (sp.Gt(symbol("gam"), 0, evaluate=False),),
    "L": (sp.Gt(symbol("L"), 0, evaluate=False),),
    "mu": (
        sp.Gt(symbol("mu"), 0, evaluate=False),
        sp.Le(symbol("mu"), symbol("L")),
    ),
    "Lmax": (sp.Ge(symbol("Lmax"), symbol("L")),),
    "Delta": (sp.Ge(symbol("Delta"), 0, evaluate=False),),
    "R2": (sp.Ge(symbol("R2"), 0, evaluate=False),),
    "sigma2": (sp.Ge(symbol("sigma2"), 0, evaluate=False),),
    "s1": (sp.Ge(symbol("s1"), 0, evaluate=False),),
    "ss": (sp.Ge(symbol("ss"), 0, evaluate=False),),
    "zeta2": (sp.Ge(symbol("zeta2"), 0, evaluate=False),),
    "lam": (sp.Ge(symbol("lam"), 0, evaluate=False), sp.Lt(symbol("lam"), 1)),
    "bW": (sp.Ge(symbol("bW"), 0, evaluate=False),),
    "gc": (sp.Gt(symbol("gc"), 0, evaluate=False), sp.Le(symbol("gc"), 1)),
    "zs": (sp.Ge(symbol("zs"), 0, evaluate=False),),
    "neg": (sp.Ge(symbol("neg"), 0, evaluate=False),),
    "skew": (sp.Ge(symbol("skew"), 1, evaluate=False),),
    "Fd": (sp.Ge(symbol("Fd"), 0, evaluate=False),),
    "nu": (sp.Ge(symbol("nu"), 0, evaluate=False), sp.Lt(symbol("nu"), 1)),
    "L1": (sp.Ge(symbol("L1"), 0, evaluate=False),),
    "Ltil": (sp.Gt(symbol("Ltil"), 0, evaluate=False),),
    "G0": (sp.Ge(symbol("G0"), 0, evaluate=False),),
    "omega": (sp.Ge(symbol("omega"), 0, evaluate=False),),
    "delta": (sp.Gt(symbol("delta"), 0, evaluate=False), sp.Le(symbol("delta"), 1)),
    "m": (sp.Ge(symbol("m"), 0, evaluate=False),),
    "G2": (sp.Ge(symbol("G2"), 0, evaluate=False),),
    "mom": (sp.Ge(symbol("mom"), 0, evaluate=False), sp.Lt(symbol("mom"), 1)),
    "tau": (sp.Ge(symbol("tau"), 0, evaluate=False),),
    "Tp": (sp.Ge(symbol("Tp"), 0, evaluate=False), sp.Le(symbol("Tp"), symbol("T"))),
    "C0": (sp.Ge(symbol("C0"), 0, evaluate=False),),
    "B0": (sp.Ge(symbol("B0"), 0, evaluate=False),),
    "s": (sp.Ge(symbol("s"), 0, evaluate=False),),
    "Pw": (sp.Ge(symbol("Pw"), 1, evaluate=False),),
    "taumax": (sp.Ge(symbol("taumax"), 0, evaluate=False),),
    "tauC": (sp.Ge(symbol("tauC"), 0, evaluate=False),),
    "tauavg": (  # the delays sum to the same total as the counts of gradients in flight
        sp.Ge(symbol("tauavg"), 0, evaluate=False),
        sp.Le(symbol("tauavg"), symbol("taumax")),
        sp.Le(symbol("tauavg"), symbol("tauC")),
    ),
}
