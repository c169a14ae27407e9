"""A tuning is built when it is first read, and is then like any other."""

import subprocess
import sys
from dataclasses import replace

import pytest
import sympy as sp
from sympy.core.cache import clear_cache

from theory.catalogue.shared.tuning import convex_tuning
from theory.symbols import R2, L, T, n, sigma2
from theory.theorem import TunedStep, on_first_use

STATED = TunedStep(1 / L, L / T, sp.Integer(-1), sp.S.Zero, print, (T >= 2,), {T: T})


@pytest.mark.parametrize("field", vars(STATED))
def test_any_field_builds_the_tuning_once(field):
    calls = []
    tuned = on_first_use(lambda: calls.append(1) or STATED)()
    assert tuned
    assert not hasattr(tuned, "other")
    assert not calls

    assert getattr(tuned, field) == getattr(STATED, field)
    assert replace(tuned) == tuned == STATED
    assert len(calls) == 1


def test_a_users_equal_symbols_do_not_enter_a_tuning():
    clear_cache()
    users = {x: sp.Symbol(x.name, **x.assumptions0) for x in (R2, L, T, n, sigma2)}
    sp.sqrt(users[R2] * users[n] / (users[T] * users[sigma2]))

    step = convex_tuning(1 / L, sp.S.Zero).step
    assert not any(type(x) is sp.Symbol for x in sp.preorder_traversal(step))


@pytest.mark.slow
def test_loading_the_catalogue_builds_no_deferred_tuning():
    program = (
        "import theory.theorem; theory.theorem._with_own_symbols = None\n"
        "from theory.catalogue import THEOREMS\n"
        "print('loaded'); THEOREMS['choco-sgd'].tuned.step"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert done.stdout.split() == ["loaded"]
    assert done.returncode  # reading does build it
