"""A problem with cached noise, for many runs that differ only in delivery order."""

from functools import cache

from mpiddl.problems import Problem, problem


@cache
def with_cached_noise(n: int, d: int, layers: int = 1) -> Problem:
    """Return a problem for `n` workers that samples the noise of each step only once."""
    made = problem("nc", n, seed=1, d=d, layers=layers, zeta2=0.5)
    made.batch = cache(made.batch)
    return made
