"""The prover keeps the orders, assumptions and step sizes that it reaches on the survey's rules."""

import inspect

import pytest

from mpiddl import prove_rule
from mpiddl.rules import survey
from mpiddl_extras.rules.prover.result import ANY_MU, CONVEX, NONCONVEX, PL, STRONGLY_CONVEX

CLASSES = NONCONVEX, CONVEX, PL, ANY_MU, STRONGLY_CONVEX
GOSSIP = "d_psgd", "d2", "gradient_tracking", "choco"

# The order without and with mu.
LIKE_SGD = "O(1 / sqrt(n T)) + O(1 / T)", "O(log T / (n T)) + O(1 / T²)"
LATE_SPEEDUP = "O(1 / sqrt(n T)) + O(n / T)", "O(log T / (n T)) + O(log² T / T²)"
NO_SPEEDUP = "O(1 / sqrt(T))", "O(log T / T)"
FLOOR = "floor", "floor"

# The order, whether it needs similar data, and the largest step size on each of CLASSES.
RESULTS = {
    "sgd": (LIKE_SGD, False, (1.98, 1.98, 0.99, 0.99, 1.99)),
    "momentum": (LIKE_SGD, False, (1.87, 2.46, 0.11, 1.2, 2.54)),
    "pipe_sgd": (LIKE_SGD, False, (0.984, 0.984, 0.49, 0.49, 0.996)),
    "stale_sgd": (LIKE_SGD, False, (0.444, 0.476, 0.22, 0.23, 0.488)),
    "local_sgd": (LATE_SPEEDUP, True, (0.386, 0.843, 0.096, 0.42, 1.99)),
    "easgd": (NO_SPEEDUP, True, (0.0654, 1.87, 0.032, 0.93, 1.99)),
    "d_psgd": (LATE_SPEEDUP, True, (0.492, 1.98, 0.24, 0.99, 1.99)),
    "d2": (LATE_SPEEDUP, False, (0.492, 1.98, 0.24, 0.99, 1.99)),
    "gradient_tracking": (LATE_SPEEDUP, False, (0.406, 1.98, 0.2, 0.99, 1.99)),
    "qsgd": (NO_SPEEDUP, True, (1.75, 1.75, 0.87, 0.87, 1.77)),
    "error_feedback": (LATE_SPEEDUP, True, (0.152, 0.152, 0.076, 0.076, 0.153)),
    "ef21": (FLOOR, False, (0.152, None, 0.076, None, 0.153)),
    "choco": (None, None, (None,) * 5),
    "scaffold": (LATE_SPEEDUP, False, (0.19, 0.335, 0.095, 0.16, 1.97)),
}


def test_every_rule_of_the_survey_is_listed():
    assert {*RESULTS} == {name for name, value in vars(survey).items() if inspect.isfunction(value)}


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("losses", CLASSES)
@pytest.mark.parametrize("name", RESULTS)
def test_a_rule_keeps_its_order_and_its_largest_step_size(name, losses):
    orders, needs_similar_data, step_sizes = RESULTS[name]
    step_size = step_sizes[CLASSES.index(losses)]
    options = {"mu": ANY_MU} if losses == ANY_MU else {"losses": losses}
    proof = prove_rule(name, eigenvalues=(0, 2 / 3) if name in GOSSIP else None, **options)
    if step_size is None:
        assert proof.bound is None
        return

    assert proof.max_step_size == pytest.approx(step_size)
    if losses == STRONGLY_CONVEX:
        assert bool(proof.bias) == needs_similar_data
    else:
        order = "floor" if "floor" in proof.order else proof.order.partition(", with lr")[0]
        assert order == orders[losses in (PL, ANY_MU)]
        assert proof.needs_similar_data == needs_similar_data
