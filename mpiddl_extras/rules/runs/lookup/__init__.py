"""From a name to its theory.

`names` reads the name, `matching` finds the written theorem, and `result` prints the answer.
`asynchrony` adds what is known about the arrival order of an asynchronous variant.
"""

from mpiddl_extras.rules.runs.setting import WORKERS
lazy from mpiddl_extras.rules.runs.lookup.names import look_up
lazy from mpiddl_extras.rules.runs.lookup.result import AlgorithmTheory


def theory_of(name: str, workers: int = WORKERS) -> AlgorithmTheory:
    """Look up the rule and the written theorem of a name, without data or MPI.

    >>> found = mpiddl.theory_of("recipe:fedavg")
    >>> found.theorem.name, found.speedup_after
    ('local-sgd-nonconvex', H**4*n**3)
    >>> found.speedup_after.subs({"H": 4, "n": 8})
    131072

    The result prints itself. Its `rule` is Python source, and its `theorem` is from `THEOREMS`.
    If one of them is None, `why_no_rule` or `why_no_theorem` gives the reason. `notes` say what the
    name was taken to mean. A later release may name a better theorem, with other constants. To keep
    one, take it from `THEOREMS` by its name.

    `bound`, its `conditions`, its `order` and `speedup_after` are SymPy expressions on which `subs`
    works by name. The last is the order of the steps after which the speed-up is linear. Where a
    theorem gives no such result, it is None. `values` has the symbols that the algorithm fixes.
    The bound has the squares sigma2, zeta2 and G2 where the order has sigma, zeta and G.

    Parameters
    ----------
    name : str
        A shipped rule, a recipe or a variant string, as `prove_rule` reads it; or a theorem.
    workers : int
        The number for which the graph is built and the theorem's conditions are checked.
    """
    return look_up(name, workers)
