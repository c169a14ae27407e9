"""`theory show METHOD --claim`: judge a rate that has no constants.

It is unrelated to `mpiddl_extras.experiments`, which has the experiments of `bench --claims`.

monomials    the symbols, an order as a sum of monomials, and when one order bounds another
formulas     a typed formula as a SymPy expression
conditions   a range, a setting or a fixed symbol
definitions  a paper's own symbols
complexity   a number of steps as a rate
subjects     the rows of the table of rates, with their theorems
names        the row that a name stands for
statement    a claim with its hypotheses and its range
constants    those that O() hides
implying     whether a theorem implies it
nonconvex    the terms of its nonconvex order that a row attains
families     runs along which the error outgrows it
hard_runs    their errors on the hard function
lower_bounds errors on convex losses that outgrow it
neighbours   its other readings, and the claims that say less
verdict      the answer
show         the command, which also shows rules and variants
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mpiddl_extras.claims.verdict import RateVerdict


def check_rate(method: str, claim: str, given: str = "", *, seed: int = 0) -> RateVerdict:
    """Judge a convergence rate without its proof, as `theory show METHOD --claim` does.

    >>> answer = mpiddl.check_rate("local SGD", "O(1/√(nT) + nH²/T)", given="similar, T >= 1")
    >>> answer.verdict, answer.theorem
    ('FOLLOWS', 'local-sgd-nonconvex')

    The result prints itself. Its `verdict` is FOLLOWS if the `theorem` implies the rate, possibly
    `only_for_large_T`. It is CONTRADICTED if measured errors or a lower bound outgrow the rate, and
    otherwise OPEN. Input that is ambiguous or unsupported raises ConfigurationError.

    Parameters
    ----------
    method : str
        A row of the table of rates, or a variant, recipe or rule in one, such as "FedAvg".
    claim : str
        The order of the error after T steps on each of n workers, or the steps that reach the
        error eps, as in "T = 1/(n eps^2) + 1/eps". It is never run as Python.
    given : str
        Hypotheses, conditions and definitions, such as "iid, convex, T >= n^3, K := H".
    seed : int
        Of the noise and the compressors in the runs.
    """
    from mpiddl_extras.claims.verdict import judge  # lazy import: the catalogue takes a second

    return judge(method, claim, given, seed)
