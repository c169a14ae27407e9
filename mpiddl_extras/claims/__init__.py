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
lower_bounds  errors on convex losses that outgrow it
neighbours   its other readings, and the claims that say less
verdict      the answer
show         the command, which also shows rules and variants
"""

lazy from mpiddl_extras.claims.verdict import RateVerdict, judge


def check_rate(method: str, claim: str, given: str = "", *, seed: int = 0) -> RateVerdict:
    """Judge a convergence rate without its proof, as `theory show METHOD --claim` does.

    >>> answer = mpiddl.check_rate("local SGD", "O(1/√(nT) + nH²/T)", given="similar, T >= 1")
    >>> answer.verdict, answer.theorem
    ('FOLLOWS', 'local-sgd-nonconvex')

    The result prints itself. Its `verdict` is FOLLOWS if the `theorem` implies the rate, possibly
    `only_for_large_T`. It is CONTRADICTED if measured errors or a lower bound outgrow the rate, and
    otherwise OPEN. Input that is ambiguous or unsupported raises ConfigurationError.

    **The method.** A row stands for any period, delay, graph or compressor. A rule or recipe stands
    for its row, whatever its default options. These cases differ:

    - A method that mixes before it steps, such as D-PSGD, gets the convex theorems for gam L <= p.
    - One that may have a directed graph, such as SGP, follows only for large T or with `fixed p`.
    - Exact averaging on a graph is synchronous or local SGD. Likewise, `H = 1`, `p = 1`, `q = 1` or
      `delta = 1` selects the row without that parameter, if the two are one method.
    - A variant that breaks its theorem's condition on 4 workers never follows.
    - Compression with a shared mask or without loss is not contradicted by the drift of the row's
      runs. Compressed gossip is contradicted only at a fixed p and delta.
    - Without waiting, a rate stays OPEN unless it gives `iid` or limits the lead, in its formula,
      by a condition or as in `fixed s`. ASP and Eager-SGD need `s`; AD-PSGD needs `s`, `Dw` or
      `Mw`; asynchronous gossip needs `Dw` or `Mw`. On convex losses, asynchronous and stale gossip
      need `Mw`.

    **What a claim leaves out.**

    - Without a range of T, it may follow for large T only, and is contradicted only if it fails
      for large T too. A setting such as `H = sqrt(T)` is no range. The same holds for small steps
      if `gam` has no limit.
    - O() hides L, mu, Delta, sigma, zeta and G, unless every term has the unit of the error, or a
      condition such as `T <= kappa` ties one to a parameter.
    - A claim about rounds alone is about the best period.
    - If it omits another parameter, such as n, it follows only if it holds for all values, and is
      contradicted only at a fixed one. A rate in T alone fixes them all.

    **Definitions** all apply at once, and on their right our symbols keep their meaning. Write
    `T := nT` if the paper counts all gradients, and `eps := sqrt(eps)` if it bounds the gradient's
    norm. `H := sqrt(T)` is the condition `H = sqrt(T)`, but `H := L` renames. The answer is OPEN if
    a definition is unclear, as `K := sqrt(T)` is, or gives a value to an unused symbol.

    **A number of steps** may have `T/H` or `nT` on the left. A term without eps is a least number
    of steps. `T >= 1` asks about every eps, and "for large T" means for small eps.

    **Strongly convex losses.** The formula bounds a weighted mean of the gap in loss; multiply a
    bound on the squared distance by mu. In a factor such as `exp(-mu T/L)` or `(1 - mu/L)^T`, the
    powers are checked and the constant is not. Logarithms are hidden, but `T >= L/mu` does not
    remove the exponential term. A claim with Delta must follow for mu D^2, or be contradicted for
    L D^2. One with `gam` is compared with the convex theorems alone.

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
    return judge(method, claim, given, seed)
