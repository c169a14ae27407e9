"""Selects the cases that pytest runs. `make test-full` sets MPIDDL_TEST_FULL=1 and runs all.

A test without a marker always runs with all its cases. Expensive tests opt in to sampling:

``@pytest.mark.sampled``              every value of every `parametrize`, not their product
``@pytest.mark.sampled(pairs=True)``  every pair of values
``sweep(quick=10, full=1000)``        the extent of a loop, or the values of an option

A sample leaves out combinations, but never a value. So a test over a catalogue of theorems,
recipes, rules or components keeps all of them. Do not shorten one with `sweep` or `FULL` either.

A sample depends only on the names of the test and its cases, so all runs and ranks agree on it.
It is drawn from the cases that ``-k`` leaves, and a case that is named by its id always runs.

`make test-slow` runs the tests that are marked ``slow``, and `make test` the others.
"""

import os
from collections import defaultdict
from collections.abc import Sequence
from hashlib import sha256
from itertools import combinations

FULL = os.environ.get("MPIDDL_TEST_FULL", "") not in ("", "0")


def sweep[T](*, quick: T, full: T) -> T:
    """Return `full` under `make test-full`, else `quick`."""
    return full if FULL else quick


def covering(cases: Sequence[tuple[str, ...]], seed: str, *, pairs: bool = False) -> list[int]:
    """Return the indices of a few `cases` that contain every value, or every pair of values."""
    strength = min(2 if pairs else 1, len(cases[0]))
    values = [set(combinations(enumerate(case), strength)) for case in cases]
    order = sorted(range(len(cases)), key=lambda i: sha256(f"{seed}{cases[i]}".encode()).digest())
    covered, chosen = set(), []
    for gain in range(len(values[0]), 0, -1):
        for index in order:
            if len(values[index] - covered) >= gain:
                covered |= values[index]
                chosen.append(index)
    return sorted(chosen)


def omitted(items: Sequence, arguments: Sequence[str]) -> set:
    """Return the pytest items that are left to `make test-full`."""
    named = {argument.partition("::")[2] for argument in arguments}
    left, tests = set(), defaultdict(list)
    for item in items:
        if item.name in named:
            continue
        if item.get_closest_marker("sampled") and hasattr(item, "callspec"):
            tests[item.path, item.originalname].append(item)
    for (_, name), group in tests.items():
        cases = [tuple(item.callspec._idlist) for item in group]  # one id for each parametrize
        kept = covering(cases, name, **group[0].get_closest_marker("sampled").kwargs)
        left |= set(group) - {group[index] for index in kept}
    return left
